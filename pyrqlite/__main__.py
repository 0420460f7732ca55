"""Run the command-line tool as `python -m pyrqlite`."""

import sys

from pyrqlite._cli import main

__all__ = ["main"]

if __name__ == "__main__":
    sys.exit(main())
