"""The table of PRAGMAs. A PRAGMA without a row cannot be set, and its query returns no rows."""

import enum
from collections.abc import Callable
from typing import NamedTuple, Protocol

from pyrqlite._sql.pragmas.pragma_settings import UNTRUSTED, PragmaSettings, Setter, boolean


class PragmaKind(enum.Enum):
    """The effect of a PRAGMA statement."""

    READ = "read"
    WRITE = "write"  # changes the database file identically on every node
    TUNING = "tuning"  # affects only speed or durability, which rqlited manages
    TRANSACTION = "transaction"  # SQLite resets it at the end of the transaction
    CONNECTION = "connection"  # affects a single server connection and does not persist


class Trait(enum.Flag):
    """How a PRAGMA affects requests, and what its result shows."""

    NONE = 0
    # Its query is sent like any other, and may enter the Raft log. rqlite 10.11.2 allows that.
    SENT = enum.auto()
    DENIED = enum.auto()  # a read connection of rqlite 10.11.2 denies it
    UNLOGGED = enum.auto()  # its `pragma_*` table must stay out of the Raft log
    SKIPPED = enum.auto()  # a write that is never sent, because rqlite 10.11.2 denies it
    BUFFERED = enum.auto()  # a transaction sends its assignment with the commit
    SWITCH = enum.auto()  # while it is on, the driver rewrites or checks later statements
    SHARED = enum.auto()  # it affects results, and has one value for the whole server
    PER_DATABASE = enum.auto()  # the driver keeps its value only for the main database
    ECHOES = enum.auto()  # it returns the current value even when it sets it
    SEES_WRITES = enum.auto()  # its result depends on the transaction's pending changes
    SHOWS_SCHEMA = enum.auto()  # it reports the schema, `user_version` or `application_id`
    CHECKS_ROWS = enum.auto()  # it reads the rows of any table


class PragmaSession(Protocol):
    """The part of a session that the readers use."""

    @property
    def state(self) -> PragmaSettings: ...
    @property
    def foreign_keys(self) -> bool | None: ...
    @property
    def lock_timeout(self) -> float | None: ...


type Reader = Callable[[PragmaSession], int | str]


class Pragma(NamedTuple):
    """A row of the table."""

    kind: PragmaKind = PragmaKind.CONNECTION  # with an argument
    traits: Trait = Trait.NONE
    reader: Reader | None = None  # returns the value without a request
    setter: Setter | None = None  # keeps an assigned value in the connection
    fixed: int | None = None  # SQLite's default, if no client can change the setting
    bare_kind: PragmaKind = PragmaKind.READ  # without an argument
    hidden_columns: tuple[str, ...] = ()  # they take the arguments of its emulated table


def _switch(name: str, *, is_readable: bool = True) -> Pragma:
    def read(session: PragmaSession) -> int:
        return int(name in session.state.settings)

    def assign(state: PragmaSettings, argument: str) -> None:
        state.switch(name, is_on=boolean(argument))

    return Pragma(traits=Trait.SWITCH, reader=read if is_readable else None, setter=assign)


_SCHEMA = ("schema",)
_SERVER_QUERY = Pragma(traits=Trait.SENT)
_SCHEMA_QUERY = Pragma(PragmaKind.READ, Trait.SENT | Trait.SHOWS_SCHEMA)
_HEADER_FIELD = Pragma(
    PragmaKind.WRITE, Trait.SENT | Trait.BUFFERED | Trait.SEES_WRITES | Trait.SHOWS_SCHEMA
)
_INTEGRITY_CHECK = Pragma(
    PragmaKind.READ,
    Trait.DENIED | Trait.UNLOGGED | Trait.CHECKS_ROWS,
    hidden_columns=("arg", "schema"),
)

PRAGMAS = {
    # Queries.
    "collation_list": Pragma(traits=Trait.SENT | Trait.DENIED),
    "compile_options": _SERVER_QUERY,
    "data_version": _SERVER_QUERY,
    "database_list": _SERVER_QUERY,
    "foreign_key_check": Pragma(
        PragmaKind.READ, Trait.SENT | Trait.SEES_WRITES | Trait.CHECKS_ROWS
    ),
    "foreign_key_list": _SCHEMA_QUERY,
    "freelist_count": Pragma(traits=Trait.SENT | Trait.DENIED),
    "function_list": _SERVER_QUERY,
    "index_info": _SCHEMA_QUERY,
    "index_list": _SCHEMA_QUERY,
    "index_xinfo": _SCHEMA_QUERY,
    "integrity_check": _INTEGRITY_CHECK,
    "module_list": _SERVER_QUERY,
    "page_count": Pragma(traits=Trait.SENT, hidden_columns=_SCHEMA),
    "pragma_list": _SERVER_QUERY,
    "quick_check": _INTEGRITY_CHECK,
    "schema_version": _SERVER_QUERY,
    "table_info": _SCHEMA_QUERY,
    "table_list": _SCHEMA_QUERY,
    "table_xinfo": _SCHEMA_QUERY,
    # Writes. The server analyzes tables by itself, and VACUUM frees pages.
    "application_id": _HEADER_FIELD,
    "user_version": _HEADER_FIELD,
    "incremental_vacuum": Pragma(PragmaKind.WRITE, Trait.SKIPPED, bare_kind=PragmaKind.WRITE),
    "optimize": Pragma(
        PragmaKind.WRITE,
        Trait.SKIPPED | Trait.DENIED | Trait.UNLOGGED,
        bare_kind=PragmaKind.WRITE,
        hidden_columns=("arg",),
    ),
    # Settings that each connection keeps.
    "case_sensitive_like": _switch("case_sensitive_like", is_readable=False),
    "legacy_alter_table": _switch("legacy_alter_table"),
    "query_only": _switch("query_only"),
    "recursive_triggers": _switch("recursive_triggers"),
    "analysis_limit": Pragma(
        PragmaKind.TUNING,
        Trait.ECHOES,
        reader=lambda session: session.state.analysis_limit,
        setter=PragmaSettings.set_analysis_limit,
    ),
    "auto_vacuum": Pragma(
        PragmaKind.TUNING,
        Trait.PER_DATABASE,
        setter=PragmaSettings.set_auto_vacuum,
        fixed=0,
        hidden_columns=_SCHEMA,
    ),
    "busy_timeout": Pragma(
        PragmaKind.TUNING,
        Trait.ECHOES,
        reader=lambda session: round((session.lock_timeout or 0) * 1000),
        setter=PragmaSettings.set_busy_timeout,
    ),
    "defer_foreign_keys": Pragma(
        PragmaKind.TRANSACTION,
        Trait.BUFFERED | Trait.SEES_WRITES,
        reader=lambda session: int("defer_foreign_keys" in session.state.settings),
    ),
    "foreign_keys": Pragma(
        traits=Trait.SENT | Trait.SHARED, reader=lambda session: int(bool(session.foreign_keys))
    ),
    "locking_mode": Pragma(
        PragmaKind.TUNING,
        Trait.ECHOES | Trait.PER_DATABASE,
        reader=lambda session: "exclusive" if session.state.is_exclusive else "normal",
        setter=PragmaSettings.set_locking_mode,
        hidden_columns=_SCHEMA,
    ),
    "max_page_count": Pragma(
        PragmaKind.TUNING,
        Trait.PER_DATABASE,
        setter=PragmaSettings.set_max_page_count,
        fixed=2**32 - 2,
        hidden_columns=_SCHEMA,
    ),
    "secure_delete": Pragma(
        PragmaKind.TUNING,
        Trait.ECHOES | Trait.PER_DATABASE,
        reader=lambda _: 0,  # no setting erases a value from the Raft log
        setter=PragmaSettings.set_secure_delete,
    ),
    "synchronous": Pragma(
        PragmaKind.TUNING,
        Trait.SENT | Trait.PER_DATABASE,
        reader=lambda session: session.state.synchronous,
        setter=PragmaSettings.set_synchronous,
        hidden_columns=_SCHEMA,
    ),
    "trusted_schema": Pragma(
        reader=lambda session: int(UNTRUSTED not in session.state.settings),
        setter=PragmaSettings.set_trusted_schema,
    ),
    # Settings that can only be assigned the value that they have.
    "count_changes": Pragma(traits=Trait.SHARED, fixed=0),
    "empty_result_callbacks": Pragma(traits=Trait.SHARED | Trait.UNLOGGED, fixed=0),
    "encoding": Pragma(traits=Trait.SHARED | Trait.SENT),
    "full_column_names": Pragma(traits=Trait.SHARED, fixed=0),
    "ignore_check_constraints": Pragma(traits=Trait.SHARED, fixed=0),
    "reverse_unordered_selects": Pragma(traits=Trait.SHARED | Trait.UNLOGGED, fixed=0),
    "short_column_names": Pragma(traits=Trait.SHARED, fixed=1),
    "writable_schema": Pragma(traits=Trait.SHARED | Trait.UNLOGGED, fixed=0),
    # Tuning, which is accepted and has no effect.
    "automatic_index": Pragma(PragmaKind.TUNING, fixed=1),
    "cache_size": Pragma(PragmaKind.TUNING, fixed=-2000, hidden_columns=_SCHEMA),
    "cache_spill": Pragma(PragmaKind.TUNING, fixed=483, hidden_columns=_SCHEMA),
    "cell_size_check": Pragma(PragmaKind.TUNING, fixed=0),
    "checkpoint_fullfsync": Pragma(PragmaKind.TUNING, fixed=0),
    "fullfsync": Pragma(PragmaKind.TUNING, fixed=0),
    "hard_heap_limit": Pragma(PragmaKind.TUNING, Trait.ECHOES, fixed=0),
    "journal_mode": Pragma(PragmaKind.TUNING, Trait.ECHOES | Trait.SENT),
    "journal_size_limit": Pragma(PragmaKind.TUNING, Trait.ECHOES, fixed=-1, hidden_columns=_SCHEMA),
    "legacy_file_format": Pragma(PragmaKind.TUNING),
    "mmap_size": Pragma(PragmaKind.TUNING, Trait.ECHOES, fixed=0),
    "page_size": Pragma(PragmaKind.TUNING, Trait.SENT),
    "read_uncommitted": Pragma(PragmaKind.TUNING, Trait.SENT),
    "shrink_memory": Pragma(bare_kind=PragmaKind.TUNING),
    "soft_heap_limit": Pragma(PragmaKind.TUNING, Trait.ECHOES, fixed=0),
    "temp_store": Pragma(PragmaKind.TUNING, fixed=0),
    "threads": Pragma(PragmaKind.TUNING, Trait.ECHOES, fixed=0),
    "wal_autocheckpoint": Pragma(PragmaKind.TUNING, Trait.ECHOES | Trait.SENT),
    "wal_checkpoint": Pragma(PragmaKind.TUNING, bare_kind=PragmaKind.TUNING),
}
UNLISTED = Pragma()


def _tables(trait: Trait) -> frozenset[str]:
    return frozenset(f"pragma_{name}" for name, row in PRAGMAS.items() if trait in row.traits)


CHECKING_TABLES = _tables(Trait.CHECKS_ROWS)
DENIED_TABLES = _tables(Trait.DENIED)
UNLOGGED_TABLES = _tables(Trait.UNLOGGED)
_DATA_TABLES = CHECKING_TABLES | _tables(Trait.SHOWS_SCHEMA)
_REPORTED = [name for name, row in PRAGMAS.items() if row.reader or row.fixed is not None]
# The tables that report a setting of the connection. SQLite has no `pragma_mmap_size`.
SETTING_TABLES = frozenset(
    f"pragma_{name}" for name in [*_REPORTED, "data_version"] if name != "mmap_size"
)
# A statement gets the rows of these tables from their PRAGMAs.
EMULATED_TABLES = SETTING_TABLES | DENIED_TABLES | {"pragma_function_list", "pragma_page_count"}


class Setting(NamedTuple):
    """The result of a PRAGMA, which has one row and one column."""

    column: str
    value: int | str


def emulated_setting(session: PragmaSession, name: str) -> Setting | None:
    """Return the result of a PRAGMA's query, or None if that needs a request."""
    row = PRAGMAS.get(name, UNLISTED)
    value = row.fixed if row.reader is None else row.reader(session)
    if value is None:
        return None
    return Setting("timeout" if name == "busy_timeout" else name, value)


def shows_connection(table: str) -> bool:
    """Return whether a table-valued function reports connection or file state rather than data."""
    if table.startswith("pragma_"):
        return table not in _DATA_TABLES
    return table == "dbstat"
