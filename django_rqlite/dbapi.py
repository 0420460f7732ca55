"""The database module that Django's backend expects: the names of PEP 249, and a version of SQLite.

The version is the oldest one that the backend supports. `ServerInfo.version` has that of the server.
"""

from __future__ import annotations

from pyrqlite import (
    BINARY,
    DATETIME,
    NUMBER,
    ROWID,
    STRING,
    Binary,
    DatabaseError,
    DataError,
    Date,
    Error,
    IntegrityError,
    InterfaceError,
    InternalError,
    NotSupportedError,
    OperationalError,
    ProgrammingError,
    Time,
    Timestamp,
    Warning,
    apilevel,
    connect,
    paramstyle,
    threadsafety,
)

MINIMUM_VERSION = (3, 41)
sqlite_version_info = MINIMUM_VERSION

__all__ = [
    "BINARY",
    "DATETIME",
    "MINIMUM_VERSION",
    "NUMBER",
    "ROWID",
    "STRING",
    "Binary",
    "DataError",
    "DatabaseError",
    "Date",
    "Error",
    "IntegrityError",
    "InterfaceError",
    "InternalError",
    "NotSupportedError",
    "OperationalError",
    "ProgrammingError",
    "Time",
    "Timestamp",
    "Warning",
    "apilevel",
    "connect",
    "paramstyle",
    "sqlite_version_info",
    "threadsafety",
]
