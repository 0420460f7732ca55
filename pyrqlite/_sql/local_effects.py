"""Reject statements that would affect only one connection on one node.

A setting, attached database or TEMP object would be missing on other nodes, would be lost on
restart, and could affect other clients.
"""

from pyrqlite._runtime.advice import Advice, with_advice
from pyrqlite._sql import tree
from pyrqlite._sql.pragmas.pragma_statements import pragma_kind, pragma_name
from pyrqlite._sql.pragmas.pragma_table import PragmaKind
from pyrqlite._sql.statement import Statement, StatementKind
from pyrqlite.errors import NotSupportedError

# UNKNOWN is a syntax error, which the server reports.
_EXPLAINABLE = (StatementKind.READ, StatementKind.WRITE, StatementKind.DDL, StatementKind.UNKNOWN)


def refuse(statement: Statement) -> None:
    """Raise NotSupportedError if the statement's effect would be local to a connection or node."""
    if statement.kind is StatementKind.ATTACHMENT:
        error = NotSupportedError(
            "ATTACH and DETACH are not supported because an rqlite cluster has only one database: "
            + Advice.ATTACH
        )
        raise with_advice(error, Advice.ATTACH)

    if (
        statement.verb == "VACUUM"
        and isinstance(statement.tree, tree.Maintenance)
        and statement.tree.into is not None
    ):
        error = NotSupportedError(
            "VACUUM INTO is not supported because it would write the file on every node instead "
            f"of on the client: {Advice.BACKUP}"
        )
        raise with_advice(error, Advice.BACKUP)

    if statement.kind is StatementKind.EXPLAIN and statement.explained_kind not in _EXPLAINABLE:
        raise NotSupportedError("EXPLAIN is supported only for queries, DML and DDL")

    if statement.is_temporary:
        raise NotSupportedError(
            "TEMP objects exist only in the client, so this statement cannot be sent to the "
            "server: run it with execute()"
        )

    if statement.kind is StatementKind.PRAGMA and pragma_kind(statement) is PragmaKind.CONNECTION:
        name = pragma_name(statement)
        raise NotSupportedError(
            f"PRAGMA {name} cannot be set over rqlite: it would affect only one server connection "
            "on one node, and would not persist. Check its spelling, or remove the statement."
        )
