"""Find the references to `pragma_*` tables in a statement, and replace them with queries."""

from collections.abc import Container, Set

from pyrqlite._sql import tree
from pyrqlite._sql.table_references import stored_references
from pyrqlite._sql.text_edits import Edit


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
