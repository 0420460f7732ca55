"""Prepare a statement for sending, so that it means the same on every node and at every replay."""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime

from pyrqlite._engine.schema import current_schema, learn_columns
from pyrqlite._engine.session import CallOptions, Session
from pyrqlite._plan.determinism.calls import Calls, calls_in
from pyrqlite._plan.determinism.defaults import complete
from pyrqlite._plan.determinism.freeze import ConnectionValues, Context, freeze, freeze_rows
from pyrqlite._plan.determinism.stored_times import replace_stored_now
from pyrqlite._plan.determinism.warnings import Cause, write_causes
from pyrqlite._plan.returning import view_returned
from pyrqlite._sql.parameters import Parameters, checked
from pyrqlite._sql.schema import Schema, cached_by_schema
from pyrqlite._sql.statement import Statement, StatementKind, parse_once
from pyrqlite._transport.io import Flow
from pyrqlite.errors import DeterminismWarning, warn
from pyrqlite.types import Value, adapt


@dataclass(slots=True)
class Prepared:
    """A statement as it is sent, with its values, and the schema that it was prepared for.

    `completed` and `given` are the statement and its values before clocks were frozen. The text is the same every
    time, so that its analysis can be cached.
    """

    original: Statement
    statement: Statement
    values: Sequence[Value]
    schema: Schema | None
    completed: Statement
    given: Sequence[Value]


def prepare(
    session: Session,
    statement: Statement,
    parameters: Parameters | None,
    options: CallOptions,
    schema: Schema | None = None,
    *,
    constant: bool = False,
) -> Flow[Prepared]:
    """Bind the values, complete an INSERT by `schema`, and replace clocks and random numbers by constants.

    With `constant` the clocks of queries are replaced too.
    """
    values = statement.placeholders.arrange(parameters)
    if statement.kind is StatementKind.WRITE:
        if schema is None:
            schema = yield from current_schema(session)
        if schema is not None and statement.returning is not None:
            view = view_returned(statement, schema)
            if view is not None:
                yield from learn_columns(session, schema, view)
    frozen = completed = statement
    given: Sequence[Value] | None = None
    if options.freeze:
        completed, calls = _complete(session, statement, schema)
        # A query may read the clock of its node. Only functions that depend on the connection have to be replaced.
        is_read = statement.kind is StatementKind.READ and not constant
        if completed is not statement or calls.uses_state or (calls.all and not is_read):
            given = [checked(value, adapt) for value in values]
            made = freeze(completed, given, context(session, schema), statement)
            frozen, values = parse_once(made.text), made.values
    bound = frozen.bind(values)
    if given is None and bound.statement is not frozen:
        given = [checked(value, adapt) for value in values]
    given = bound.values if given is None else given
    return Prepared(statement, bound.statement, bound.values, schema, completed, given)


def _complete(
    session: Session, statement: Statement, schema: Schema | None
) -> tuple[Statement, Calls]:
    """Return the completed statement, and its calls of functions that are not constant.

    Warns of what would differ between nodes even so, once for each cause and database.
    """
    if schema is None:
        return statement, calls_in(statement)
    causes, completed, calls = _analyse(statement, schema)
    warned = session.database.warned
    for cause in causes:
        if cause.key not in warned:
            warned.add(cause.key)
            warn(cause.message, DeterminismWarning)
    return completed, calls


@cached_by_schema
def _analyse(statement: Statement, schema: Schema) -> tuple[Sequence[Cause], Statement, Calls]:
    completed = replace_stored_now(complete(statement, schema), schema)
    return write_causes(statement, schema), completed, calls_in(completed)


@dataclass(frozen=True)
class PreparedRows:
    """A statement as it is sent, and its rows of values, neither adapted nor bound yet."""

    statement: Statement
    rows: Sequence[Parameters]
    schema: Schema | None


def prepare_rows(
    session: Session,
    statement: Statement,
    rows: Sequence[Parameters],
    options: CallOptions,
    schema: Schema | None,
) -> PreparedRows:
    """Complete an INSERT of many rows by `schema`, and replace clocks and random numbers by constants."""
    if not options.freeze:
        return PreparedRows(statement, rows, schema)
    completed, calls = _complete(session, statement, schema)
    if completed is statement and not calls.all:
        return PreparedRows(statement, rows, schema)
    basic = (
        [checked(value, adapt) for value in statement.placeholders.arrange(row)] for row in rows
    )
    made = freeze_rows(completed, basic, context(session, schema), statement)
    return PreparedRows(parse_once(made.text), made.rows, schema)


def context(session: Session, schema: Schema | None) -> Context:
    """Return the sources of frozen values: the client's clock, random bytes, the connection's last counts."""
    state = session.state
    clock = session.options.clock or time.time
    return Context(
        datetime.fromtimestamp(clock(), UTC),
        os.urandom,
        ConnectionValues(state.last_insert_rowid, state.changes, state.total_changes),
        schema,
    )
