"""Rewrite a write for the Raft log. The pad is separate, because writes share it."""

from pyrqlite._plan.binding.column_values import names_in
from pyrqlite._plan.binding.used_tables import (
    is_recursive,
    reach,
    relations_in,
    used_tables,
    views_in,
)
from pyrqlite._plan.determinism.evaluated_parts import all_changes
from pyrqlite._plan.fatal_codes.indexes import indexes_of
from pyrqlite._plan.fatal_codes.stale_hits import check_hits
from pyrqlite._plan.stable_column_names import rewrite
from pyrqlite._protocol.error_mapping import refuse_with
from pyrqlite._sql import tree
from pyrqlite._sql.pragmas.pragma_statements import is_integrity_check
from pyrqlite._sql.schema import INTERNAL_PREFIX, Schema, reachable
from pyrqlite._sql.statement import Statement, parse_once
from pyrqlite._sql.text_edits import Edit
from pyrqlite.errors import NotSupportedError

_ONCE = f"{INTERNAL_PREFIX}once"
_REFUSAL = "every node would run the integrity check of a full-text table: run it separately"
_COMMAND = f"iif(lower({_ONCE}) = 'integrity-check', {refuse_with(_REFUSAL)}, {_ONCE})"


def without_fatal_codes(statement: Statement, schema: Schema | None) -> Statement:
    """Return the form of a statement to put in the Raft log, or raise NotSupportedError."""
    if schema is None or not indexes_of(schema) or _ONCE in names_in(statement.tree):
        return statement

    statement = _check_commands(statement, schema)
    statement = _finish_scans(statement, schema)
    return check_hits(statement, schema)


def _check_commands(statement: Statement, schema: Schema) -> Statement:
    """Refuse 'integrity-check' in a trigger, and make a command fail if it computes that word.

    `_engine/pragmas/integrity_checks.py` runs a statement's own literal or parameter on a copy.
    """
    full_text = {name for name, index in indexes_of(schema).items() if index.is_full_text}
    for trigger in reach(statement, schema).triggers:
        for insert in trigger.definition.walk(tree.Insert):
            is_index = insert.target.name.folded in full_text
            if is_index and any(map(is_integrity_check, insert.commands)):
                raise NotSupportedError(f"{_REFUSAL}, and remove it from trigger {trigger.name}")

    edits = []
    root = statement.tree
    if isinstance(root, tree.Insert) and root.target.name.folded in full_text:
        for command in root.commands:
            is_quoted_word = isinstance(command, tree.Reference) and bool(root.rows)
            if not (
                isinstance(command, tree.Literal | tree.Parameter | tree.Star) or is_quoted_word
            ):
                edits.append(
                    Edit(command.start, command.start, f"(SELECT {_COMMAND} FROM (SELECT ")
                )
                edits.append(Edit(command.stop, command.stop, f" AS {_ONCE}))"))
    return rewrite(statement, edits)


def _finish_scans(statement: Statement, schema: Schema) -> Statement:
    """Materialize the subqueries that may leave a scan of a changed R*Tree unfinished.

    The R*Tree would refuse the write with SQLITE_LOCKED. A correlated subquery stays as it is,
    because finishing its scan for each row would take quadratic time.
    """
    root = statement.tree
    rtrees = {name for name, index in indexes_of(schema).items() if not index.is_full_text}
    if not (rtrees and isinstance(root, tree.Write)):
        return statement

    changed = rtrees & {change.table for change in all_changes(statement, schema)}
    read_to_end: list[tree.AstNode] = [test.among for test in root.walk(tree.In)]
    read_to_end += (source.relation for source in root.walk(tree.Source))
    read_to_end += (table.subquery for table in root.walk(tree.CTE))
    single_rows = {part.query for part in root.walk(tree.Subquery) if part not in read_to_end}

    edits = []
    for query in root.walk(tree.Query) if changed else ():
        if query not in single_rows and query.limit is None:
            continue

        # A query that compiles on its own is uncorrelated. A recursive one may have no end.
        sql = statement.text_of(query)
        if outer := _outer_tables(query, root):
            sql = f"WITH {', '.join(map(statement.text_of, outer))} SELECT * FROM ({sql})"
        alone = parse_once(sql)
        if used_tables(alone, schema) is None or is_recursive(alone.tree, schema):
            continue

        joins = [core.from_ for core in query.cores if isinstance(core, tree.Select)]
        scanned: list[tree.AstNode] = [
            part for part in (query.with_, *joins, *outer) if part is not None
        ]
        scanned += [view.definition for view in views_in(scanned, schema)]
        if any(changed & relations_in(part) for part in scanned):
            stop = query.stop if query.limit is None else query.limit.start
            edits.append(Edit(query.start, query.start, f"WITH {_ONCE} AS MATERIALIZED ("))
            edits.append(Edit(stop, stop, f") SELECT * FROM {_ONCE} "))
    return rewrite(statement, edits)


def _outer_tables(query: tree.Query, root: tree.AstNode) -> list[tree.CTE]:
    """Return the CTEs around a query that it may use, directly or indirectly."""
    visible: dict[str, tree.CTE] = {}
    for owner in root.walk(tree.AstNode):  # an inner name hides an outer one
        is_around = owner is not query and owner.start <= query.start < owner.stop
        if is_around and isinstance(owner, tree.Query | tree.Write) and owner.with_:
            visible |= {table.name.folded: table for table in owner.with_.tables}

    def named(node: tree.AstNode) -> list[tree.CTE]:
        return [visible[name] for name in sorted(relations_in(node)) if name in visible]

    return reachable(named(query), named)
