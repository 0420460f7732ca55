"""Statements of a file that the driver would refuse only after the earlier ones were applied."""

from collections.abc import Iterable

from pyrqlite._sql import tree
from pyrqlite._sql.pragmas.pragma_statements import own_setting, pragma_kind, pragma_name
from pyrqlite._sql.pragmas.pragma_table import PragmaKind
from pyrqlite._sql.statement import Statement, StatementKind
from pyrqlite.admin._sql_files.script_digest import Step
from pyrqlite.connection import Connection
from pyrqlite.errors import NotSupportedError


def refuse_unsupported(connection: Connection, steps: Iterable[Step]) -> None:
    """Raise NotSupportedError for the first step that the driver would refuse in any state."""
    for step in steps:
        if not _is_refused_or_no_op(step.statement):
            continue

        try:
            connection.execute(step.command.text.decode())
        except NotSupportedError as error:
            error.args = (f"{step.command.place}: {error}",)
            raise


def _is_refused_or_no_op(statement: Statement) -> bool:
    node = statement.tree
    if isinstance(node, tree.Maintenance):
        return node.into is not None
    if isinstance(node, tree.Pragma) and pragma_kind(statement) is PragmaKind.CONNECTION:
        is_emulated = pragma_name(statement) in ("foreign_keys", "trusted_schema")
        return not (is_emulated or own_setting(statement))
    return statement.kind is StatementKind.ATTACHMENT
