r"""Keep the text of a database from controlling the terminal.

>>> print(printable("\x1b[2Jgone"), one_line("a\nb"))
\x1b[2Jgone a\nb
"""

import re
import sys
from contextlib import suppress

# Terminals obey these characters, or reorder the text around them.
_CONTROLS = r"\x00-\x08\x0b-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069"
_CONTROL = re.compile(f"[{_CONTROLS}]")
_CONTROL_OR_BREAK = re.compile(rf"[\t\n{_CONTROLS}]")


def printable(text: str) -> str:
    """Return `text` with Python's escapes for control characters, except tabs and line ends."""
    return _CONTROL.sub(_escape, text)


def one_line(text: str) -> str:
    """Like `printable`, but also escape tabs and line ends."""
    return _CONTROL_OR_BREAK.sub(_escape, text)


def _escape(character: re.Match[str]) -> str:
    return character[0].encode("unicode_escape").decode()


def report(message: str, error: BaseException | None = None) -> None:
    """Print a message, which may quote a value, and the notes of `error` to standard error."""
    for text in (message, *getattr(error, "__notes__", ())):
        print(printable(text), file=sys.stderr)


def tell_operator(message: str) -> None:
    """Print a message of `pyrqlite run`, which shares standard error with the application."""
    with suppress(OSError):  # a closed log must not end the supervision
        print(f"pyrqlite: {message}", file=sys.stderr, flush=True)
