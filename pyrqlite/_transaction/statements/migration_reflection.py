"""Answer a migration's schema queries without repeating its DDL.

A dry run would build the migration's indexes and rewrite its tables again, on every node. The
transaction already knows its own schema, usually from the sandbox, so the query runs on a copy of
the definitions that it asks about. The copy omits the driver's triggers.

rule                                                without it

The commit asserts the definitions that a query     A migration could act on a table that another
has asked about.                                    client has since altered.

A query about all tables needs an ORDER BY.         Its rows would not be in the server's order.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any

from pyrqlite._database.prepare import Prepared
from pyrqlite._database.state.cursor_result import CursorResult
from pyrqlite._plan.binding.column_values import operand_of
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import INTERNAL_PREFIX, Schema, SchemaObject
from pyrqlite._transaction.reflection_cache import OBJECTS, copy_of, run_on_copy
from pyrqlite._transaction.transaction import Transaction
from pyrqlite._transport.sans_io import Flow

if TYPE_CHECKING:
    from pyrqlite._sandbox.sandbox import Sandbox


def reflect_own_schema(transaction: Transaction, prepared: Prepared) -> Flow[CursorResult | None]:
    """Run a statement approved by `can_reflect`, or return None if it needs the server."""
    subject = _subject(prepared)
    query = prepared.frozen.tree
    if subject is None and not (isinstance(query, tree.Query) and query.order):
        return None

    schema = yield from transaction.own_schema()
    tables = _all_tables(schema) if subject is None else _tables_of(subject, schema)
    sandbox = _copy(transaction, tables, schema)
    cursor_result = None if sandbox is None else run_on_copy(sandbox, prepared)
    if cursor_result is None:
        return None

    used = transaction.log.schema
    if subject is None:
        used.use_all()
    else:
        names = {name for name in tables if not name.startswith(("sqlite_", INTERNAL_PREFIX))}
        used.use(names, used.base)
    used.check()
    return cursor_result


def describe_tables(
    transaction: Transaction, query: str, names: Sequence[str]
) -> Flow[list[Any] | None]:
    """Run a query about these tables' definitions. Its parameter is a JSON array of `names`.

    Return None unless all of them are ordinary tables, and no other client has changed them.
    """
    import apsw

    transaction.check_usable()
    schema = yield from transaction.own_schema()
    tables = list(dict.fromkeys(map(fold, names)))
    for name in tables:
        if name not in schema.tables or schema.tables[name].kind != "table":
            return None
        if name.startswith(("sqlite_", INTERNAL_PREFIX)):
            return None

    used = transaction.log.schema
    used.use(set(tables), used.base)
    sandbox = _copy(transaction, tables, schema)
    if sandbox is None or used.has_changed:
        return None

    try:
        _, rows = sandbox.run(query, [json.dumps(names)])
    except apsw.Error:
        return None
    return rows


def _copy(transaction: Transaction, tables: list[str], schema: Schema) -> Sandbox | None:
    """Return a database with only these tables, or None if the client cannot create them."""
    rows = [
        (entry.kind, entry.name, entry.table, entry.sql) for entry in _objects_of(tables, schema)
    ]
    sandbox = copy_of(rows, transaction.session.database.capabilities.encoding)
    _, created = sandbox.run(OBJECTS)
    return sandbox if set(created).issuperset(rows) else None


def _subject(prepared: Prepared) -> str | None:
    """Return the folded name of the only object or table that a query asks about, or None."""
    node = prepared.frozen.tree
    if isinstance(node, tree.Pragma):
        return fold(node.argument or "")
    if not isinstance(node, tree.Query) or node.select is None:
        return None

    sources = [table for table in node.walk(tree.TableRef) if "temp" not in table.name.folded]
    if len(sources) != 1:
        return None

    for term in tree.conjuncts(node.select.where):
        match term:
            case tree.Binary(tree.Reference(name=column), "=", right):
                if isinstance(right, tree.Collate) and right.collation.folded == "nocase":
                    right = right.operand
                operand = operand_of(right)
                if operand is not None and column.folded in ("name", "tbl_name"):
                    return fold(str(operand.value(prepared.rows[0])))
    return None


def _tables_of(name: str, schema: Schema) -> list[str]:
    """Return `name`, which may be a table, and the tables with an index or trigger of that name."""
    owners = (
        table
        for table, group in schema.objects.items()
        if table != name and any(fold(entry.name) == name for entry in group)
    )
    return [name, *owners]


def _all_tables(schema: Schema) -> list[str]:
    """Return all tables and views. Shadow tables come last, as their virtual table creates them."""
    shadows = {name for name, table in schema.tables.items() if table.kind == "shadow"}
    return sorted(schema.objects, key=shadows.__contains__)


def _objects_of(tables: list[str], schema: Schema) -> Iterator[SchemaObject]:
    for table in tables:
        for entry in schema.objects.get(table, ()):
            if not (entry.kind == "trigger" and entry.name.startswith(INTERNAL_PREFIX)):
                yield entry
