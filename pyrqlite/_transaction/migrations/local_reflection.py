"""Recognize queries about the schema, and run them on a copy in the client.

Outside a migration, a transaction with DDL uses a copy only after ten dry runs. Unsorted rows may then
come in another order, and a query about all tables conflicts with any concurrent DDL. Dry runs continue
for `SELECT *` on sqlite_master, for joins with `pragma_` functions, after ANALYZE or creating an
extension's virtual table, and at READ COMMITTED.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from pyrqlite._database.prepare import Prepared
from pyrqlite._database.state.cursor_result import CursorResult
from pyrqlite._plan.binding.column_values import value_of
from pyrqlite._plan.replaced_builtins import operations_in
from pyrqlite._protocol.capabilities import Capabilities
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold, words
from pyrqlite._sql.statement import StatementKind
from pyrqlite._transaction.log.statement_log import StatementLog

if TYPE_CHECKING:
    from pyrqlite._sandbox.sandbox import Sandbox

_TABLES = words("sqlite_master sqlite_schema sqlite_temp_master sqlite_temp_schema")
_PRAGMAS = words("foreign_key_list index_info index_list index_xinfo table_info table_xinfo")
_PRAGMA_TABLES = frozenset(f"pragma_{name}" for name in _PRAGMAS)
_FUNCTIONS = words("coalesce count ifnull instr length lower max min upper")

# Column types depend on the SQLite version for views, and on the module for virtual tables.
_IS_DERIVED = "SELECT 1 FROM sqlite_master WHERE name = ? COLLATE NOCASE AND rootpage = 0"
_ROOTPAGE = 3  # column index in sqlite_master


def may_copy_schema(log: StatementLog) -> bool:
    """Return whether the transaction has run DDL, and a copy of its schema would stay correct."""
    # ANALYZE creates tables without DDL. At READ COMMITTED, statements must see concurrent DDL.
    return log.changes_schema and log.is_serializable and not log.has_maintenance


def can_reflect(log: StatementLog, prepared: Prepared, capabilities: Capabilities) -> bool:
    """Return whether a statement can run on a copy of the schema.

    It must read only the schema, and return the same result in every SQLite build.
    """
    if not may_copy_schema(log):
        return False

    node = prepared.frozen.tree
    if isinstance(node, tree.Pragma):
        return node.name.folded in _PRAGMAS
    if prepared.original.kind is not StatementKind.READ or prepared.original.locks:
        return False

    tables = {reference.name.folded for reference in node.walk(tree.TableRef)}
    if not (tables and tables <= _TABLES) and pragma_subject(prepared) is None:
        return False
    if any(call.function not in _FUNCTIONS for call in node.walk(tree.FunctionCall)):
        return False
    if not all(isinstance(value, str | int) for value in prepared.parameter_sets[0]):
        return False
    return operations_in(node).isdisjoint(capabilities.overridden)


def pragma_subject(prepared: Prepared) -> str | None:
    """Return the folded argument of a PRAGMA, or of a query on one such as `pragma_table_info(?)`."""
    node = prepared.frozen.tree
    if isinstance(node, tree.Pragma):
        return fold(node.argument or "")

    match list(node.walk(tree.TableRef)):
        case [tree.TableRef(name, tree.Parentheses([argument, *_]))] if (
            name.folded in _PRAGMA_TABLES
        ):
            return _name_in(argument, prepared)
    return None


def filtered_name(prepared: Prepared) -> str | None:
    """Return the folded `name` or `tbl_name` of all rows that a query on sqlite_master uses."""
    query = prepared.frozen.tree
    if not isinstance(query, tree.Query) or query.select is None or query.with_:
        return None

    select = query.select
    if not _is_unchanged_list(select.from_):
        return None

    assert select.from_ is not None
    if len(list(query.walk(tree.TableRef))) != len(list(select.from_.walk(tree.TableRef))):
        return None

    for term in tree.conjuncts(select.where):
        match term:
            case tree.Binary(tree.Reference(name=column), "=", right):
                if isinstance(right, tree.Collate) and right.collation.folded == "nocase":
                    right = right.operand
                name = _name_in(right, prepared)
                if name is not None and column.folded in ("name", "tbl_name"):
                    return name
    return None


def _is_unchanged_list(clause: tree.From | None) -> bool:
    """Return whether a FROM clause yields rows of sqlite_master under their own column names."""
    match clause:
        case tree.From([tree.Source(relation=tree.TableRef())]):
            return True
        case tree.From([tree.Source(relation=tree.Subquery(tree.Query(None, cores, limit=None)))]):
            return all(map(_selects_whole_rows, cores))
    return False


def _selects_whole_rows(core: tree.Select | tree.Values) -> bool:
    match core:
        case tree.Select(columns=[tree.Star()], group=[], where=where):
            has_subquery = where is not None and where.has(tree.TableRef)
            return not has_subquery and _is_unchanged_list(core.from_)
    return False


def _name_in(expression: tree.Expression, prepared: Prepared) -> str | None:
    value = value_of(expression, prepared.parameter_sets[0])
    return fold(value) if isinstance(value, str) else None


def run_on_copy(sandbox: Sandbox, prepared: Prepared) -> CursorResult | None:
    """Run a statement approved by `can_reflect`, or return None if it needs the server."""
    import apsw

    try:
        if _needs_server(sandbox, prepared):
            return None
        columns, rows = sandbox.run(prepared.frozen.text, prepared.parameter_sets[0])
    except apsw.Error, UnicodeDecodeError:
        return None  # let the server produce the error message

    return CursorResult(columns or None, rows, len(rows))


def _needs_server(sandbox: Sandbox, prepared: Prepared) -> bool:
    """Return whether a statement reads data missing from the copy, such as rowids or root pages."""
    subject = pragma_subject(prepared)
    if subject is not None:
        _, derived = sandbox.run(_IS_DERIVED, (subject,))
        return bool(derived)

    # Inspect the bytecode, not the SQL: SQLAlchemy selects `*` in a subquery but uses only three
    # columns.
    _, program = sandbox.run(f"EXPLAIN {prepared.frozen.text}", prepared.parameter_sets[0])
    cursors = {cursor for _, opcode, cursor, *_ in program if opcode == "OpenRead"}
    for _, opcode, cursor, column, *_ in program:
        reads_root_page = opcode == "Column" and column == _ROOTPAGE
        if cursor in cursors and ("Rowid" in opcode or reads_root_page):
            return True
    return False
