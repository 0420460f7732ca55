"""Answer schema queries after uncommitted DDL, without repeating that DDL.

A dry run would build the transaction's indexes and rewrite its tables again, on every node. The
transaction already knows its own schema, usually from the sandbox, so the query runs on a copy of
the definitions that it asks about. A migration does that at once. Other transactions wait until
they have needed ten dry runs, because only the server's answer is exact in every detail.

rule                                                without it

The commit asserts the definitions that a query     It could act on a table that another client has
has asked about, and the names it has searched.     since altered, or given an index.

Before ten dry runs, a query about all tables       Its rows would not be in the server's order.
needs an ORDER BY.
"""

import json
from collections.abc import Sequence
from typing import Any

from pyrqlite._database.prepare import Prepared
from pyrqlite._database.state.call_options import CallOptions
from pyrqlite._database.state.cursor_result import CursorResult
from pyrqlite._sandbox.catalog_copies import list_copy, objects_of, table_copy
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import INTERNAL_PREFIX, Schema
from pyrqlite._transaction.migrations.local_reflection import (
    can_reflect,
    filtered_name,
    pragma_subject,
    run_on_copy,
)
from pyrqlite._transaction.transaction import Transaction
from pyrqlite._transport.sans_io import Flow

_DRY_RUNS_BEFORE_COPY = 10
_RESERVED_PREFIXES = ("sqlite_", INTERNAL_PREFIX)


def reflect_on_copy(
    transaction: Transaction, prepared: Prepared, options: CallOptions
) -> Flow[CursorResult | None]:
    """Serve a schema query from a copy of the schema, or return None if it needs the server."""
    capabilities = transaction.session.database.capabilities
    is_late = transaction.dry_runs.count >= _DRY_RUNS_BEFORE_COPY
    if transaction.migration is None and not is_late:
        return None
    if options.batch_rows or not can_reflect(transaction.log, prepared, capabilities):
        return None

    argument = pragma_subject(prepared)
    subject = filtered_name(prepared) if argument is None else argument
    query = prepared.frozen.tree
    is_ordered = isinstance(query, tree.Query) and bool(query.order)
    if subject is None and not (is_ordered or is_late):
        return None

    schema = yield from transaction.own_schema()
    tables = [] if subject is None else _tables_of(subject, schema)
    if argument is not None:
        copy = table_copy(objects_of(tables, schema), capabilities.encoding)
    elif subject is not None:
        copy = list_copy(objects_of(tables, schema), capabilities.encoding)
    else:
        copy = transaction.full_list.of(schema, transaction.log.schema.base, capabilities.encoding)

    cursor_result = None if copy is None else run_on_copy(copy, prepared)
    if cursor_result is None:
        return None

    used = transaction.log.schema
    if subject is None:
        used.use_all()
    else:
        used.use_search(subject)
        used.use({name for name in tables if not name.startswith(_RESERVED_PREFIXES)}, used.base)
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
        if name.startswith(_RESERVED_PREFIXES):
            return None

    used = transaction.log.schema
    used.use(set(tables), used.base)
    encoding = transaction.session.database.capabilities.encoding
    copy = table_copy(objects_of(tables, schema), encoding)
    if copy is None or used.has_changed:
        return None

    try:
        _, rows = copy.run(query, [json.dumps(names)])
    except apsw.Error:  # a table's name hides a function such as json_each
        return None
    return rows


def _tables_of(name: str, schema: Schema) -> list[str]:
    """Return `name`, which may be a table, and the tables with an index or trigger of that name."""
    owners = (
        table
        for table, group in schema.objects.items()
        if table != name and any(fold(entry.name) == name for entry in group)
    )
    return [name, *owners]
