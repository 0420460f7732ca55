"""Decide whether a query could see the rows of a batch that the driver has not written yet."""

from pyrqlite._database.schema_loader import current_schema
from pyrqlite._engine.engine_session import EngineSession
from pyrqlite._plan.binding.used_tables import relations_in, views_in
from pyrqlite._plan.determinism.evaluated_parts import all_changes
from pyrqlite._plan.effects.pragma_effects import RECURSION, with_recursion
from pyrqlite._sql import tree
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import Statement
from pyrqlite._transport.sans_io import Flow


def may_see(session: EngineSession, query: Statement, write: Statement) -> Flow[bool]:
    """Return whether `write`, its triggers or its cascades may change the result of `query`."""
    if not query.is_stateless or not isinstance(write.tree, tree.Write):
        return True

    schema = yield from visible_schema(session)
    if RECURSION in session.state.settings:
        schema = with_recursion(schema)
    if schema is None:
        return True

    written = {change.table for change in all_changes(write, schema)}
    written.add(write.tree.target.name.folded)

    read = relations_in(query.tree)
    for view in views_in([query.tree], schema):
        read |= relations_in(view.definition)
    if read & written:
        return True

    temporary = {} if session.client is None else session.client.temporary
    if any(temporary.get(name) is not None for name in read):
        return True  # a TEMP view
    if not written.isdisjoint(temporary) or not written <= schema.objects.keys():
        return True  # the table is in the client, whose triggers are not in `schema`

    # These can show other tables' rows, as can the shadow tables of a virtual table.
    virtual = {name for name, table in schema.tables.items() if table.kind == "virtual"}
    prefixes = ("sqlite_", "pragma_", "dbstat", *(f"{name}_" for name in virtual & written))
    return any(name in virtual or name.startswith(prefixes) for name in read)


def visible_schema(session: EngineSession) -> Flow[Schema | None]:
    """Return the schema, with the changes of the open transaction."""
    transaction = session.transaction
    if transaction is not None and transaction.takes_statements and transaction.log.changes_schema:
        return (yield from transaction.own_schema())
    return (yield from current_schema(session))
