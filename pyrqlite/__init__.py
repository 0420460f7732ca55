"""A PEP 249 driver for rqlite, the distributed database built on SQLite and Raft.

Start with `connect`. This package also exports the exceptions, row factories and PEP 249 types.
`pyrqlite.aio` provides the asyncio interface, and `pyrqlite.sqlite3` replaces the standard
`sqlite3` module. Modules whose names start with an underscore are private.

- The synchronous API: `connection`, `cursor`, `feed`, `replica` and `admin`. `_runner` does its I/O.
- Shared with asyncio: `errors`, `events`, `node`, `options`, `row`, `selectors`, `sql` and `types`.
- Tools and integrations: `local_cluster`, `pytest_plugin`, `contrib`, `hooks`, `dbshell` and `_cli`.
- Version 2: `dbapi2`, `connections`, `constants`, `cursors`, `exceptions`, `extensions`, `_version2`.
- The core, from the top: `_base`, `_engine`, `_transaction`, `_database`, `_cluster`, `_transport`,
  `_sandbox`, `_plan`, `_protocol`, `_sql`, `_options` and `_runtime`. See "Architecture" in the manual.
- Optional features: `_client_objects`, `_facade`, `_feed` and `_replica`.
"""

from typing import TYPE_CHECKING

from pyrqlite._runtime.fork_safety import fork_barrier as _fork_barrier

# Names are imported lazily, because every pytest run imports this package to load its plugin.
if TYPE_CHECKING:
    from pyrqlite._cluster.retry_policies import conflict_retry
    from pyrqlite._database.state.call_options import StatementOptions
    from pyrqlite._sql.identifiers import quote_name
    from pyrqlite.connection import Connection, TransactionBlock, connect, run_transaction
    from pyrqlite.cursor import Cursor, Stream
    from pyrqlite.errors import (
        AccessDeniedError,
        DatabaseError,
        DataError,
        DeterminismWarning,
        Error,
        IntegrityError,
        InterfaceError,
        InternalError,
        InvalidStatementError,
        NoLeaderError,
        NotReplicatedWarning,
        NotSupportedError,
        OperationalError,
        OutcomeUnknownError,
        PerformanceWarning,
        PositionLostError,
        ProgrammingError,
        Rollback,
        SerializationError,
        UncommittedWarning,
        UniqueConflictError,
        UnreachableError,
        Warning,
    )
    from pyrqlite.feed import Change, Feed
    from pyrqlite.row import Row, class_row, dict_row, namedtuple_row, scalar_row
    from pyrqlite.types import (
        BINARY,
        DATETIME,
        NUMBER,
        PARSE_COLNAMES,
        PARSE_DECLTYPES,
        ROWID,
        STRING,
        Binary,
        Date,
        DateFromTicks,
        PrepareProtocol,
        Time,
        TimeFromTicks,
        Timestamp,
        TimestampFromTicks,
        adapters,
        converters,
        register_adapter,
        register_converter,
    )

apilevel = "2.0"
threadsafety = 2
paramstyle = "qmark"
__version__ = "3.2.0"

__all__ = [
    "BINARY",
    "DATETIME",
    "NUMBER",
    "PARSE_COLNAMES",
    "PARSE_DECLTYPES",
    "ROWID",
    "STRING",
    "AccessDeniedError",
    "Binary",
    "Change",
    "Connection",
    "Cursor",
    "DataError",
    "DatabaseError",
    "Date",
    "DateFromTicks",
    "DeterminismWarning",
    "Error",
    "Feed",
    "IntegrityError",
    "InterfaceError",
    "InternalError",
    "InvalidStatementError",
    "NoLeaderError",
    "NotReplicatedWarning",
    "NotSupportedError",
    "OperationalError",
    "OutcomeUnknownError",
    "PerformanceWarning",
    "PositionLostError",
    "PrepareProtocol",
    "ProgrammingError",
    "Rollback",
    "Row",
    "SerializationError",
    "StatementOptions",
    "Stream",
    "Time",
    "TimeFromTicks",
    "Timestamp",
    "TimestampFromTicks",
    "TransactionBlock",
    "UncommittedWarning",
    "UniqueConflictError",
    "UnreachableError",
    "Warning",
    "adapters",
    "apilevel",
    "class_row",
    "conflict_retry",
    "connect",
    "converters",
    "dict_row",
    "namedtuple_row",
    "paramstyle",
    "quote_name",
    "register_adapter",
    "register_converter",
    "run_transaction",
    "scalar_row",
    "threadsafety",
]

_MODULES = (
    "errors",
    "types",
    "row",
    "cursor",
    "connection",
    "_cluster.retry_policies",
    "_sql.identifiers",
    "feed",  # optional, so it comes last: a lookup imports these modules in order
)

if not TYPE_CHECKING:  # type checkers would accept any name if they saw `__getattr__`

    def __getattr__(name: str) -> object:
        with _fork_barrier():
            from importlib import import_module
            from importlib.util import find_spec

        if name in __all__:
            for path in _MODULES:
                with _fork_barrier():
                    module = import_module(f"{__name__}.{path}")
                    if hasattr(module, name):  # `vars` would show unresolved lazy imports
                        return globals().setdefault(name, getattr(module, name))
        elif name.isidentifier() and find_spec(f"{__name__}.{name}"):
            with _fork_barrier():
                return import_module(f"{__name__}.{name}")

        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})
