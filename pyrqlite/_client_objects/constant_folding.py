"""Find function calls with constant arguments, so that the client can evaluate them in advance.

For a Python function `f`, `WHERE name = f(?)` becomes `WHERE name = ?`, which lets the server use
an index. Otherwise, the client would have to fetch the whole table.

>>> from pyrqlite._sql.statement import parse
>>> query = parse("SELECT id FROM users WHERE name = f(?) AND f(email)")
>>> [query.text_of(call) for call, _ in constant_calls(query.tree, lambda call, required: True)]
['f(?)']
"""

from collections.abc import Callable

from pyrqlite._sql import tree
from pyrqlite._sql.volatile_functions import JSON_TABLES


def constant_calls(
    root: tree.AstNode, is_constant: Callable[[tree.FunctionCall, bool], bool]
) -> list[tuple[tree.FunctionCall, bool]]:
    """Return a (call, required) pair for each call that can be folded, in source order.

    A call qualifies if it contains no column, subquery or COLLATE, and `is_constant(call,
    required)` returns true. `required` means that the result is passed to a virtual table on the
    server, so the query cannot run without folding.
    """
    parts: list[tuple[tree.AstNode | None, bool]] = []
    for select in root.walk(tree.Select):
        parts.append((select.where, False))
    for table in root.walk(tree.TableRef):
        parts.append((table.arguments, table.name.folded not in JSON_TABLES))
    for like in root.walk(tree.Like):
        if like.operator == "MATCH":
            parts.append((like.pattern, True))

    calls = {}
    for part, is_needed in parts:
        if not part:
            continue
        for call in part.walk(tree.FunctionCall):
            # An argument's explicit collation propagates to the result, and folding would lose it.
            if call.has(tree.Reference) or call.has(tree.Query) or call.has(tree.Collate):
                continue
            if all(is_constant(inner, is_needed) for inner in call.walk(tree.FunctionCall)):
                calls[call] = is_needed

    return sorted(calls.items(), key=lambda item: item[0].start)
