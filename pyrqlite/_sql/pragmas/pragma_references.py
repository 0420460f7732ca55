"""Find the references to `pragma_*` tables in a statement, and replace them with queries."""

from collections.abc import Container, Set

from pyrqlite._sql import tree
from pyrqlite._sql.pragmas.pragma_statements import checked_index
from pyrqlite._sql.pragmas.pragma_table import UNLOGGED_TABLES
from pyrqlite._sql.schema import Schema, reachable
from pyrqlite._sql.statement import Statement, StatementKind
from pyrqlite._sql.table_references import stored_references
from pyrqlite._sql.text_edits import Edit
from pyrqlite.errors import NotSupportedError

_RELATIONS = (tree.CreateView, tree.CreateTable, tree.CreateTableAs, tree.CreateVirtualTable)


def pragma_references(
    root: tree.AstNode, names: Set[str], stored: Container[str] = ()
) -> list[tree.TableRef]:
    """Return the references to the tables `names` that no CTE or `stored` object hides."""
    named = [table for table in root.walk(tree.TableRef) if table.name.folded in names]
    if not named:
        return []

    unhidden = set(stored_references(root))
    return [
        table
        for table in named
        if (table.name.schema or table in unhidden) and table.name.folded not in stored
    ]


class LoggedScript:
    """Follows a script's DDL, and refuses what must stay out of the Raft log.

    That is a query that reads UNLOGGED_TABLES, and the integrity check of a full-text table.
    `determinism/unknown_sources.py` refuses a write that reads those tables.
    """

    def __init__(self, schema: Schema) -> None:
        self._schema = schema
        self._created: dict[str, tree.Create] = {}

    def add(self, statement: Statement) -> None:
        """Examine the next statement."""
        if statement.kind is StatementKind.DDL:
            node = statement.tree
            if isinstance(node, _RELATIONS):
                self._created[node.name.folded] = node
        elif statement.kind is StatementKind.READ:
            names = reachable(_relations(statement.tree), self._read_by)
            for name in sorted(UNLOGGED_TABLES.intersection(names)):
                if name not in self._created and name not in self._schema.objects:
                    raise NotSupportedError(
                        f"every node would run this query, which reads {name}: run the PRAGMA "
                        "separately"
                    )
        elif statement.is_dml and (index := checked_index(statement, [])):
            table = self._schema.tables.get(index)
            is_stored = table is not None and table.kind == "virtual"
            if is_stored or isinstance(self._created.get(index), tree.CreateVirtualTable):
                raise NotSupportedError(
                    f"every node would run the integrity check of {index}: run it separately"
                )

    def _read_by(self, name: str) -> list[str]:
        names = []
        if isinstance(created := self._created.get(name), tree.CreateView):
            names += _relations(created)
        if view := self._schema.views.get(name):  # it stays after CREATE VIEW IF NOT EXISTS
            names += _relations(view.definition)
        return names


def _relations(node: tree.AstNode) -> list[str]:
    return [table.name.folded for table in stored_references(node)]


def replace_reference(root: tree.AstNode, table: tree.TableRef, select: str) -> list[Edit]:
    """Return edits that replace a table with `select`, which must have no WHERE clause."""
    sources = root.walk(tree.Source)
    needs_alias = any(source.relation is table and not source.alias for source in sources)
    end = f") AS {table.name.folded}" if needs_alias else ")"

    if table.has(tree.Parameter):  # keep it, so that the placeholders keep their numbers
        assert table.arguments is not None
        start = Edit(table.start, table.arguments.start, f"({select} WHERE 1 OR ")
        return [start, Edit(table.stop, table.stop, end)]
    return [Edit(table.start, table.stop, f"({select}{end}")]
