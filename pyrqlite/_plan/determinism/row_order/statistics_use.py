"""Decide how a statement depends on the planner's statistics.

Almost any write can have another effect with another query plan, so this module only recognizes
the common statements that have one plan.

>>> schema = make_schema("CREATE TABLE t(id INTEGER PRIMARY KEY, a)")
>>> statistics_use(parse("UPDATE t SET a = a + 1 WHERE id = ?"), schema).name
'NONE'
>>> statistics_use(parse("DELETE FROM t WHERE a ->> 'spam' AND id > ?"), schema).name
'PLAN'
"""

import enum

from pyrqlite._plan.binding.column_values import column_of, has_subquery, names_in, operand_of
from pyrqlite._plan.binding.used_tables import reach, used_tables
from pyrqlite._sql import tree
from pyrqlite._sql.analyze import analyzes
from pyrqlite._sql.schema import Schema, Table, written_table
from pyrqlite._sql.statement import Statement

_CATALOGS = frozenset({"sqlite_master", "sqlite_schema", "pragma_table_list"})


class StatisticsUse(enum.IntEnum):
    """What a statement needs to be the same on all nodes. Each value includes the earlier ones."""

    NONE = 0
    PLAN = 1  # the rows of `sqlite_stat1`
    CATALOG = 2  # whether that table exists
    TABLE = 3  # it must exist, and the statement may change it


def statistics_use(statement: Statement, schema: Schema | None) -> StatisticsUse:
    """Return how a statement of a write request depends on statistics."""
    if "sqlite_stat1" in statement.statistics or (not statement.is_dml and analyzes(statement)):
        return StatisticsUse.TABLE
    if _has_one_plan(statement, schema):
        return StatisticsUse.NONE

    names = names_in(statement.tree).union(*map(names_in, reach(statement, schema).definitions))
    if "sqlite_stat1" in names:
        return StatisticsUse.TABLE
    if names & _CATALOGS:
        return StatisticsUse.CATALOG
    return StatisticsUse.PLAN


def _has_one_plan(statement: Statement, schema: Schema | None) -> bool:
    root = statement.tree
    if isinstance(root, tree.Drop):
        return root.kind != "table"  # which can run foreign key actions
    if not isinstance(root, tree.Write):
        return not isinstance(root, tree.Query | tree.CreateTableAs | tree.Unknown)
    if schema is None:  # the request then refuses triggers
        return isinstance(root, tree.Insert) and root.query is None and not has_subquery(root)

    table = written_table(statement, schema)
    if table is None or table.kind != "table" or table.triggers or not has_fixed_rows(root, table):
        return False

    used = used_tables(statement, schema)
    return used is not None and used.is_direct


def has_fixed_rows(write: tree.Write, table: Table) -> bool:
    """Return whether a write lists its rows or finds one by key, and reads no other rows."""
    if has_subquery(write):
        return False
    if isinstance(write, tree.Insert):
        return write.query is None
    if write.has(tree.From):
        return False

    # Any other condition could fail on a row that only a scan visits.
    alias = (write.target.alias or write.target.name).folded
    columns = set()
    for term in tree.conjuncts(write.where):
        if not (
            isinstance(term, tree.Binary) and term.operator == "=" and _is_given(term.right, alias)
        ):
            return False
        columns.add(column_of(term.left, table, alias))
    if None in columns:
        return False

    keys = list(table.keys)
    if not table.definition.has(tree.Collate) and not table.definition.has(tree.Collation):
        keys.append(table.primary_key)  # it is not in `keys` if it allows NULL
    return any(key and columns.issuperset(key) for key in keys)


def _is_given(value: tree.Expression, alias: str) -> bool:
    """Return whether a value is a parameter, a literal, or a column of a trigger's row."""
    if isinstance(value, tree.Reference) and value.table:
        return value.table.folded in {"new", "old"} - {alias}
    return operand_of(value) is not None
