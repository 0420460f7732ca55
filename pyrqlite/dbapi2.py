"""The pyrqlite 2 interface: `from pyrqlite import dbapi2; dbapi2.connect(host=..., port=...)`.

This module, `connections`, `cursors`, `constants`, `exceptions` and `extensions` form a
compatibility layer that the rest of the driver never imports. New code should use
`pyrqlite.connect`.
"""

import sys

import pyrqlite
from pyrqlite import (
    BINARY,
    DATETIME,
    NUMBER,
    PARSE_COLNAMES,
    PARSE_DECLTYPES,
    ROWID,
    STRING,
    Binary,
    DatabaseError,
    DataError,
    Date,
    DateFromTicks,
    DeterminismWarning,
    Error,
    IntegrityError,
    InterfaceError,
    InternalError,
    InvalidStatementError,
    NoLeaderError,
    NotSupportedError,
    OperationalError,
    OutcomeUnknownError,
    PrepareProtocol,
    ProgrammingError,
    SerializationError,
    Time,
    TimeFromTicks,
    Timestamp,
    TimestampFromTicks,
    UnreachableError,
    Warning,
    apilevel,
    paramstyle,
    register_adapter,
    threadsafety,
)
from pyrqlite._protocol.capabilities import OLDEST_SQLITE
from pyrqlite.connections import Connection
from pyrqlite.constants import UNLIMITED_REDIRECTS
from pyrqlite.cursors import Cursor, Row
from pyrqlite.extensions import adapters, converters, register_converter

if not hasattr(sys.modules.get("sqlalchemy_rqlite", pyrqlite), "run_transaction"):
    # The old sqlalchemy-rqlite dialect imports this module. Refuse to work with it, because it
    # would silently run transactions in autocommit mode.
    raise ImportError(
        "sqlalchemy-rqlite 2 has replaced the SQLAlchemy dialect included in pyrqlite 3. Run "
        "`pip uninstall sqlalchemy-rqlite`, then run `pip install --force-reinstall --no-deps .` "
        "in your clone of pyrqlite"
    )

connect = Connection

# SQLAlchemy's SQLite dialect reads these attributes.
sqlite_version_info = OLDEST_SQLITE
sqlite_version = ".".join(map(str, OLDEST_SQLITE))

__all__ = [
    "BINARY",
    "DATETIME",
    "NUMBER",
    "PARSE_COLNAMES",
    "PARSE_DECLTYPES",
    "ROWID",
    "STRING",
    "UNLIMITED_REDIRECTS",
    "Binary",
    "Connection",
    "Cursor",
    "DataError",
    "DatabaseError",
    "Date",
    "DateFromTicks",
    "DeterminismWarning",
    "Error",
    "IntegrityError",
    "InterfaceError",
    "InternalError",
    "InvalidStatementError",
    "NoLeaderError",
    "NotSupportedError",
    "OperationalError",
    "OutcomeUnknownError",
    "PrepareProtocol",
    "ProgrammingError",
    "Row",
    "SerializationError",
    "Time",
    "TimeFromTicks",
    "Timestamp",
    "TimestampFromTicks",
    "UnreachableError",
    "Warning",
    "adapters",
    "apilevel",
    "connect",
    "converters",
    "paramstyle",
    "register_adapter",
    "register_converter",
    "sqlite_version",
    "sqlite_version_info",
    "threadsafety",
]
