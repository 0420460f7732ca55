"""The entry point of the `pyrqlite` command, and of `python -m pyrqlite`."""

import gc
import sys


def main() -> int:
    """Run the command, and import only the modules that it uses."""
    # Child processes do not inherit this. `run` forks, which needs the side effects of imports.
    if sys.version_info >= (3, 15) and sys.argv[1:2] != ["run"]:
        sys.set_lazy_imports("all")
        gc.set_threshold(100_000)  # imports create many objects, and no garbage

    from pyrqlite import _cli

    return _cli.main()


if __name__ == "__main__":
    sys.exit(main())
