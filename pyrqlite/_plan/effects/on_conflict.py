"""Determine what SQLite would roll back after a constraint violation or a trigger's RAISE.

    resolution   SQLite undoes
    ABORT        the statement
    FAIL         nothing; the statement's earlier changes are kept
    ROLLBACK     the transaction

The server sends only the error message, and always rolls back the whole request. The driver
therefore searches the schema for constraints and RAISE calls that can produce that message.
Otherwise every error would act as ABORT, and a transaction that SQLite would roll back could still
commit.

See https://www.sqlite.org/lang_conflict.html.
"""

import re
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from pyrqlite._plan.binding.cascades import (
    TableChange,
    changes_of,
    consequences,
    fired_by,
    own_changes,
)
from pyrqlite._plan.binding.where_terms import is_found_by_key
from pyrqlite._protocol.error_mapping import is_built_in_message
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import Schema, Table, written_table
from pyrqlite._sql.statement import Statement


class Violation(NamedTuple):
    """The cause of a failed write, inferred from its error message."""

    is_raised: bool  # whether it comes from RAISE in a trigger
    resolutions: frozenset[str]  # several if different causes produce the same message


def violation_of(text: str, statement: Statement, schema: Schema) -> Violation:
    """Infer the possible conflict resolutions (ABORT, FAIL, ROLLBACK) from the error `text`.

    FAIL is reported as ABORT if the statement cannot have changed anything before the error.
    """
    changes = consequences(schema, own_changes(statement, schema))
    triggers = fired_by(schema, *changes)
    raised = raised_resolutions(text, (trigger.definition for trigger in triggers))

    actions = set(raised)
    if not raised:
        for change in changes:
            if change.event == "DELETE" or change.table not in schema.tables:
                continue
            for declared in _declared_resolutions(text, schema.tables[change.table]):
                actions.add(change.resolution or declared or "ABORT")

    if "FAIL" in actions and _fails_before_any_change(text, statement, schema, changes):
        actions.remove("FAIL")
        actions.add("ABORT")

    # If IGNORE or REPLACE cannot resolve a conflict, SQLite aborts.
    resolutions = {action if action in ("FAIL", "ROLLBACK") else "ABORT" for action in actions}
    return Violation(bool(raised), frozenset(resolutions or {"ABORT"}))


# Triggers


def trigger_definitions(schema: Schema | None) -> list[tree.AstNode]:
    """Return the syntax trees of all triggers."""
    if schema is None:
        return []
    return [trigger.definition for triggers in schema.triggers.values() for trigger in triggers]


def raised_resolutions(text: str, definitions: Iterable[tree.AstNode]) -> set[str]:
    """Return the resolutions of the RAISE calls that can produce the message `text`."""
    # Assume that a computed message is never one of SQLite's own. `(?!)` matches nothing.
    computed = "(?!)" if is_built_in_message(text) else ".*"

    resolutions = set()
    for definition in definitions:
        for call in definition.walk(tree.Raise):
            if call.message is None:
                continue
            pattern = _without_backtracking(_pattern(call.message, computed))
            if re.fullmatch(pattern, text, re.S):
                resolutions.add(call.resolution)
    return resolutions


def _pattern(message: tree.Expression, computed: str) -> str:
    """Return a regex for the strings that a RAISE message expression can produce.

    `computed` is the regex to use if the expression's value is unknown.
    """
    match tree.unwrap(message):
        case tree.Literal(value=str(text)) | tree.Reference(table=None, name=tree.Name(text=text)):
            return re.escape(text)
        case tree.Binary(left, "||", right):
            left_pattern = _pattern(left, computed)
            if isinstance(left, tree.Literal | tree.Binary):
                return left_pattern + _pattern(right, ".*")
            return left_pattern + _pattern(right, computed)
    return computed


def _without_backtracking(pattern: str) -> str:
    """Rewrite a result of `_pattern` to match in linear time, however many values it has.

    The first occurrence of each inner string is as good as any later occurrence.

    >>> _without_backtracking("a.*b.*c")
    'a(?>.*?b).*c'
    """
    first, *others = pattern.split(".*")
    if not others:
        return pattern

    inner = "".join(f"(?>.*?{part})" for part in others[:-1])
    return f"{first}{inner}.*{others[-1]}"


# FAIL


def _fails_before_any_change(
    text: str, statement: Statement, schema: Schema, changes: Iterable[TableChange]
) -> bool:
    """Return whether this is a single-row write that failed before changing anything."""
    node = statement.tree
    table = written_table(statement, schema)
    if table is None or not isinstance(node, tree.Write):
        return False

    direct = set(changes_of(node))
    for change in changes:
        for trigger in fired_by(schema, change):
            if change in direct and not trigger.fires_after:
                if trigger.writes:
                    return False
            elif raised_resolutions(text, [trigger.definition]):
                return False

        if change not in direct:
            other = schema.tables.get(change.table)
            if other is not None and _declared_resolutions(text, other):
                return False

    if isinstance(node, tree.Insert):
        return node.query is None and len(node.rows) <= 1
    return is_found_by_key(node, schema, needs_constants=True)


# Constraints


def names_primary_key(text: str, schema: Schema) -> bool:
    """Return whether a "UNIQUE constraint failed" message refers to a primary key.

    SQLite uses this message for both PRIMARY KEY and UNIQUE constraints, but their error codes
    differ.
    """
    kind, _, subject = fold(text).partition(" constraint failed: ")
    name = subject.partition(".")[0]
    table = schema.tables.get(name)
    if kind != "unique" or table is None:
        return False

    key = {f"{name}.{fold(column.name)}" for column in table.columns if column.primary_key}
    return key == set(subject.split(", "))


def _declared_resolutions(text: str, table: Table) -> list[str]:
    """Return the ON CONFLICT resolution of each constraint that can produce the error `text`.

    A constraint without ON CONFLICT yields "". Foreign key and type errors are excluded, because
    they always abort.
    """
    kind, _, subject = text.partition(" constraint failed: ")
    if kind == "CHECK":
        return [""] if table.checks else []
    if table.kind == "virtual" and (kind == "rtree" or text == "constraint failed"):
        return [""]
    if any(subject == f"index '{index.name}'" for index in table.indexes):
        return [""]
    if not subject.startswith(f"{table.name}."):
        return []

    resolutions = []
    for declared_kind, columns, declared in _constraints(table):
        if not declared or declared_kind != kind:
            continue
        names = ", ".join(f"{fold(table.name)}.{column}" for column in columns)
        if fold(subject) == names:
            resolutions.append(declared)
    return resolutions or [""]


def key_replaces(table: Table, columns: list[str]) -> bool:
    """Return whether the key on these folded columns has ON CONFLICT REPLACE."""
    return ("UNIQUE", columns, "REPLACE") in _constraints(table)


def _constraints(table: Table) -> Iterator[tuple[str, list[str], str]]:
    """Yield (kind, folded columns, resolution) for each constraint that supports ON CONFLICT."""
    on_column: dict[tree.AstNode, list[str]] = {}
    for column in table.definition.walk(tree.ColumnDefinition):
        for constraint in column.constraints:
            on_column[constraint] = [column.name.folded]

    for constraint in table.definition.walk(tree.Constraint):
        if isinstance(constraint, tree.NotNull):
            yield "NOT NULL", on_column[constraint], constraint.resolution
        elif isinstance(constraint, tree.PrimaryKey | tree.Unique):
            names = on_column.get(constraint) or list(_listed_columns(constraint))
            yield "UNIQUE", names, constraint.resolution


def _listed_columns(key: tree.PrimaryKey | tree.Unique) -> Iterator[str]:
    for node in key.walk(tree.Expression):
        match node:
            case tree.Reference(name=tree.Name(text=name)) | tree.Literal(value=str(name)):
                yield fold(name)
