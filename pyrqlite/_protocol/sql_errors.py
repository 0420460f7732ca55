"""Raise an error from inside an SQL statement.

The driver checks preconditions on the server, where an error rolls the request back. SQLite allows
`RAISE()` only in triggers, so the driver passes an invalid path to `json_extract` instead. A path
that does not start with `$` fails the statement, and SQLite quotes the path in the error message:
`bad JSON path: 'old key'`. The caller recognizes its own error by that string.

Source: https://www.sqlite.org/json1.html#path_arguments
"""

import re

_BAD_PATH = re.compile("bad JSON path: '(.*)'", re.DOTALL)

# The messages of a commit that finds other rows than its transaction has seen.
OTHER_COUNT = "other row count"
OTHER_ROW = "changed locked row"
# The message of a write that must respect a lock.
HELD_LOCK = "held lock"


def fail_with_value(expression: str) -> str:
    """Return an SQL expression that raises an error containing the value of `expression`.

    The value must not be NULL or start with `$`.
    """
    return f"json_extract('{{}}', {expression})"


def fail_with(message: str) -> str:
    """Return an SQL expression that raises an error containing `message`.

    `message` must not contain quotes.

    >>> print(f"SELECT {fail_with('overdrawn')} FROM account WHERE balance < 0")
    SELECT json_extract('{}', 'overdrawn') FROM account WHERE balance < 0
    """
    return fail_with_value(f"'{message}'")


def failure_message(text: str | None) -> str:
    """Return the message that `fail_with` raised, or "" if `text` is another kind of error.

    An application's invalid JSON path causes the same error, so compare the start of the result
    instead of searching it.

    >>> failure_message("bad JSON path: 'overdrawn'")
    'overdrawn'
    """
    match = _BAD_PATH.match(text or "")
    if match is None:
        return ""
    return match[1].replace("''", "'")


def is_failed_check(text: str | None) -> bool:
    """Return whether a commit has found another row count, or other values in a locked row."""
    return failure_message(text) in (OTHER_COUNT, OTHER_ROW)
