"""Find the calls in a query that have one result for all rows, so that the client can compute them first.

With a function `f` in Python, `WHERE name = f(?)` becomes `WHERE name = ?`, which the server can answer by an
index. Otherwise the client would have to fetch the whole table.
"""

from __future__ import annotations

from collections.abc import Callable

from pyrqlite._sql import tree
from pyrqlite._sql.volatile_functions import JSON_TABLES


def constant_calls(
    root: tree.AstNode, is_constant: Callable[[tree.FunctionCall, bool], bool]
) -> list[tuple[tree.FunctionCall, bool]]:
    """Return the calls that use no column, subquery or COLLATE, in the order of the text.

    Each comes with whether it must be computed first, because a virtual table of the server takes its result.
    `is_constant` gets a call and that flag, and says whether the function may be computed only once.
    """
    parts: list[tuple[tree.AstNode | None, bool]] = [
        *((each.where, False) for each in root.walk(tree.Select)),
        *(
            (each.arguments, each.name.folded not in JSON_TABLES)
            for each in root.walk(tree.TableRef)
        ),
        *((each.pattern, True) for each in root.walk(tree.Like) if each.operator == "MATCH"),
    ]
    found = {
        call: is_needed
        for part, is_needed in parts
        for call in (part.walk(tree.FunctionCall) if part else ())
        # SQLite passes the collation of an argument on to the result.
        if not (call.has(tree.Reference) or call.has(tree.Query) or call.has(tree.Collate))
        and all(is_constant(each, is_needed) for each in call.walk(tree.FunctionCall))
    }
    return sorted(found.items(), key=lambda item: item[0].start)
