"""Keep a full-text table's 'integrity-check' command out of the Raft log.

It returns SQLITE_CORRUPT if the index is stale. `_engine/pragmas/integrity_checks.py` runs it on a
copy if a statement gives it as a literal or a parameter. This module covers the other ways.
"""

from pyrqlite._plan.binding.column_values import names_in
from pyrqlite._plan.binding.used_tables import reach
from pyrqlite._plan.fatal_codes.indexes import indexes_of
from pyrqlite._protocol.error_mapping import refuse_with
from pyrqlite._sql import tree
from pyrqlite._sql.pragmas.pragma_statements import is_integrity_check
from pyrqlite._sql.schema import INTERNAL_PREFIX, Schema
from pyrqlite._sql.statement import Statement
from pyrqlite._sql.text_edits import Edit, splice
from pyrqlite.errors import NotSupportedError

_VALUE = f"{INTERNAL_PREFIX}command"
_REFUSAL = (
    "every node would run the integrity check of a full-text table: run it as a statement of its "
    "own, with VALUES"
)


def check_commands(statement: Statement, schema: Schema) -> Statement:
    """Refuse a check in a trigger, and rewrite a computed command so that a check fails."""
    full_text = indexes_of(schema).full_text
    for trigger in reach(statement, schema).triggers:
        for insert in trigger.definition.walk(tree.Insert):
            is_index = insert.target.name.folded in full_text
            if is_index and any(map(is_integrity_check, insert.commands)):
                raise NotSupportedError(f"{_REFUSAL}, and remove it from trigger {trigger.name}")

    root = statement.tree
    if not (isinstance(root, tree.Insert) and root.target.name.folded in full_text):
        return statement

    checked = f"iif(lower({_VALUE}) = 'integrity-check', {refuse_with(_REFUSAL)}, {_VALUE})"
    edits = []
    for command in root.commands:
        is_quoted_word = isinstance(command, tree.Reference) and bool(root.rows)
        if not (isinstance(command, tree.Literal | tree.Parameter | tree.Star) or is_quoted_word):
            edits.append(Edit(command.start, command.start, f"(SELECT {checked} FROM (SELECT "))
            edits.append(Edit(command.stop, command.stop, f" AS {_VALUE}))"))

    if not edits or _VALUE in names_in(root):
        return statement
    return statement.variant(splice(statement.text, edits))
