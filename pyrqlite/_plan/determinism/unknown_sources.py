"""Refuse the functions and virtual tables that may read a clock, random numbers, files or the node.

The driver cannot know every extension, so it accepts only what gives a sign of being pure:

| kind | accepted if |
|---|---|
| scalar function | the server flags it as deterministic, or it is in `_PURE_FUNCTIONS` |
| virtual table | it keeps its data in tables of its own, or its module is in `_PURE_MODULES` |
"""

import re
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from pyrqlite._plan.binding.column_values import names_in
from pyrqlite._plan.determinism.evaluated_parts import Part
from pyrqlite._plan.determinism.refusals import Refusal
from pyrqlite._protocol.server_extensions import Extensions
from pyrqlite._sql import tree
from pyrqlite._sql.functions import SANDBOX_FUNCTIONS
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import ROWID_NAMES, Schema, Table
from pyrqlite._sql.table_references import stored_references
from pyrqlite._sql.volatile_functions import source_of_call
from pyrqlite._sql.writing_functions import is_replicable_write

# These lack the flag although they are pure. `ulid` without an argument has a rule of its own.
_PURE_FUNCTIONS = re.compile(
    r"""
      bm25 | highlight | match | matchinfo | offsets | optimize | snippet | fts5_\w+ | rtree\w+
    | sqlite_(compileoption_get|compileoption_used|source_id|version)
    | (sqlar_)?(un)?compress | ieee754\w* | (un)?zorder | prefix_length | next_char | lsmode
    | vec1_(from_json|to_json\w*|\w+_distance) | vector_as_\w+ | proj_as\w+ | ulid | ulid_bytes
    """,
    re.VERBOSE,
)
# These compute their rows from their arguments, from other tables or from the schema.
_PURE_MODULES = re.compile(
    r"""
      jsonb?_(each|tree) | generate_series | stats_seq | wholenumber | prefixes | vec_each
    | fts5vocab | fts4aux | fts3tokenize | vector_\w+_scan | regex_\w+ | html_each
    | transitive_closure | approximate_match | fuzzer | unionvtab
    | virtual(spatialindex|knn2?|elementary|bbox|fdo|gpkg|routing|network|xpath) | mbrcache
    | pragma_(table_(x?info|list) | index_(x?info|list) | foreign_key_(list|check))
    | pragma_(application_id|encoding|foreign_keys|recursive_triggers|user_version)
    """,
    re.VERBOSE,
)
_SCHEMA_TABLES = ("sqlite_master", "sqlite_schema")

_FUNCTION = Refusal(
    "{0} calls {1}(), which is not declared deterministic, and could give each node another value",
    "compute the value first, and pass it as a parameter",
)
_TABLE = Refusal(
    "{0} uses {1}, which is not stored in the database's tables, and could differ between nodes",
    "read it with a query, and pass the values as parameters",
)


class Suspect(NamedTuple):
    """A function or virtual table about which only the server can decide."""

    place: str
    name: str
    is_table: bool = False
    arguments: int | None = None  # of a function; None if the SQL could not be parsed

    def refusal(self, extensions: Extensions) -> Refusal | None:
        """Return the refusal on a server with these extensions, if there is one."""
        if self.is_table and self.name in extensions.modules:
            return _TABLE.naming(self.place, self.name)
        if not self.is_table and extensions.may_vary(self.name, self.arguments):
            return _FUNCTION.naming(self.place, self.name)
        return None


def suspects_in(parts: Iterable[Part], schema: Schema) -> list[Suspect]:
    """Return the calls, and the tables outside the schema, that the driver does not know."""
    suspects = []
    for place, node in parts:
        calls: list[tuple[str, int | None]] = [
            (call.function, len(call.arguments))
            for call in node.walk(tree.FunctionCall)
            if call.function not in SANDBOX_FUNCTIONS and not source_of_call(call)
        ]
        if isinstance(node, tree.Unknown):
            calls = [(name, None) for name in sorted(names_in(node) - SANDBOX_FUNCTIONS)]
        for name, count in calls:
            if not (_PURE_FUNCTIONS.fullmatch(name) or is_replicable_write(name)):
                suspects.append(Suspect(place, name, arguments=count))

        for name in _relations(node):
            if not (name in schema.tables or name in schema.views or _PURE_MODULES.fullmatch(name)):
                suspects.append(Suspect(place, name, is_table=True))
    return suspects


def only_sets_up_connection(query: tree.AstNode, extensions: Extensions) -> bool:
    """Return whether a query is just `SELECT vector_init('...', ...)`, which a script must leave out.

    The call is part of sqlite-vector's usual schema script. It would set up each node's write
    connection, which serves no search. It could also fail there on all nodes but one that has
    restarted since an earlier call. Nothing is lost silently: a search that lacks the setup raises.
    """
    match query:
        case tree.Query(select=tree.Select(columns=[tree.ResultColumn(call)], from_=None)):
            calls = [inner.function for inner in query.walk(tree.FunctionCall)]
            is_setup = isinstance(call, tree.FunctionCall) and calls == ["vector_init"]
            return is_setup and extensions.may_vary("vector_init", None)
    return False


def table_refusals(parts: Iterable[Part], schema: Schema) -> Iterator[Refusal]:
    """Refuse the schema's virtual tables that may differ between nodes, and page numbers."""
    for place, node in parts:
        for name in _relations(node):
            table = schema.tables.get(name)
            if name in _SCHEMA_TABLES and (column := _column_of_node(node)):
                yield _TABLE.naming(place, f"{name}.{column}")
            elif table is not None and table.kind == "virtual" and not _is_pure(table, schema):
                yield _TABLE.naming(place, table.name)


def _relations(node: tree.AstNode) -> list[str]:
    if isinstance(node, tree.Unknown):
        return sorted(names_in(node))
    targets = [target.name.folded for target in node.walk(tree.Target)]
    return [*targets, *(reference.name.folded for reference in stored_references(node))]


def _is_pure(table: Table, schema: Schema) -> bool:
    definition = table.definition
    if isinstance(definition, tree.CreateVirtualTable):
        if _PURE_MODULES.fullmatch(definition.module.folded):
            return True
        if "filename" in definition.options:  # a table with its prefix is then the application's
            return False

    # `Table.kind` does not show all shadow tables: see `_sql/shadow_tables.py`.
    prefix = f"{fold(table.name)}_"
    return any(name.startswith(prefix) for name in schema.tables)


def _column_of_node(node: tree.AstNode) -> str | None:
    """Return a column of sqlite_schema that differs between nodes, if the SQL may read one."""
    if node.has(tree.TableRef) and "rootpage" in names_in(node):
        return "rootpage"

    tested = {core for test in node.walk(tree.Exists) for core in test.subquery.query.cores}
    for select in node.walk(tree.Select):
        tables = (table.name.folded for table in select.walk(tree.TableRef))
        if select in tested or not any(name in _SCHEMA_TABLES for name in tables):
            continue

        if any(isinstance(column, tree.Star) for column in select.columns):
            return "rootpage"
        # Each node's statistics table takes a rowid. The order of the others stays the same.
        if any(names_in(column).intersection(ROWID_NAMES) for column in select.columns):
            return "rowid"
    return None
