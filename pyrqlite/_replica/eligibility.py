"""Decide whether a query returns the same result on the replica as on the server.

The client's SQLite differs from the server's in version, build options and clock, and the replica
has no virtual or internal tables. A query that could expose a difference raises NeedsServer and is
sent to a node.
"""

import re
from collections.abc import Iterator

from pyrqlite._plan.fallback import NeedsServer
from pyrqlite._plan.sandboxing.supported_sql import check_supported
from pyrqlite._sql import tree
from pyrqlite._sql.functions import CHECKED_FUNCTIONS, CLOCK_KEYWORDS
from pyrqlite._sql.pattern_operands import PATTERN_FUNCTIONS, casts_to_text, pattern_operands
from pyrqlite._sql.schema import INTERNAL_PREFIX, Schema
from pyrqlite._sql.statement import Statement
from pyrqlite._sql.text_edits import splice

_NAMES_PATTERN = re.compile(r"\b(glob|like)\W")
# These functions vary between SQLite versions for some arguments, so each call is checked.
CHECKED_ON_REPLICA = CHECKED_FUNCTIONS - PATTERN_FUNCTIONS
# Tables with these prefixes can differ between databases that hold the same user data.
_INTERNAL = ("sqlite_", "pragma_", INTERNAL_PREFIX)


def text_for_replica(statement: Statement, schema: Schema) -> str:
    """Return the SQL to run on the replica, or raise NeedsServer if the query is ineligible.

    LIKE and GLOB operands are cast to text, so that blobs match as they do on the server:

        >>> from pyrqlite._sql.statement import parse
        >>> empty_schema = Schema()
        >>> print(text_for_replica(parse("SELECT ? LIKE 'a%'"), empty_schema))
        SELECT CAST(? AS TEXT) LIKE 'a%'
    """
    query = statement.tree
    if not isinstance(query, tree.Query):
        raise NeedsServer("the driver cannot parse the query")

    for node in _with_definitions(query, schema):
        check_supported(node, schema)
        if any(call.function in CLOCK_KEYWORDS for call in node.walk(tree.FunctionCall)):
            raise NeedsServer("the query reads the clock")
        if node is not query and any(pattern_operands(node)):
            raise NeedsServer("a view or a generated column uses LIKE or GLOB")

    edits = casts_to_text(query)
    if edits and any(_NAMES_PATTERN.search(name.folded) for name in query.walk(tree.Name)):
        raise NeedsServer("rewriting LIKE or GLOB could rename a subquery column")

    return splice(statement.text, edits)


def counts_table(statement: Statement) -> bool:
    """Return whether a query may count all the rows in a table, which SQLite cannot interrupt."""
    for select in statement.tree.walk(tree.Select):
        if select.where is not None:
            continue
        if any(call.function == "count" for call in select.walk(tree.FunctionCall)):
            return True
    return False


def _with_definitions(query: tree.Query, schema: Schema) -> Iterator[tree.AstNode]:
    """Yield a query, then the definitions of the views and generated columns that it uses.

    Raises NeedsServer if the query uses a table that the replica lacks.
    """
    waiting: list[tree.AstNode] = [query]
    seen: set[str] = set()
    while waiting:
        node = waiting.pop()
        yield node

        ctes = {cte.name.folded for cte in node.walk(tree.CTE)}
        for reference in node.walk(tree.TableRef):
            name = reference.name.folded
            table = schema.tables.get(name)
            view = schema.views.get(name)

            if table:
                is_plain = table.kind == "table"
            else:
                is_plain = bool(view) or name in ctes
            if not is_plain or reference.arguments or name.startswith(_INTERNAL):
                raise NeedsServer(f"{name} is not an ordinary table")

            if name not in seen and (table or view):
                seen.add(name)
                if view:
                    waiting.append(view.definition)
                elif table and any(column.generated for column in table.columns):
                    generated = list(table.definition.walk(tree.Generated))
                    waiting += generated or [table.definition]
