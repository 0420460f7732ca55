"""What the driver can tell about a statement for another kind of database, whose grammar it does not know."""

from __future__ import annotations

import re

_READ = re.compile(
    r"[\s(]*(SELECT|VALUES|SHOW|PRAGMA|SET|BEGIN|SAVEPOINT|RELEASE|ROLLBACK)\b", re.I
)
_WITH = re.compile(r"[\s(]*WITH\b", re.I)
_WRITE = re.compile(r"\b(INSERT|UPDATE|DELETE|REPLACE|MERGE)\b", re.I)


def may_write(sql: str) -> bool:
    """Return whether the statement may change data. One that is not known counts as a write."""
    return bool(_WRITE.search(sql)) if _WITH.match(sql) else not _READ.match(sql)
