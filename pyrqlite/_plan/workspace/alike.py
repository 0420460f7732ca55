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
