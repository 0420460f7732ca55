r"""Keep the text of a database from controlling the terminal.

>>> print(printable("\x1b[2Jgone"), one_line("a\nb"))
\x1b[2Jgone a\nb
"""

import re
import sys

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


def report(message: str) -> None:
    """Print a message, which may quote a value, to standard error."""
    print(printable(message), file=sys.stderr)
