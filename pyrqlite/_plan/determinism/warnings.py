"""Warns of writes that the driver cannot make the same on every node."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import chain

from pyrqlite._plan.determinism.defaults import omitted_defaults, replaces_null
from pyrqlite._sql.ddl import Tokens, read_table
from pyrqlite._sql.dml import Insert, assignments, parse_insert, target
from pyrqlite._sql.functions import Source, find_calls, sources_of
from pyrqlite._sql.identifiers import fold, is_name
from pyrqlite._sql.schema import Schema, Table, Trigger, View, reachable
from pyrqlite._sql.select import is_distinct_from
from pyrqlite._sql.statement import Statement, StatementKind
from pyrqlite._sql.tokens import Token


@dataclass(frozen=True)
class Cause:
    """A reason for a warning, and the key under which the driver warns only once."""

    key: tuple[str, ...]
    message: str


_VARIES = Source.CLOCK | Source.RANDOM | Source.ZONE
_INSTEAD = "make the value in the program and bind it"


def write_causes(statement: Statement, schema: Schema) -> tuple[Cause, ...]:
    """Return the causes for a DeterminismWarning in a write or definition that is not yet completed.

    The caller warns once for each key.
    """
    if statement.kind is StatementKind.WRITE:
        causes = _Finder(statement, schema).causes()
    elif statement.kind is StatementKind.DEFINITION:
        causes = _definition_causes(statement)
    else:
        return ()
    return tuple({cause.key: cause for cause in causes}.values())


def _definition_causes(statement: Statement) -> Iterator[Cause]:
    """Yield what a CREATE adds to the schema that will differ between nodes."""
    words = [token.keyword for token in statement.tokens[:3]]
    if words[:1] != ["CREATE"]:
        return
    name = next((t.name for t in statement.tokens[1:] if t.keyword not in _HEAD), "")
    if "TABLE" in words and _varies(read_table(statement.text).checks):
        yield _schema_cause("check", name)
    for kind in {"TRIGGER", "VIEW"} & {*words}:
        if sources_of(statement.text) & _VARIES:
            yield _schema_cause(kind.lower(), name)


_HEAD = frozenset({"UNIQUE", "TABLE", "TRIGGER", "VIEW", "IF", "NOT", "EXISTS"})


def _varies(checks: Sequence[Tokens]) -> bool:
    """Return whether a CHECK reads more than the row."""
    return any(next(find_calls(check), None) is not None for check in checks)


_MESSAGES = {
    "trigger": f"trigger {{}} reads a clock, a random source or a time zone, and so writes other values on every "
    f"node, and others again when a node restarts: {_INSTEAD}",
    "view": "view {} reads a clock, a random source or a time zone: what is written from it differs between nodes; "
    "bind the value instead",
    "check": "a CHECK of {} reads a clock, a random source or a time zone, and so one node may refuse what another "
    "accepts: check the value in the program",
}


def _schema_cause(kind: str, name: str) -> Cause:
    return Cause((kind, fold(name)), _MESSAGES[kind].format(name))


class _Finder:
    """Finds the causes in one write."""

    def __init__(self, statement: Statement, schema: Schema) -> None:
        self.statement = statement
        self.tokens = statement.tokens
        self.schema = schema
        self.insert = parse_insert(statement)
        self.name = target(statement).table
        self.table = schema.table(self.name)

    def causes(self) -> Iterator[Cause]:
        """Yield all causes, some perhaps twice."""
        yield from self._of_schema()
        yield from self._of_order()
        if self.insert is not None and self.table is not None:
            yield from self._of_defaults(self.insert, self.table)
        if self.statement.verb == "UPDATE" and self.table is not None:
            yield from self._of_steps(self.table)
        yield from self._of_rowids()

    def _of_schema(self) -> Iterator[Cause]:
        """Yield triggers, CHECKs and views that read a clock."""
        for trigger in self._triggers():
            if trigger.sources & _VARIES or self._leaves_out_default(trigger):
                yield _schema_cause("trigger", trigger.name)
        if (
            self.table is not None
            and self.statement.verb != "DELETE"
            and _varies(self.table.text.checks)
        ):
            yield _schema_cause("check", self.table.name)
        for view in reachable(self._views(self.tokens), lambda view: self._views(view.tokens)):
            if view.sources & _VARIES:
                yield _schema_cause("view", view.name)

    def _triggers(self) -> list[Trigger]:
        """Return the triggers that the write fires, and those that they fire in turn."""
        events = {"INSERT"} if self.insert is not None else {self.statement.verb}
        if self.insert is not None and self.insert.updates:
            events.add("UPDATE")
        if self.insert is not None and self.insert.resolution == "REPLACE":
            events.add("DELETE")
        on = self.schema.triggers_on
        fired = (trigger for trigger in on(self.name) if trigger.text.event in events)
        return reachable(fired, lambda trigger: chain.from_iterable(map(on, trigger.text.writes)))

    def _leaves_out_default(self, trigger: Trigger) -> bool:
        """Return whether a trigger inserts rows without a column whose DEFAULT reads a clock."""
        tokens = trigger.text.tokens
        if not {token.keyword for token in tokens} & {"INSERT", "REPLACE"}:
            return False
        names = {fold(token.name) for token in tokens}
        return any(
            column.default_source and fold(column.name) not in names
            for table in filter(None, map(self.schema.table, trigger.text.writes))
            for column in table.insertable
        )

    def _views(self, tokens: Tokens) -> Iterator[View]:
        """Yield the views that these tokens name."""
        return filter(None, (self.schema.view(token.name) for token in tokens))

    def _of_defaults(self, insert: Insert, table: Table) -> Iterator[Cause]:
        """Yield DEFAULTs in a time zone, and those that REPLACE puts in place of a NULL from a query."""
        for column in omitted_defaults(insert, table):
            if column.default_source & Source.ZONE:
                yield Cause(
                    ("zone", fold(table.name), fold(column.name)),
                    f"the DEFAULT of {table.name}.{column.name} depends on the time zone of each node: "
                    f"{_INSTEAD}",
                )
        for column in table.columns:
            if insert.cores and replaces_null(table, column, insert.resolution):
                yield Cause(
                    ("default", fold(table.name), fold(column.name)),
                    f"a NULL for {table.name}.{column.name} would be replaced by its DEFAULT, which differs on "
                    "every node: give the column a value",
                )

    def _of_order(self) -> Iterator[Cause]:
        """Yield effects that depend on the order in which a node finds the rows."""
        if self.insert is not None and self._takes_any_order(self.insert):
            yield Cause(
                ("order", self.name),
                f"INSERT ... SELECT into {self.name} has no ORDER BY: each node takes the rows in an order of "
                "its own, which decides their keys or which of them conflict; ORDER BY a unique key, or give "
                "the keys",
            )
        if self.statement.verb == "UPDATE" and any(
            token.keyword == "FROM" and not is_distinct_from(self.tokens, index)
            for index, token in self.statement.top_level()
        ):
            yield Cause(
                ("from", self.name),
                f"UPDATE {self.name} ... FROM takes one of several matching rows, on each node perhaps another: "
                "make sure that no more than one matches",
            )
        if _has_limit_without_order(self.tokens):
            yield Cause(
                ("limit", self.name),
                f"a LIMIT without ORDER BY in a write to {self.name} takes the rows that each node finds first: "
                "ORDER BY a unique key",
            )

    def _takes_any_order(self, insert: Insert) -> bool:
        """Return whether the order of a query's rows has an effect, and is not given."""
        if not insert.cores or insert.at_most_one_row:
            return False
        key = self.table.rowid_column if self.table is not None else None
        makes_keys = (
            key is not None and insert.columns is not None and fold(key.name) not in insert.columns
        )
        resolves = insert.upsert or insert.resolution in ("IGNORE", "REPLACE")
        order = self.statement.find("ORDER", start=insert.source)
        return (makes_keys or resolves) and (order is None or order >= insert.source_end)

    def _of_steps(self, table: Table) -> Iterator[Cause]:
        """Yield an UPDATE such as `SET place = place + 1`: in another order, the next row is in the way."""
        unique = {fold(name) for index in table.unique_indexes for name in index.columns if name}
        unique |= {fold(column.name) for column in table.primary_key}
        moved = False
        for columns, start, stop in assignments(self.statement):
            value = self.tokens[start:stop]
            named = unique & set(columns) & {fold(token.name) for token in value}
            moved = moved or bool(named and {"+", "-"} & {token.text for token in value})
        if moved and not table.is_found_by_key(self.statement):
            yield Cause(
                ("steps", self.name),
                f"UPDATE {self.name} moves rows along a unique index one by one: on a node that takes them in "
                "another order the whole transaction may fail, and be missing there; update row by row, or move "
                "the values out of the way first",
            )

    def _of_rowids(self) -> Iterator[Cause]:
        """Yield rowids that each node can number in its own way."""
        names = {fold(t.name) for t in self.tokens[: self.statement.returning] if is_name(t)}
        tables = [table for table in map(self.schema.table, sorted(names)) if table is not None]
        for name in names:
            owners = [table for table in tables if table.is_rowid(name)]
            if (
                owners
                and all(table.rowid_column is None for table in owners)
                and all(table.column(name) is None for table in tables)
            ):
                called = owners[0].name
                yield Cause(
                    ("rowid", fold(called)),
                    f"a write to {self.name} uses the {name} of {called}, which is not an INTEGER PRIMARY KEY: "
                    "each node can number these rows anew (VACUUM), and may then write others, or fail; give "
                    "the table a key",
                )


def _has_limit_without_order(tokens: Sequence[Token]) -> bool:
    """Return whether a LIMIT chooses among rows without an order. In EXISTS no order matters."""
    ordered = [False]
    for index, token in enumerate(tokens):
        if token.text == "(":
            ordered.append(tokens[index - 1].keyword == "EXISTS")
        elif token.text == ")":
            ordered = ordered[:-1] or [False]
        elif token.keyword == "ORDER":
            ordered[-1] = True
        elif token.keyword == "LIMIT" and not ordered[-1]:
            return True
    return False
