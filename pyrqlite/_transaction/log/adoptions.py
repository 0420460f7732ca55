"""Children whose deleted parent's key now belongs to another row.

`statements/reused_keys.py` finds them. A revision may still deal with them, so only the commit
raises an error. Until then, the record follows the children:

| later statement                      | effect on the adoption                      |
|--------------------------------------|---------------------------------------------|
| UPDATE of the reference column       | ends it                                     |
| DROP of the child table or column    | ends it                                     |
| DELETE                               | ends it if no row refers to the keys        |
| RENAME                               | changes its names                           |
| copy to another table, as in rebuild | repeats it for the copy's reference columns |
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from pyrqlite._plan.binding.column_values import assigned_names
from pyrqlite._protocol.error_mapping import statement_error
from pyrqlite._sql import tree
from pyrqlite._sql.schema import Schema


class Adoption(NamedTuple):
    """The rows of `child` that have one of `keys` in `column`. Names are folded."""

    parent: str
    child: str
    column: str
    keys: frozenset[int]

    def error(self) -> Exception:
        """Return the IntegrityError for the commit."""
        error = statement_error("FOREIGN KEY constraint failed")
        error.args = (
            f"{error}: a new row of {self.parent} would get the key {min(self.keys)} of a deleted "
            f"row, and with it that row's children in {self.child}. Delete or move the children "
            "before the commit, or supply the new row's key: see docs/migrations.md",
        )
        return error

    def after(self, node: tree.AstNode, schema: Schema) -> Iterator[Adoption]:
        """Yield what remains after a statement, which resulted in `schema`. Ignores deletions."""
        match node:
            case tree.Update(target=target) if target.name.folded == self.child:
                if self.column not in assigned_names(node):
                    yield self
            case tree.AlterTable(name, "RENAME TO", new=tree.Name() as new):
                parent = new.folded if name.folded == self.parent else self.parent
                child = new.folded if name.folded == self.child else self.child
                yield self._replace(parent=parent, child=child)
            case tree.AlterTable(name, "RENAME COLUMN", tree.Name() as old, tree.Name() as new) if (
                name.folded == self.child and old.folded == self.column
            ):
                yield self._replace(column=new.folded)
            case tree.Insert(target=tree.Target(name=name)) | tree.CreateTableAs(name=name):
                yield self
                sources = {source.name.folded for source in node.walk(tree.TableRef)}
                if self.child in sources or not sources.isdisjoint(schema.views):
                    yield from self._copied_to(name.folded, schema)
            case _:
                if _has_column(schema, self.child, self.column):
                    yield self

    def _copied_to(self, name: str, schema: Schema) -> Iterator[Adoption]:
        if _has_column(schema, name, self.column):
            yield self._replace(child=name)

        if name in schema.tables:
            for key in schema.tables[name].foreign_keys:
                if key.parent == self.parent:
                    yield from (self._replace(child=name, column=column) for column in key.columns)


def _has_column(schema: Schema, name: str, column: str) -> bool:
    table = schema.tables.get(name)
    return table is not None and table.column(column) is not None
