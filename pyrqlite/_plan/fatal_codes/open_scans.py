"""Keep a write to an R*Tree from returning SQLITE_LOCKED.

An R*Tree refuses a write while a scan of it is unfinished. A scalar subquery, EXISTS and LIMIT leave
their scan early, so the driver materializes them, which finishes it:

    (query LIMIT n)  becomes  (WITH rows AS MATERIALIZED (query) SELECT * FROM rows LIMIT n)

A correlated subquery stays as it is, because finishing its scan for each row would take quadratic time.
"""

from collections.abc import Sequence

from pyrqlite._plan.binding.column_values import names_in
from pyrqlite._plan.binding.used_tables import is_recursive, relations_in, used_tables, views_in
from pyrqlite._plan.determinism.evaluated_parts import all_changes
from pyrqlite._plan.fatal_codes.indexes import indexes_of
from pyrqlite._plan.stable_column_names import rewrite
from pyrqlite._sql import tree
from pyrqlite._sql.schema import INTERNAL_PREFIX, Schema, reachable
from pyrqlite._sql.statement import Statement, parse_once
from pyrqlite._sql.text_edits import Edit

_ROWS = f"{INTERNAL_PREFIX}all"


def finish_scans(statement: Statement, schema: Schema) -> Statement:
    """Rewrite a write so that it finishes its scans of the R*Trees that it may change."""
    root = statement.tree
    rtrees = indexes_of(schema).rtrees
    if not (rtrees and isinstance(root, tree.Write)) or _ROWS in names_in(root):
        return statement

    changed = rtrees & {change.table for change in all_changes(statement, schema)}
    read_to_end: list[tree.AstNode] = [test.among for test in root.walk(tree.In)]
    read_to_end += (source.relation for source in root.walk(tree.Source))
    read_to_end += (table.subquery for table in root.walk(tree.CTE))
    single_rows = {
        subquery.query for subquery in root.walk(tree.Subquery) if subquery not in read_to_end
    }

    edits = []
    for query in root.walk(tree.Query):
        may_stop = query in single_rows or query.limit is not None
        if not may_stop or changed.isdisjoint(_scanned(query, root, schema)):
            continue

        # A query that compiles on its own is uncorrelated. A recursive one may have no end.
        sql = statement.text_of(query)
        if outer := _outer_tables(query, [query], root):
            sql = f"WITH {', '.join(map(statement.text_of, outer))} SELECT * FROM ({sql})"
        alone = parse_once(sql)
        if used_tables(alone, schema) is None or is_recursive(alone.tree, schema):
            continue

        stop = query.stop if query.limit is None else query.limit.start
        edits.append(Edit(query.start, query.start, f"WITH {_ROWS} AS MATERIALIZED ("))
        edits.append(Edit(stop, stop, f") SELECT * FROM {_ROWS} "))
    return rewrite(statement, edits)


def _scanned(query: tree.Query, root: tree.AstNode, schema: Schema) -> set[str]:
    """Return the tables that a query reads in its WITH and FROM clauses, also through views."""
    clauses = [query.with_, *(core.from_ for core in query.cores if isinstance(core, tree.Select))]
    nodes: list[tree.AstNode] = [clause for clause in clauses if clause is not None]
    nodes += _outer_tables(query, nodes, root)
    nodes += [view.definition for view in views_in(nodes, schema)]
    return set().union(*map(relations_in, nodes))


def _outer_tables(
    query: tree.Query, parts: Sequence[tree.AstNode], root: tree.AstNode
) -> list[tree.CTE]:
    """Return the CTEs around a query that these parts of it may use, directly or indirectly."""
    visible: dict[str, tree.CTE] = {}
    for owner in root.walk(tree.AstNode):  # an inner name hides an outer one
        is_around = owner is not query and owner.start <= query.start < owner.stop
        if is_around and isinstance(owner, tree.Query | tree.Write) and owner.with_:
            visible |= {table.name.folded: table for table in owner.with_.tables}

    def named(node: tree.AstNode) -> list[tree.CTE]:
        return [visible[name] for name in sorted(relations_in(node)) if name in visible]

    return reachable([table for part in parts for table in named(part)], named)
