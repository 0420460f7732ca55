"""List the functions, collations and modules that a schema needs on the server."""

from collections import defaultdict
from collections.abc import Iterator

from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import Schema


def schema_needs(schema: Schema) -> dict[tuple[str, str], list[str]]:
    """Map each (kind, folded name) to the objects that use it, such as "trigger audit"."""
    users = defaultdict[tuple[str, str], set[str]](set)
    for user, definition in _definitions(schema):
        for need in _needs(definition):
            users[need].add(user)
    return {need: sorted(names) for need, names in sorted(users.items())}


def _definitions(schema: Schema) -> Iterator[tuple[str, tree.AstNode]]:
    for table in schema.tables.values():
        yield f"table {table.name}", table.definition
        for index in table.indexes:
            if index.definition is not None:
                yield f"index {index.name}", index.definition

    for view in schema.views.values():
        yield f"view {view.name}", view.definition

    for triggers in schema.triggers.values():
        for trigger in triggers:
            yield f"trigger {trigger.name}", trigger.definition


def _needs(definition: tree.AstNode) -> Iterator[tuple[str, str]]:
    """Yield (kind, case-folded name) for each function, collation and module in the DDL."""
    for node in definition.walk(tree.AstNode):
        match node:
            case tree.FunctionCall(word) | tree.Like(operator=word):
                yield "function", fold(word)
            case tree.Collate(_, name) | tree.Collation(name):
                yield "collation", name.folded
            case tree.CreateVirtualTable(module=name):
                yield "module", name.folded
