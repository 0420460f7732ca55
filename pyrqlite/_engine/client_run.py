"""Run the statements that need a function of the program. The server cannot call it, so the rows come here.

A write cannot: each node would have to call the function, also when it replays its log.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING

from pyrqlite._compat.interrupts import Progress
from pyrqlite._database.schema import current_schema
from pyrqlite._database.session import CallOptions, Outcome
from pyrqlite._engine.execute import execute_with_state
from pyrqlite._engine.session import EngineSession
from pyrqlite._engine.settings import apply_settings
from pyrqlite._forks import fork_barrier
from pyrqlite._plan.clauses import names_in
from pyrqlite._plan.covers import NeedsServer
from pyrqlite._plan.ordinary import with_views
from pyrqlite._plan.overrides import operations_in, used_override
from pyrqlite._plan.packing.read import check_texts
from pyrqlite._plan.plan import plan
from pyrqlite._plan.query_covers import query_covers
from pyrqlite._plan.rewrite import add_value, arranged, rewrite, with_numbers
from pyrqlite._sandbox.functions import Functions
from pyrqlite._sql import tree
from pyrqlite._sql.parameters import bind_stored
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.splice import Edit
from pyrqlite._sql.statement import STATE_FUNCTIONS, Statement, StatementKind, parse_once
from pyrqlite._transaction.fetch import fetch_statement, rows_in_value
from pyrqlite._transport.io import Flow
from pyrqlite.errors import DatabaseError, NotSupportedError, OperationalError
from pyrqlite.types import Value

if TYPE_CHECKING:
    from pyrqlite._sandbox.connection_sandbox import Authorizer, FunctionSandbox

_USE_FUNCTIONS = (StatementKind.READ, StatementKind.WRITE, StatementKind.DEFINITION)
_IN_CLIENT = ("json_each", "json_tree")  # the virtual tables that need no server


class FunctionError(OperationalError, NotSupportedError):
    """A statement needs a function of the program where only the server can run it. Nothing was applied."""


class Sandboxes:
    """Keeps a sandbox for the next statement. A function may run one itself, and then gets another one."""

    def __init__(self) -> None:
        self._idle: list[FunctionSandbox] = []

    @contextmanager
    def take(
        self, session: EngineSession, schema: Schema, functions: Functions
    ) -> Iterator[FunctionSandbox]:
        """Return a block with a sandbox that has this schema and these functions."""
        with fork_barrier():
            from pyrqlite._sandbox.connection_sandbox import FunctionSandbox  # it imports apsw

        try:
            sandbox = self._idle.pop()
        except IndexError:
            sandbox = None
        if sandbox is None or sandbox.schema is not schema or sandbox.functions is not functions:
            sandbox = FunctionSandbox(schema, functions, session.database.capabilities.encoding)
        try:
            yield sandbox
        finally:
            self._idle = [sandbox]


def schema_of(session: EngineSession, *, is_confirmed: bool = False) -> Flow[Schema]:
    """Return the schema that the next statement meets. If it `is_confirmed`, a request has compared it."""
    transaction = session.transaction
    if transaction is not None and transaction.is_open and transaction.log.changes_schema:
        transaction.check_usable()
        return (yield from transaction.own_schema())
    if is_confirmed:
        session.database.schema_cache.doubt()
    schema = yield from current_schema(session)
    if schema is None:
        raise NotSupportedError("this needs the schema, and so the permission query")
    return schema


def used_function(
    session: EngineSession, statement: Statement, functions: Functions
) -> Flow[str | None]:
    """Return the name of a function or collation of the program that a statement may use; None if there is none."""
    if not functions.names or statement.kind not in _USE_FUNCTIONS:
        return None
    if statement.kind is StatementKind.DEFINITION:
        is_stored = isinstance(statement.tree, tree.CreateView | tree.CreateTrigger)
        return (
            None
            if is_stored
            else min(functions.names & operations_in(statement.tree), default=None)
        )
    schema = yield from schema_of(session)
    if not statement.recurs:
        return _first_of(functions.names, statement, schema)
    found: str | None = schema.keep(_first_of, functions.names, statement, schema)
    return found


def _first_of(names: frozenset[str], statement: Statement, schema: Schema) -> str | None:
    """Return one of these operations that a statement uses, also by its views, columns and triggers."""
    if statement.kind is StatementKind.WRITE:
        return used_override(plan(statement, schema), names)
    used = _in_columns(statement, schema).union(*map(operations_in, with_views(statement, schema)))
    return min(names & used, default=None)


def _in_columns(query: Statement, schema: Schema) -> set[str]:
    """Return the collations of a query's tables, and the operations in their generated columns."""
    names = {name for node in with_views(query, schema) for name in names_in(node)}
    nodes = (
        node
        for table in filter(None, map(schema.table, names))
        for node in (*table.definition.walk(tree.Collation), *table.definition.walk(tree.Generated))
    )
    return set[str]().union(*map(operations_in, nodes))


class SandboxRun:
    """One statement that uses what only the client has."""

    def __init__(
        self,
        session: EngineSession,
        functions: Functions,
        sandboxes: Sandboxes,
        options: CallOptions,
        progress: Progress,
    ) -> None:
        self._session, self._functions, self._sandboxes = session, functions, sandboxes
        self._options, self._progress = options.replace(batch_rows=0), progress

    def execute(
        self,
        statement: Statement,
        rows: Sequence[Sequence[Value]],
        cause: str,
        authorizer: Authorizer | None = None,
    ) -> Flow[Outcome]:
        """Return the outcome for these rows of values. Raises FunctionError, which names the `cause`."""
        try:
            if statement.kind is StatementKind.READ:
                bind_stored(rows[0])  # for its errors
                query = with_numbers(statement)
                return (yield from self._query(query, [*rows[0]], statement.locks, authorizer))
            return (yield from self._write(statement, rows))
        except NeedsServer as reason:
            schema = yield from schema_of(self._session)
            with self._sandboxes.take(self._session, schema, self._functions) as sandbox:
                if sandbox.copy.is_complete and statement.kind is StatementKind.READ:
                    sandbox.compile(statement)  # it may just be wrong
            raise FunctionError(
                f"the server cannot call {cause}, which this program has defined in Python, and the client "
                f"cannot run the statement: {reason}. Read the rows with a narrower query, compute in the "
                "program, and bind the results"
            ) from None

    def _query(
        self,
        query: Statement,
        values: list[Value],
        locks: bool = False,
        authorizer: Authorizer | None = None,
    ) -> Flow[Outcome]:
        session = self._session
        schema = yield from schema_of(session, is_confirmed=True)
        if authorizer is None:
            query = self._with_constants(query, values, schema)
            if _first_of(self._functions.names, query, schema) is None:
                return (yield from self._send(query, values, locks))
        query = yield from apply_settings(session, query)
        capabilities = session.database.capabilities
        if name := _first_of(capabilities.overridden - self._functions.names, query, schema):
            raise NeedsServer(f"an extension of the server has replaced {name}")
        names = self._functions.names
        # The server must not compare a column that an authorizer hides, or that only the client can compute.
        is_narrow = authorizer is None and names.isdisjoint(_in_columns(query, schema))
        covers = query_covers(query, values, schema, local_names=names if is_narrow else None)
        found = []
        if covers:
            fetch = fetch_statement(covers, capabilities)
            [texts] = (yield from self._send(fetch, values, locks)).rows
            if session.has_text_factory:
                check_texts([texts])  # the client's SQLite cannot get them
            for layout, text in zip(covers.values(), texts, strict=True):
                found.append((layout, rows_in_value(layout, text)))
        if name := _first_of(STATE_FUNCTIONS - names, query, schema):
            raise NeedsServer(f"it calls {name}()")
        with self._sandboxes.take(session, schema, self._functions) as sandbox:
            return sandbox.query(
                query, arranged(query, values), found, self._progress.must_stop, authorizer
            )

    def _send(self, query: Statement, values: list[Value], locks: bool) -> Flow[Outcome]:
        if locks:
            query = parse_once(f"{query.text} FOR UPDATE")
        return execute_with_state(self._session, query, [arranged(query, values)], self._options)

    def _with_constants(self, query: Statement, values: list[Value], schema: Schema) -> Statement:
        """Compute the calls that have one result for all rows. Then the server can use its indexes."""
        edits: list[Edit] = []
        calls = self._constant_calls(query.tree)
        for call in sorted(calls, key=lambda call: call.start):
            if edits and call.start < edits[-1].stop:
                continue  # it is inside the last one
            single = parse_once(f"SELECT {query.text_of(call)}")
            with self._sandboxes.take(self._session, schema, self._functions) as sandbox:
                try:
                    [[value]] = sandbox.query(
                        single, arranged(single, values), (), self._progress.must_stop, None
                    ).rows
                except DatabaseError:
                    if calls[call]:
                        raise
                    continue  # SQLite may never reach it: ? IS NULL OR name = f(?)
            edits.append(Edit(call.start, call.stop, add_value(values, value)))
        return rewrite(query, edits)

    def _constant_calls(self, root: tree.Node) -> dict[tree.Call, bool]:
        """Return the calls to compute first, and for each whether a virtual table of the server needs that."""
        parts: list[tuple[tree.Node | None, bool]] = [
            *((each.where, False) for each in root.walk(tree.Select)),
            *(
                (each.arguments, each.name.folded not in _IN_CLIENT)
                for each in root.walk(tree.Table)
            ),
            *((each.pattern, True) for each in root.walk(tree.Like) if each.operator == "MATCH"),
        ]
        return {
            call: is_needed
            for part, is_needed in parts
            for call in (part.walk(tree.Call) if part else ())
            if self._is_constant(call, is_needed)
        }

    def _is_constant(self, call: tree.Call, is_needed: bool) -> bool:
        # SQLite passes the collation of an argument on to the result.
        if call.has(tree.Reference) or call.has(tree.Query) or call.has(tree.Collate):
            return False
        found = [self._functions.find(c.function, len(c.arguments)) for c in call.walk(tree.Call)]
        return all(
            each and each.kind == "scalar" and (each.is_deterministic or is_needed)
            for each in found
        )

    def _write(self, write: Statement, rows: Sequence[Sequence[Value]]) -> Flow[Outcome]:
        """Allow a write that finds no rows, as migrations do in a new database."""
        session = self._session
        if write.kind is not StatementKind.WRITE:
            raise NeedsServer("it is a definition")
        yield from apply_settings(session, write)
        schema = yield from schema_of(session, is_confirmed=True)
        with self._sandboxes.take(session, schema, self._functions) as sandbox:
            outcome = sandbox.compile(write)
        session.for_statement()
        for row in rows:
            if (yield from self._query(_first_row(with_numbers(write)), [*row])).rows:
                raise NeedsServer("it changes rows")
        outcome.rowcount = outcome.changes = outcome.total_changes = 0
        session.state.record(outcome)
        return outcome


def _first_row(write: Statement) -> Statement:
    """Return a query that has a row if a write finds one. Raises NeedsServer."""
    match node := write.tree:
        case tree.Insert(query=tree.Query() as query):
            source = f"({write.text_of(query)})"
        case tree.Update() | tree.Delete():
            source = write.text_of(node.target)
            if isinstance(node, tree.Update) and node.from_:
                source += f", {write.text[node.from_.sources[0].start : node.from_.stop]}"
            if node.where:
                source += f" WHERE {write.text_of(node.where)}"
        case _:
            raise NeedsServer("it changes rows")
    common = write.text_of(node.with_) if node.with_ else ""
    return parse_once(f"{common} SELECT 1 FROM {source} LIMIT 1")
