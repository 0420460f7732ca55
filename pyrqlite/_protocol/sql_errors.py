"""Raise an error from inside an SQL statement.

The driver checks preconditions on the server, where an error rolls the request back. SQLite allows
`RAISE()` only in triggers, so the driver passes an invalid path to `json_extract` instead. A path
that does not start with `$` fails the statement, and SQLite quotes the path in the error message:
`bad JSON path: 'old key'`. The caller recognizes its own error by that string.

Source: https://www.sqlite.org/json1.html#path_arguments
"""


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
