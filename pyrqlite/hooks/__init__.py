"""Hooks for integrations, such as the SQLAlchemy dialect, the Django backend and `pyrqlite run`.

Integrations call these functions instead of using a connection's private attributes. The hooks
are not intended for applications and may change in any release.

    connection_hooks   a connection's nodes, cursors and log records
    transaction_hooks  snapshots, locks and autocommit
    migration_hooks    revisions, reflection and table changes
    sqlite3_hooks      the behavior that a SQLite backend expects
    lease_hooks        the requests of `--single-instance`

Only `application_tables`, `forget_reads`, `in_autocommit`, `lock_database`, `close_soon`, the
requests for a lease, and the functions that describe or change a table cause network I/O.

`__all__` lists the names that are re-exported, so that integrations need not import private modules.
"""

from pyrqlite._base.sqlite3_registry import (
    application_converters,
    sqlite3_converter,
    sqlite3_parameter_sets,
    sqlite3_parameters,
)
from pyrqlite._database.delivery.retry_veto import Attempts
from pyrqlite._database.leases import running_migration
from pyrqlite._database.state.session import Revision
from pyrqlite._database.state.transaction_mode import check_sqlite3_settings
from pyrqlite._options.schemes import is_url
from pyrqlite._options.spellings import plain_target, read_url_path
from pyrqlite._options.sqlite3_arguments import allow_foreign_keys, sqlite3_timeouts
from pyrqlite._options.values import Secret, is_database_name, suggest
from pyrqlite._plan.migrations.in_place import Tolerance
from pyrqlite._plan.migrations.type_changes import conversion_sql
from pyrqlite._protocol.error_mapping import MATH_FUNCTIONS
from pyrqlite._runtime.cache import sized_cache
from pyrqlite._runtime.context import set_temporarily
from pyrqlite._runtime.frames import hides_locals, warn
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import INTERNAL_PREFIX, SchemaObject, affinity_of
from pyrqlite._sql.table_clauses import TableClauses, has_custom_order, parse_clauses

__all__ = [
    "INTERNAL_PREFIX",
    "MATH_FUNCTIONS",
    "Attempts",
    "Revision",
    "SchemaObject",
    "Secret",
    "TableClauses",
    "Tolerance",
    "affinity_of",
    "allow_foreign_keys",
    "application_converters",
    "check_sqlite3_settings",
    "conversion_sql",
    "fold",
    "has_custom_order",
    "hides_locals",
    "is_database_name",
    "is_url",
    "parse_clauses",
    "plain_target",
    "read_url_path",
    "running_migration",
    "set_temporarily",
    "sized_cache",
    "sqlite3_converter",
    "sqlite3_parameter_sets",
    "sqlite3_parameters",
    "sqlite3_timeouts",
    "suggest",
    "warn",
]
