"""Put small TEMP tables into a query as common tables of VALUES, so that the server can run it.

Each column must compare as it did. COLLATE gives it its collation, and a CAST its affinity.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from pyrqlite._client_objects.name_resolution import TEMP, Placement
from pyrqlite._client_objects.projection import CannotPushDown
from pyrqlite._client_objects.stable_column_names import add_value, rewrite
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold, quote_name
from pyrqlite._sql.schema import INTERNAL_PREFIX, ROWID_NAMES, Column, Table
from pyrqlite._sql.statement import Statement, parse_once
from pyrqlite._sql.text_edits import Edit
from pyrqlite.types import Value

if TYPE_CHECKING:
    from pyrqlite._client_objects.connection_sandbox import ConnectionSandbox

_MAX_VALUES = 1000  # of one table; the server has no index on them
_MAX_SCANNED_ROWS = 50  # if the server may read them all for each row of another table
_WITHOUT_AUTOMATIC_INDEX = frozenset({"<", "<=", ">", ">=", "OR"})
# For each affinity: the type of its CAST, and the values that this leaves as they are.
_CASTS: dict[str, tuple[str, set[type]]] = {
    "TEXT": ("TEXT", {str}),
    "REAL": ("REAL", {float}),
    "INTEGER": ("NUMERIC", {int, float}),
    "NUMERIC": ("NUMERIC", {int, float}),
}


def inline_tables(
    query: Statement, values: list[Value], placement: Placement, sandbox: ConnectionSandbox
) -> Statement:
    """Return a query without its TEMP tables, and add their values to its own. Raises CannotPushDown."""
    root = query.tree
    assert isinstance(root, tree.Query)
    uses = [each for each in root.walk(tree.TableRef) if each in placement.private]
    aliases = {each.relation: each.alias for each in root.walk(tree.Source)}
    owners = {(aliases.get(each) or each.name).folded for each in uses}
    renamed = {each.name.folded: f"{INTERNAL_PREFIX}temp{n}" for n, each in enumerate(uses)}
    if (
        {*placement.private.values()} != {TEMP}
        or any(each.name.folded in renamed for each in root.walk(tree.CTE))
        # The affinity of a compound subquery depends on the plan.
        or any(each.operators for each in root.walk(tree.Query) if each is not root)
        or any(
            each.name.folded in ROWID_NAMES and (each.table is None or each.table.folded in owners)
            for each in root.walk(tree.Reference)
        )
    ):
        raise CannotPushDown
    named = {each.folded for each in root.walk(tree.Name)}
    uses_all = (
        root.has(tree.Star)
        or any("NATURAL" in each.join for each in root.walk(tree.Source))
        or any(each not in aliases for each in uses)  # x IN table
    )
    ctes, scanned = [], _scanned_columns(root)
    for name, new in renamed.items():
        table = sandbox.table(TEMP, name)
        if table is None or table.definition.has(tree.Generated):  # it may have a JSON subtype
            raise CannotPushDown
        columns = [each for each in table.columns if uses_all or fold(each.name) in named]
        columns = columns or [table.columns[0]]
        maximum = _MAX_VALUES // len(columns)
        if any(fold(each.name) in scanned for each in columns) and sandbox.is_indexed(TEMP, name):
            maximum = min(maximum, _MAX_SCANNED_ROWS)
        rows = _as_query(table, columns, maximum, values, sandbox)
        ctes.append(f"{new} AS MATERIALIZED ({rows})")
    start = root.with_.tables[0].start if root.with_ else root.start
    edits = [Edit(start, start, ("{}, " if root.with_ else "WITH {} ").format(", ".join(ctes)))]
    for use in uses:
        needs_alias = use in aliases and aliases[use] is None
        alias = f" AS {quote_name(use.name.name.text)}" if needs_alias else ""
        edits.append(Edit(use.name.start, use.name.stop, renamed[use.name.folded] + alias))
    return rewrite(query, edits)


def _scanned_columns(root: tree.Query) -> set[str]:
    """Return the columns that may be joined by a range or by OR. SQLite makes an automatic index for neither."""
    names: set[str] = set()
    for node in root.walk(tree.Expression):
        if isinstance(node, tree.Between) or (
            isinstance(node, tree.Binary) and node.operator in _WITHOUT_AUTOMATIC_INDEX
        ):
            used = [each.name.folded for each in node.walk(tree.Reference)]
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
    """Return a query of constants for these columns of a TEMP table, which may have `maximum` rows."""
    names = [quote_name(each.name) for each in columns]
    read = parse_once(f"SELECT {','.join(names)} FROM temp.{quote_name(table.name)} LIMIT ?")
    try:
        rows = sandbox.execute(read, [maximum + 1])[1]
    except UnicodeDecodeError:
        raise CannotPushDown from None
    if len(rows) > maximum:
        raise CannotPushDown
    typed = ",".join(
        _typed(table, column, {type(row[n]) for row in rows if row[n] is not None})
        for n, column in enumerate(columns)
    )
    # A column without a type has the affinity BLOB, and one of VALUES has none. This empty query lends it that.
    source = f"SELECT {','.join(f'value AS {name}' for name in names)} FROM temp.json_each('[]')"
    if rows:
        listed = "),(".join(",".join(add_value(values, each) for each in row) for row in rows)
        source += f" UNION ALL VALUES ({listed})"
    return f"SELECT {typed} FROM ({source})"


def _typed(table: Table, column: Column, found: set[type]) -> str:
    """Return a result column that compares like `column`, whose values are of the types `found`."""
    name, collation = quote_name(column.name), table.collation(column)
    cast, kept = _CASTS.get(column.affinity, ("", found))
    # In a STRICT table, ANY has no affinity in spite of its name.
    if collation not in ("BINARY", "NOCASE") or fold(column.declared_type) == "any":
        raise CannotPushDown
    value = f"CAST({name} AS {cast})" if cast else name
    if found - kept:
        # The CAST would change a text in a DATE. A scalar subquery has the affinity of its last SELECT.
        value = f"(SELECT {name} UNION ALL SELECT CAST(NULL AS {cast}))"
    return f"{value} COLLATE {collation} AS {name}"
