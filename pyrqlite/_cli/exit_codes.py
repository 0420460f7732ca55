"""Turn a command's outcome into a message and an exit code."""

from collections.abc import Callable

import pyrqlite
from pyrqlite._cli.terminal_text import report


def exit_code_of(command: Callable[[], int | None]) -> int:
    """Call a command, and return its exit code: by default 0, 1 on failure, or 130 after Ctrl-C."""
    try:
        return command() or 0
    except (pyrqlite.Error, OSError) as error:
        report(f"{type(error).__name__}: {error}", error)
        return 1
    except KeyboardInterrupt as interrupt:
        report("Interrupted.", interrupt)
        return 130
