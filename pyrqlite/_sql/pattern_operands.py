"""Make LIKE and GLOB match blobs in the client's SQLite, as they do on a node.

In apsw's build, no pattern matches a blob. A node reads the blob as text.

>>> from pyrqlite._sql.text_edits import splice
>>> query = parse("SELECT id FROM file WHERE path LIKE 'a%'")
>>> splice(query.text, casts_to_text(query.tree))
"SELECT id FROM file WHERE CAST(path AS TEXT) LIKE 'a%'"
"""

from collections.abc import Iterator, Set

from pyrqlite._sql import tree
from pyrqlite._sql.text_edits import Edit

PATTERN_FUNCTIONS = frozenset({"glob", "like"})


def pattern_operands(
    root: tree.AstNode, functions: Set[str] = PATTERN_FUNCTIONS
) -> Iterator[tree.Expression]:
    """Yield both operands of every LIKE and GLOB, or of those that `functions` names."""
    for node in root.walk(tree.Expression):
        if isinstance(node, tree.Like) and node.operator.lower() in functions:
            yield node.operand
            yield node.pattern
        elif isinstance(node, tree.FunctionCall) and node.function in functions:
            yield from node.arguments[:2]


def casts_to_text(root: tree.AstNode, functions: Set[str] = PATTERN_FUNCTIONS) -> list[Edit]:
    """Return the edits that cast the operands which may be blobs."""
    # These must keep the form that their partial index has.
    index_conditions = [upsert.index_where for upsert in root.walk(tree.Upsert)]
    kept = {node for term in filter(None, index_conditions) for node in term.walk(tree.Expression)}

    edits = []
    for operand in pattern_operands(root, functions):
        is_string = isinstance(operand, tree.Literal) and isinstance(operand.value, str)
        if not is_string and operand not in kept:
            edits.append(Edit(operand.start, operand.start, "CAST("))
            edits.append(Edit(operand.stop, operand.stop, " AS TEXT)"))
    return edits
