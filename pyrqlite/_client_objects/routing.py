"""Decide who runs a statement: the server, or the connection's private SQLite (its sandbox).

The client is needed for a TEMP object, an attached file, an authorizer, or a function that the server lacks. A
function may also hide in a view, a trigger or a generated column, so the text of the statement does not suffice.
All else goes to the server, which needs no copy of the rows.
"""

from __future__ import annotations

from collections.abc import Iterable

from pyrqlite._client_objects.client_state import ClientState, state_of
from pyrqlite._client_objects.name_resolution import Placement
from pyrqlite._database.schema_loader import current_schema
from pyrqlite._database.state.session import CallOptions
from pyrqlite._engine.engine_session import EngineSession
from pyrqlite._plan.binding.column_values import names_in
from pyrqlite._plan.binding.used_tables import views_in
from pyrqlite._plan.plan import plan
from pyrqlite._plan.replaced_builtins import operations_in, used_override
from pyrqlite._protocol.error_mapping import MATH_FUNCTIONS
from pyrqlite._sql import tree
from pyrqlite._sql.pragma import PragmaKind, pragma_kind
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import Statement, StatementKind
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import NotSupportedError

_WITH_FUNCTIONS = (StatementKind.READ, StatementKind.WRITE, StatementKind.DDL)
_NEVER = (StatementKind.CONTROL, StatementKind.EMPTY, StatementKind.UNKNOWN)
_OF_CONNECTION = (PragmaKind.CONNECTION, PragmaKind.TRANSACTION)


def schema_of(session: EngineSession, *, is_confirmed: bool = False) -> Flow[Schema]:
    """Return the schema that the next statement meets. If it `is_confirmed`, a request has compared it."""
    if is_confirmed and not has_own_ddl(session):
        session.database.schema_cache.mark_possibly_stale()
    schema = yield from schema_if_allowed(session)
    if schema is None:
        raise NotSupportedError("this needs the schema, and so the permission query")
    return schema


def has_own_ddl(session: EngineSession) -> bool:
    """Return whether the open transaction has changed the schema."""
    transaction = session.transaction
    return transaction is not None and transaction.is_open and transaction.log.changes_schema


def schema_if_allowed(session: EngineSession) -> Flow[Schema | None]:
    """Return the schema that the next statement meets; None if the user may not read it."""
    if session.transaction is not None and has_own_ddl(session):
        session.transaction.check_usable()
        return (yield from session.transaction.own_schema())
    return (yield from current_schema(session))


def place(session: EngineSession, client: ClientState, statement: Statement) -> Flow[Placement]:
    """Return where the tables of a statement are. Only a name that may be in an attached file needs the schema."""
    objects = client.sandbox or client.open(session)
    placement = Placement(statement, objects, None)
    if objects.files and placement.shared:
        return Placement(statement, objects, (yield from schema_of(session)))
    return placement


def client_cause(
    session: EngineSession, statement: Statement, options: CallOptions
) -> Flow[str | None]:
    """Return why the server cannot run a statement, as a part of a sentence; None if it can."""
    client, kind = state_of(session), statement.kind
    if kind is StatementKind.ATTACHMENT:
        return "open a local file" if session.compatibility.allows_attach else None
    if kind in _NEVER or (
        kind is StatementKind.PRAGMA and pragma_kind(statement) in _OF_CONNECTION
    ):
        return None
    if client.has_tables or statement.is_temporary:
        placement = yield from place(session, client, statement)
        _refuse_broken_link(session, statement, placement)
        name = placement.cause
        if name or statement.is_temporary:
            return f"see {name or 'TEMP'}, which only this connection has"
    if client.authorizer is not None:
        return "call the authorizer"
    if not client.names or kind not in _WITH_FUNCTIONS:
        return None
    if name := (yield from _used_function(session, client.names, statement, options)):
        is_defined = name in client.functions.names
        return f"call {name}, which {'this program has defined in Python' if is_defined else 'only the client has'}"
    return None


def _refuse_broken_link(session: EngineSession, statement: Statement, placement: Placement) -> None:
    """Raise NotSupportedError for DDL after which a TEMP object would not find its table in the cluster."""
    match statement.tree:
        case tree.AlterTable(action="RENAME TO") if "legacy_alter_table" in session.state.settings:
            return  # SQLite does not update views either
        case tree.AlterTable(table, "RENAME TO" | "RENAME COLUMN" | "DROP COLUMN", column) if (
            placement.target is None
        ):
            changed = {table.folded, (column or table).folded}
            for view in filter(None, placement.objects.temporary.values()):
                if changed <= names_in(view.definition):
                    raise NotSupportedError(
                        f"the server cannot update the TEMP view {view.name}, which uses {table.name.text}: "
                        "drop the view before ALTER TABLE, and create it again afterwards"
                    )
        case tree.CreateVirtualTable(module=module, names=[tree.Name(folded="main"), _, *_]):
            if placement.target is not None and module.folded in ("fts5vocab", "fts4aux"):
                raise NotSupportedError(
                    f"a TEMP {module.folded} table cannot read a full-text index in the cluster: create it in "
                    "the main database, without the first argument"
                )


def _used_function(
    session: EngineSession, names: frozenset[str], statement: Statement, options: CallOptions
) -> Flow[str | None]:
    if statement.kind is StatementKind.DDL:
        is_stored = isinstance(statement.tree, tree.CreateView | tree.CreateTrigger)
        return None if is_stored else min(names & operations_in(statement.tree), default=None)
    if statement.kind is StatementKind.READ and not (
        options.read_kind.needs_leader and statement.tree.has(tree.TableRef)
    ):
        schema = session.database.schema_cache.schema  # such a query must not wait for a leader
    else:
        schema = yield from schema_if_allowed(session)
    if schema is None or not statement.recurs:
        return first_used(names, statement, schema)
    found: str | None = schema.keep(first_used, names, statement, schema)
    return found


def first_used(names: frozenset[str], statement: Statement, schema: Schema | None) -> str | None:
    """Return one of these operations that a statement uses, also by its views, columns and triggers."""
    if statement.kind is StatementKind.WRITE and schema is not None:
        return used_override(plan(statement, schema), names)
    return min(names & operations_of([statement.tree], schema), default=None)


def operations_of(queries: Iterable[tree.AstNode], schema: Schema | None) -> set[str]:
    """Return the functions and collations in queries, and in the views and columns that they read."""
    nodes = _with_views(queries, schema)
    return operations_of_columns(nodes, schema).union(*map(operations_in, nodes))


def operations_of_columns(queries: Iterable[tree.AstNode], schema: Schema | None) -> set[str]:
    """Return the collations of the tables of queries, and the operations in their generated columns."""
    if schema is None:
        return set()
    names = {name for node in _with_views(queries, schema) for name in names_in(node)}
    nodes = (
        node
        for table in filter(None, map(schema.table, names))
        for node in (*table.definition.walk(tree.Collation), *table.definition.walk(tree.Generated))
    )
    return set[str]().union(*map(operations_in, nodes))


def _with_views(queries: Iterable[tree.AstNode], schema: Schema | None) -> list[tree.AstNode]:
    nodes = [*queries]
    return (
        nodes
        if schema is None
        else [*nodes, *(view.definition for view in views_in(nodes, schema))]
    )


def may_need_client(
    session: EngineSession, statement: Statement, options: CallOptions
) -> Flow[bool]:
    """Return whether a statement has to run by itself, and not in a script or as the pages of a stream."""
    client = state_of(session)
    # A view or a trigger that it makes may bring a function to a later statement.
    names = client.names | MATH_FUNCTIONS if session.compatibility.emulates_math else client.names
    if names and not names.isdisjoint(operations_in(statement.tree)):
        return True
    return (yield from client_cause(session, statement, options)) is not None
