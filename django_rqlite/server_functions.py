"""Check that the server's SQL functions behave as Django expects.

A matching name is not enough. SpatiaLite's `log` takes the base last, and its functions truncate
integers to 32 bits. ICU's `regexp` must match the whole string.
"""

import hashlib
import math
import sqlite3
from collections.abc import Callable, Collection, Sequence
from contextlib import closing
from types import SimpleNamespace

from django.db.utils import DatabaseErrorWrapper

import pyrqlite
from django_rqlite import dbapi
from pyrqlite.hooks import MATH_FUNCTIONS

_LARGE = 10**10  # exceeds 32 bits


def _near(name: str, *calls: tuple[float | None, ...]) -> str:
    """Return an SQL condition that checks the results of the SQL function `name`.

    Each tuple in `calls` holds the arguments, followed by the expected result. Tiny rounding
    differences are accepted.
    """
    conditions = []
    for *arguments, result in calls:
        call = f"{name}({','.join(map(repr, arguments))})"
        if result is None:
            conditions.append(f"{call} IS NULL")
        else:
            conditions.append(f"abs({call}/{float(result)!r}-1)<1e-9")
    return " AND ".join(conditions)


def _hash(name: str, algorithm: str) -> str:
    digest = hashlib.new(algorithm, "ä".encode(), usedforsecurity=False).hexdigest()
    call = f"{name}(char(228))"
    return f"'{digest}' IN (lower(hex({call})), lower({call}))"


# For each function the backend may use, an SQL condition that is true if it behaves correctly.
SAMPLES = {
    **{
        name: _near(name, *((x, getattr(math, name)(x)) for x in (0.5, _LARGE)))
        for name in ("atan", "cos", "sin", "sqrt", "tan")
    },
    **{
        name: _near(name, (0.5, getattr(math, name)(0.5)), (2**32, None))
        for name in ("acos", "asin")
    },
    **{name: _near(name, (2, 3, 8), (_LARGE, 0.5, 10**5)) for name in ("pow", "power")},
    "atan2": _near("atan2", (1, 2, math.atan2(1, 2)), (_LARGE, 2 * _LARGE, math.atan2(1, 2))),
    "exp": _near("exp", (0.5, math.exp(0.5))) + f" AND exp({-(2**32)})=0",
    "ln": _near("ln", (0.5, math.log(0.5)), (_LARGE, math.log(_LARGE))),
    "log": _near("log", (2, 8, 3), (10, _LARGE, 10)),
    "sign": _near("sign", (-0.5, -1), (2**32, 1)),
    "regexp": "'abc' REGEXP 'b' AND NOT 'abc' REGEXP '^b' AND NOT 'abc' REGEXP 'B'",
    **{
        prefix + algorithm: _hash(prefix + algorithm, algorithm)
        for algorithm in ("md5", "sha1", "sha224", "sha256", "sha384", "sha512")
        for prefix in ("", "crypto_")
    },
}


class UsableFunctions:
    """The set of server functions, excluding any that get their sample wrong.

    The samples run on first use, so a process with a replica can start while the cluster is down.
    """

    def __init__(self, listed: Collection[str], connect: Callable[[], pyrqlite.Connection]) -> None:
        self.listed = frozenset(listed)
        self._connect = connect
        self._failing: dict[str, str] | None = None

    def __contains__(self, name: object) -> bool:
        return name in self.listed and name not in self._failures()

    def lacks(self, name: str) -> bool:
        """Return whether the server has no function of this name, not even an incompatible one."""
        if name not in self.listed:
            return True
        # An embedded server without extensions lists the math functions that it has disabled.
        return name in MATH_FUNCTIONS and self._failures().get("ln", "").startswith(
            "no such function"
        )

    def _failures(self) -> dict[str, str]:
        """Return the functions that get their sample wrong, each with its error message or with ""."""
        if self._failing is None:
            # Django does not translate errors during query compilation. Use a separate connection,
            # because the query's connection may be in a transaction.
            as_django_errors = DatabaseErrorWrapper(SimpleNamespace(Database=dbapi))
            with as_django_errors, closing(self._connect()) as connection:
                names = sorted(self.listed & SAMPLES.keys())
                self._failing = _failing(connection, names)

        return self._failing


def _failing(connection: pyrqlite.Connection, names: Sequence[str]) -> dict[str, str]:
    if not names:
        return {}

    conditions = ",".join(SAMPLES[name] for name in names)
    try:
        row = connection.execute(f"SELECT {conditions}").fetchone()
    except pyrqlite.DatabaseError as error:
        if error.sqlite_errorcode != sqlite3.SQLITE_ERROR:
            raise

        # Either a function has a different signature, or an embedded server lists a function that
        # it has disabled. Try each function separately.
        if len(names) == 1:
            return {names[0]: str(error)}
        failing: dict[str, str] = {}
        for name in names:
            failing |= _failing(connection, [name])
        return failing

    return {name: "" for name, holds in zip(names, row, strict=True) if not holds}
