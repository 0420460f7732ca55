"""What the client's SQLite and the server's do alike. Nothing else runs in the workspace."""

from __future__ import annotations

from pyrqlite._plan.workspace.covers import NeedsServer
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import words

# All supported servers have these. Their results depend neither on the connection nor on chance.
FUNCTIONS = words(
    """
    abs char coalesce concat concat_ws format glob hex ifnull iif instr length like likelihood likely lower ltrim
    max min nullif octet_length printf quote replace round rtrim sign substr substring trim typeof unhex unicode
    unlikely upper zeroblob
    avg count group_concat string_agg sum total
    cume_dist dense_rank first_value lag last_value lead nth_value ntile percent_rank rank row_number
    current_date current_time current_timestamp date datetime julianday strftime time timediff unixepoch
    -> ->> json json_array json_array_length json_extract json_group_array json_group_object json_insert
    json_object json_patch json_quote json_remove json_replace json_set json_type json_valid
    """
)


def is_alike_definition(node: tree.Node) -> bool:
    """Return whether the two SQLites do the same for the text of DDL, given the same rows."""
    match node:
        case tree.AlterTable(action=action):  # only the latest versions know the other forms
            return action in ("RENAME TO", "RENAME COLUMN", "ADD COLUMN", "DROP COLUMN")
        case tree.CreateTableAs():
            functions = {call.function for call in node.walk(tree.Call)}
            names = (name.folded for name in node.walk(tree.Name))
            return (
                functions <= {"coalesce", "count", "ifnull", "max", "min", "nullif"}
                and not (node.has(tree.Like) or node.has(tree.Parameter))
                and not any(name.startswith(("sqlite_", "pragma_", "dbstat")) for name in names)
            )
    return not isinstance(node, tree.Unknown)


def check_alike(node: tree.Node) -> None:
    """Raise NeedsServer if the two SQLites may differ in a statement."""
    for each in node.walk(tree.Node):
        match each:
            case tree.Unknown():
                raise NeedsServer("the driver cannot read its syntax")
            case tree.Call(function) if function not in FUNCTIONS:
                raise NeedsServer(f"it calls {function}()")
            case tree.Like(operator="MATCH" | "REGEXP" as operator):
                raise NeedsServer(f"it uses {operator}")
