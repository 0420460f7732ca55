"""Inline small TEMP tables into a query as CTEs, so that the server can run the query.

Comparisons must behave the same, so COLLATE and CAST restore each column's collation and affinity.

>>> from pyrqlite._client_objects.connection_sandbox import ConnectionSandbox
>>> sandbox = ConnectionSandbox("UTF-8")
>>> _ = sandbox.sqlite.execute("CREATE TEMP TABLE ids (id INT); INSERT INTO ids VALUES (7), (9)")
>>> query, values = parse_once("SELECT name FROM users JOIN ids USING (id)"), []
>>> print(inline_tables(query, values, Placement(query, sandbox, None), sandbox).text)
WITH _pyrqlite_temp0 AS MATERIALIZED
    (SELECT CAST("id" AS NUMERIC) COLLATE BINARY AS "id" FROM (... VALUES (?1),(?2)))
SELECT name FROM users JOIN _pyrqlite_temp0 AS "ids" USING (id)
>>> values
[7, 9]

The inlined rows have no indexes, so unsorted results may come in another order. A query stays on the
client if it uses a TEMP table's rowid or generated columns, has a UNION in a subquery, or joins an
indexed TEMP table of more than 50 rows with OR or a range.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from pyrqlite._client_objects.name_resolution import TEMP, Placement
from pyrqlite._client_objects.projection import CannotPushDown
from pyrqlite._plan.stable_column_names import add_value, rewrite
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold, quote_name
from pyrqlite._sql.schema import INTERNAL_PREFIX, ROWID_NAMES, Column, Table
from pyrqlite._sql.statement import Statement, parse_once
from pyrqlite._sql.text_edits import Edit
from pyrqlite.types import Value

if TYPE_CHECKING:
    from pyrqlite._client_objects.connection_sandbox import ConnectionSandbox

_MAX_VALUES = 1000  # per table, because inlined values are not indexed
_MAX_SCANNED_ROWS = 50  # applies if the server may rescan the CTE for each row of another table
_WITHOUT_AUTOMATIC_INDEX = frozenset({"<", "<=", ">", ">=", "OR"})
# For each affinity: the CAST target type, and the Python types that the CAST leaves unchanged.
_CASTS: dict[str, tuple[str, set[type]]] = {
    "TEXT": ("TEXT", {str}),
    "REAL": ("REAL", {float}),
    "INTEGER": ("NUMERIC", {int, float}),
    "NUMERIC": ("NUMERIC", {int, float}),
}


def inline_tables(
    query: Statement, values: list[Value], placement: Placement, sandbox: ConnectionSandbox
) -> Statement:
    """Replace the query's TEMP tables with CTEs, appending their contents to `values`.

    Raise CannotPushDown if a table is too large or inlining could change the result.
    """
    root = query.tree
    assert isinstance(root, tree.Query)

    uses = [table for table in root.walk(tree.TableRef) if table in placement.private]
    aliases = {source.relation: source.alias for source in root.walk(tree.Source)}
    owners = {(aliases.get(use) or use.name).folded for use in uses}
    renamed = {use.name.folded: f"{INTERNAL_PREFIX}temp{n}" for n, use in enumerate(uses)}

    if set(placement.private.values()) != {TEMP}:
        raise CannotPushDown
    if any(cte.name.folded in renamed for cte in root.walk(tree.CTE)):
        raise CannotPushDown

    # A compound subquery's column affinity depends on the query plan.
    if any(inner.operators for inner in root.walk(tree.Query) if inner is not root):
        raise CannotPushDown

    # A CTE has no rowid.
    for reference in root.walk(tree.Reference):
        may_be_inlined = reference.table is None or reference.table.folded in owners
        if may_be_inlined and reference.name.folded in ROWID_NAMES:
            raise CannotPushDown

    named = {name.folded for name in root.walk(tree.Name)}
    uses_all = (
        root.has(tree.Star)
        or any("NATURAL" in source.join for source in root.walk(tree.Source))
        or any(use not in aliases for use in uses)  # x IN table
    )
    scanned = _scanned_columns(root)

    ctes = []
    for name, cte_name in renamed.items():
        table = sandbox.table(TEMP, name)
        if table is None or table.definition.has(tree.Generated):  # JSON subtypes would be lost
            raise CannotPushDown

        columns = [column for column in table.columns if uses_all or fold(column.name) in named]
        if not columns:
            columns = [table.columns[0]]

        maximum = _MAX_VALUES // len(columns)
        is_scanned = any(fold(column.name) in scanned for column in columns)
        if is_scanned and sandbox.is_indexed(TEMP, name):
            maximum = min(maximum, _MAX_SCANNED_ROWS)

        rows = _as_query(table, columns, maximum, values, sandbox)
        ctes.append(f"{cte_name} AS MATERIALIZED ({rows})")

    definitions = ", ".join(ctes)
    if root.with_:
        start = root.with_.tables[0].start
        edits = [Edit(start, start, f"{definitions}, ")]
    else:
        edits = [Edit(root.start, root.start, f"WITH {definitions} ")]

    for use in uses:
        replacement = renamed[use.name.folded]
        if use in aliases and aliases[use] is None:
            replacement += f" AS {quote_name(use.name.name.text)}"
        edits.append(Edit(use.name.start, use.name.stop, replacement))
    return rewrite(query, edits)


def _scanned_columns(root: tree.Query) -> set[str]:
    """Return the names of the columns in joins for which SQLite builds no automatic index.

    Any range comparison or OR with more than one column reference counts as such a join.
    """
    names: set[str] = set()
    for node in root.walk(tree.Expression):
        is_unindexed = isinstance(node, tree.Binary) and node.operator in _WITHOUT_AUTOMATIC_INDEX
        if is_unindexed or isinstance(node, tree.Between):
            used = [reference.name.folded for reference in node.walk(tree.Reference)]
            if len(used) > 1:
                names.update(used)
    return names


def _as_query(
    table: Table,
    columns: list[Column],
    maximum: int,
    values: list[Value],
    sandbox: ConnectionSandbox,
) -> str:
    """Return a TEMP table's `columns` as a VALUES query, if it has at most `maximum` rows."""
    names = [quote_name(column.name) for column in columns]
    read = parse_once(f"SELECT {','.join(names)} FROM temp.{quote_name(table.name)} LIMIT ?")
    try:
        _, rows = sandbox.execute(read, [maximum + 1])
    except UnicodeDecodeError:
        raise CannotPushDown from None
    if len(rows) > maximum:
        raise CannotPushDown

    typed = []
    for index, column in enumerate(columns):
        types = {type(row[index]) for row in rows if row[index] is not None}
        typed.append(_typed(table, column, types))

    # An untyped column has BLOB affinity, but a VALUES column has none. A UNION with this empty
    # query restores BLOB affinity.
    untyped = ",".join(f"value AS {name}" for name in names)
    source = f"SELECT {untyped} FROM temp.json_each('[]')"

    if rows:
        tuples = []
        for row in rows:
            placeholders = ",".join(add_value(values, value) for value in row)
            tuples.append(f"({placeholders})")
        source += f" UNION ALL VALUES {','.join(tuples)}"

    return f"SELECT {','.join(typed)} FROM ({source})"


def _typed(table: Table, column: Column, types: set[type]) -> str:
    """Return a select list entry that reads `column` and restores its affinity and collation.

    `types` is the set of Python types among the column's values.
    """
    name = quote_name(column.name)
    collation = table.collation(column)
    cast, kept = _CASTS.get(column.affinity, ("", types))

    # In a STRICT table, an ANY column has no affinity, although the usual rules imply NUMERIC.
    if collation not in ("BINARY", "NOCASE") or fold(column.declared_type) == "any":
        raise CannotPushDown

    value = f"CAST({name} AS {cast})" if cast else name
    if types - kept:
        # CAST would alter some values, such as strings in a DATE column. Use a scalar subquery
        # instead, which takes its affinity from its last SELECT.
        value = f"(SELECT {name} UNION ALL SELECT CAST(NULL AS {cast}))"
    return f"{value} COLLATE {collation} AS {name}"
