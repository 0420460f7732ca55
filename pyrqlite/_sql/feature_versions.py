"""The minimum rqlite version for each SQL feature that older supported servers lack.

Every node executes each write independently. In a mixed-version cluster, a write that uses a newer
feature would succeed on some nodes and fail on others. `_database/writes/feature_gate.py` uses
this list to reject such writes.

Unlike a probe, a static list works when the oldest node is down or behind a load balancer. It also
catches functions in triggers and views, which SQLite does not check until they are used.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from pyrqlite._sql import tree


class RqliteRelease(NamedTuple):
    """An SQLite version and the first rqlite release that included it."""

    rqlite: tuple[int, ...]
    sqlite: tuple[int, ...]


class Feature(NamedTuple):
    """An SQL feature and the release that introduced it."""

    since: RqliteRelease
    name: str


_SQLITE_3_49 = RqliteRelease((8, 36, 17), (3, 49))
_SQLITE_3_50 = RqliteRelease((8, 42, 0), (3, 50))
_SQLITE_3_51 = RqliteRelease((9, 3, 7), (3, 51))
_SQLITE_3_53 = RqliteRelease((10, 0, 1), (3, 53))
_FUNCTIONS = {
    **dict.fromkeys(("if", "fts5_locale", "fts5_get_locale", "fts5_insttoken"), _SQLITE_3_49),
    **dict.fromkeys(("unistr", "unistr_quote"), _SQLITE_3_50),
    **dict.fromkeys(("json_array_insert", "jsonb_array_insert"), _SQLITE_3_53),
}
_TABLES = dict.fromkeys(("jsonb_each", "jsonb_tree"), _SQLITE_3_51)
_FTS5_OPTIONS = dict.fromkeys(("locale", "contentless_unindexed"), _SQLITE_3_49)
_ALTERATIONS = ("ADD CONSTRAINT", "DROP CONSTRAINT", "SET NOT NULL", "DROP NOT NULL")
_MAX_ARGUMENTS = 127  # before SQLite 3.48
_KINDS = (tree.FunctionCall, tree.TableRef, tree.Raise)


def newest_feature(root: tree.AstNode, text: str) -> Feature | None:
    """Return the newest feature a statement uses, or None if all supported servers accept it."""
    nodes = [root]
    nodes += (node for node in root.walk(tree.AstNode) if isinstance(node, _KINDS))

    features = []
    for node in nodes:
        feature = _feature_of(node, text)
        if feature is not None:
            features.append(feature)
    return max(features, default=None)


def _feature_of(node: tree.AstNode, text: str) -> Feature | None:
    match node:
        case tree.FunctionCall(function) if function in _FUNCTIONS:
            return Feature(_FUNCTIONS[function], f"{function}()")
        case tree.FunctionCall(function, arguments=arguments):
            count = len(arguments)
            if count > _MAX_ARGUMENTS or (function == "iif" and count != 3):
                return Feature(_SQLITE_3_49, f"{function}() with {count} arguments")
        case tree.TableRef(name, tree.Parentheses()) if name.folded in _TABLES:
            return Feature(_TABLES[name.folded], f"{name.folded}()")
        case tree.AlterTable(action=action) if action in _ALTERATIONS:
            return Feature(_SQLITE_3_53, f"ALTER TABLE with {action}")
        case tree.Maintenance("REINDEX", name) if name and name.folded == "expressions":
            return Feature(_SQLITE_3_53, "REINDEX EXPRESSIONS")
        case tree.CreateTrigger() if any(target.alias for target in node.walk(tree.Target)):
            return Feature(_SQLITE_3_53, "an alias for the target table in a trigger")
        case tree.Raise() if not isinstance(node.message, tree.Literal | tree.Reference | None):
            return Feature(_SQLITE_3_49, "RAISE with an expression")
        case tree.CreateVirtualTable(module=tree.Name(folded="fts5")):
            for option, since in _FTS5_OPTIONS.items():
                if re.search(rf"\b{option}\s*=", text, re.IGNORECASE):
                    return Feature(since, f"the FTS5 option {option}")

    return None
