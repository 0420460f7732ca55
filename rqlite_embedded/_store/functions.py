"""Hide the SQL functions that APSW's SQLite has but rqlited's lacks.

Otherwise SQL could pass tests on the embedded server and then fail on a real cluster.
"""

import re

import apsw

_UNARY = (
    "acos acosh asin asinh atan atanh ceil ceiling cos cosh degrees exp floor ln log log10 log2 "
    "median radians sin sinh sqrt tan tanh trunc"
)
_BINARY = "atan2 log mod percentile percentile_cont percentile_disc pow power"
# Pairs of a function's name and its number of arguments.
_ABSENT = [
    ("pi", 0),
    *((name, 1) for name in _UNARY.split()),
    *((name, 2) for name in _BINARY.split()),
]
_NAMES = frozenset(name for name, _ in _ABSENT)
_HIDDEN = re.compile(r"wrong number of arguments to function (\w+)\(\)")


def hide_functions(connection: apsw.Connection) -> None:
    """Disable the functions that rqlited lacks on `connection`."""
    for name, count in _ABSENT:
        connection.create_scalar_function(name, None, count)


def error_text(error: Exception) -> str:
    """Return the message to report for an SQLite error.

    Calling a function that `hide_functions` disabled fails with "wrong number of arguments". That
    message is replaced with "no such function", which is what rqlited reports.
    """
    text = str(error)
    match = _HIDDEN.fullmatch(text)
    if match is not None and match[1].lower() in _NAMES:
        return f"no such function: {match[1]}"
    return text
