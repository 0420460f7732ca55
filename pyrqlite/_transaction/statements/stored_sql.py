"""Check DDL that fires triggers or runs CHECKs, and so needs the schema after earlier DDL."""

from pyrqlite._database.prepare import check_unplanned
from pyrqlite._plan.conflicts.schema_fingerprint import names_reached_by_drop
from pyrqlite._plan.plan import Plan, plan
from pyrqlite._transaction.transaction import Transaction
from pyrqlite._transport.sans_io import Flow


def with_stored_sql(transaction: Transaction, planned: Plan) -> Flow[Plan]:
    """Return the plan that knows the statement's triggers, or raise NotSupportedError."""
    statement = planned.statement
    log = transaction.log
    schema = planned.schema
    if schema is not None:
        log.schema.use(names_reached_by_drop(statement, schema), schema)

    definitions = transaction.definitions
    if log.changes_schema and definitions is not None:
        may_need_pad = statement.verb == "DROP" and definitions.affects_index(statement)
        if may_need_pad or definitions.affects(statement):
            schema = yield from transaction.own_schema()

    check_unplanned(transaction.session, statement, schema)
    return plan(statement, schema)
