"""Rewrite a write for the Raft log. The pad is separate, because writes share it."""

from pyrqlite._plan.binding.column_values import names_in
from pyrqlite._plan.binding.used_tables import is_recursive, reach, relations_in, used_tables
from pyrqlite._plan.determinism.evaluated_parts import all_changes, relations_read
from pyrqlite._plan.fatal_codes.indexes import full_text_of, indexes_of
from pyrqlite._plan.fatal_codes.stale_hits import check_hits
from pyrqlite._plan.stable_column_names import rewrite
from pyrqlite._protocol.error_mapping import refuse_with
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.parameters import ParameterSets
from pyrqlite._sql.schema import INTERNAL_PREFIX, Schema, reachable
from pyrqlite._sql.statement import Statement, parse_once
from pyrqlite._sql.text_edits import Edit
from pyrqlite.errors import NotSupportedError

_ONCE = f"{INTERNAL_PREFIX}once"
_REFUSAL = "every node would run the integrity check of {}: run it separately"
_FAIL = refuse_with(_REFUSAL.format("a full-text table"))
_COMMAND = f"iif(lower({_ONCE}) = 'integrity-check', {_FAIL}, {_ONCE})"


def without_fatal_codes(statement: Statement, schema: Schema | None) -> Statement:
    """Return the form of a statement to put in the Raft log, or raise NotSupportedError."""
    if schema is None or not indexes_of(schema) or _ONCE in names_in(statement.tree):
        return statement

    statement = _check_commands(statement, schema)
    statement = _finish_scans(statement, schema)
    return check_hits(statement, schema)


def is_integrity_check(command: tree.AstNode, parameter_sets: ParameterSets = ()) -> bool:
    """Return whether a full-text table's command is known to be 'integrity-check'."""
    values: list[object] = []
    match command:
        case tree.Literal(value) | tree.Reference(name=tree.Name(value, quote='"')):
            values = [value]
        case tree.Parameter(number):
            values = [parameters[number - 1] for parameters in parameter_sets if parameters]
    return any(isinstance(value, str) and fold(value) == "integrity-check" for value in values)


def _check_commands(statement: Statement, schema: Schema) -> Statement:
    """Refuse 'integrity-check' in a script, file or trigger. Make a command fail if it computes it.

    `_engine/pragmas/integrity_checks.py` has run a single statement's literal or parameter on a copy.
    """
    full_text = full_text_of(schema)
    for trigger in reach(statement, schema).triggers:
        for insert in trigger.definition.walk(tree.Insert):
            name = insert.target.name.folded
            if name in full_text and any(map(is_integrity_check, insert.commands)):
                raise NotSupportedError(f"{_REFUSAL.format(name)}, not in trigger {trigger.name}")

    edits = []
    for command in statement.commands if statement.subject in full_text else ():
        if is_integrity_check(command):
            raise NotSupportedError(_REFUSAL.format(statement.subject))
        if not isinstance(command, tree.Literal | tree.Parameter | tree.Star):
            edits.append(Edit(command.start, command.start, f"(SELECT {_COMMAND} FROM (SELECT "))
            edits.append(Edit(command.stop, command.stop, f" AS {_ONCE}))"))
    return rewrite(statement, edits)


def _finish_scans(statement: Statement, schema: Schema) -> Statement:
    """Materialize the subqueries that may leave a scan of a changed R*Tree unfinished.

    The R*Tree would refuse the write with SQLITE_LOCKED. A correlated subquery stays as it is,
    because finishing its scan for each row would take quadratic time.
    """
    root = statement.tree
    rtrees = indexes_of(schema).keys() - full_text_of(schema)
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
        scanned = filter(None, (query.with_, *joins, *outer))
        if any(changed.intersection(relations_read(part, schema)) for part in scanned):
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
