"""Tell a statement's references to stored tables from references to its CTEs."""

from collections.abc import Iterator

from pyrqlite._sql import tree


def stored_references(root: tree.AstNode) -> Iterator[tree.TableRef]:
    """Yield the references that may name a table or view of the cluster, instead of a CTE."""
    if not root.has(tree.TableRef):  # spares a bulk INSERT the traversal
        return

    unreliable = _unreliable_ctes(root)
    waiting = [(root, frozenset[str]())]
    while waiting:
        node, visible = waiting.pop()
        if isinstance(node, tree.Write | tree.Query) and node.with_:
            visible |= {cte.name.folded for cte in node.with_.tables if cte not in unreliable}
        waiting += ((child, visible) for child in node.children())

        if not isinstance(node, tree.TableRef):
            continue
        if node.name.schema:
            if node.name.schema.folded == "main":
                yield node
        elif node.name.folded not in visible:
            yield node


def _unreliable_ctes(root: tree.AstNode) -> list[tree.CTE]:
    """Return the CTEs of `INSERT INTO t WITH ... VALUES (...)`, which SQLite ignores for one row."""
    ctes = []
    for insert in root.walk(tree.Insert):
        match insert.source:
            case tree.Query(with_=tree.With(tables), cores=[tree.Values([_])]):
                ctes += tables
    return ctes
