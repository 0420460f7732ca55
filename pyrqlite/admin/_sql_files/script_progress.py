"""Follow the transactions of an SQL file, to say what it has applied when it stops."""

from collections.abc import Iterable, Sequence
from itertools import takewhile

from pyrqlite._sql import tree
from pyrqlite._sql.pragmas.pragma_statements import pragma_kind
from pyrqlite._sql.pragmas.pragma_table import PragmaKind
from pyrqlite._sql.statement import Statement, StatementKind
from pyrqlite.admin._sql_files.script_digest import Step, added_step
from pyrqlite.admin._sql_files.script_reader import Command
from pyrqlite.errors import ProgrammingError

_WRITING_KINDS = (StatementKind.WRITE, StatementKind.DDL, StatementKind.MAINTENANCE)
_COMMITTING_VERBS = ("COMMIT", "END", "RELEASE")


class ScriptProgress:
    """The state of a file after the steps that have succeeded.

    Attributes:
        begin: The statement that began the open transaction, if there is one.
        has_applied: Whether a write has been committed.
        rollbacks: A sentence for each ROLLBACK that has undone writes.
    """

    def __init__(self, steps: Iterable[Step] = ()) -> None:
        self.begin: Command | None = None
        self.has_applied = False
        self.rollbacks: list[str] = []
        self._last: Command | None = None
        self._has_uncommitted = False
        self._opened: list[str | None] = []  # savepoints, or None for BEGIN; newest first
        for step in steps:
            self.add(step)

    def add(self, step: Step) -> None:
        """Record that a step has succeeded."""
        self._last = step.command
        statement = step.statement
        if statement.kind is StatementKind.CONTROL:
            self._opened = _open_after(self._opened, statement)
        elif is_write(statement):
            self._has_uncommitted = True

        if self._opened:
            self.begin = self.begin or step.command
            return

        if self._has_uncommitted and self.begin and statement.verb == "ROLLBACK":
            self.rollbacks.append(
                f"{step.command.place}: ROLLBACK undoes the transaction that begins at line "
                f"{self.begin.line}"
            )
        elif self._has_uncommitted:
            self.has_applied = True
        self._has_uncommitted = False
        self.begin = None

    def may_commit(self, step: Step) -> bool:
        """Return whether `step` could commit a write if it ran next."""
        if self.begin is None:
            return is_write(step.statement) or step.statement.verb in _COMMITTING_VERBS
        return step.statement.verb in _COMMITTING_VERBS

    def outcome(self, failed: Step | None) -> str:
        """Say what remains if the file stops here, and its open transaction is rolled back.

        `failed` is the next step, or None if the file stops for another reason.
        """
        if not self.has_applied:
            return "nothing was applied"
        if self.begin is not None:
            return (
                f"the transaction from {self.begin.place} was rolled back; the statements before "
                "it were applied"
            )
        if failed is None and self._last is not None:
            return f"the statements up to {self._last.place} were applied"
        return "the statements before it were applied; later statements were not"


def is_write(statement: Statement) -> bool:
    """Return whether a statement can change the database."""
    if statement.kind is StatementKind.PRAGMA and isinstance(statement.tree, tree.Pragma):
        return pragma_kind(statement) is PragmaKind.WRITE
    return statement.kind in _WRITING_KINDS or statement.may_write


def split_at_transactions(steps: Iterable[Step]) -> list[tuple[list[Step], bool]]:
    """Return each transaction with True, and the steps between two transactions with False."""
    progress = ScriptProgress()
    parts: list[tuple[list[Step], bool]] = []
    for step in steps:
        was_open = progress.begin is not None
        progress.add(step)

        begins = progress.begin is not None and not was_open
        if begins or not parts or (parts[-1][1] and not was_open):
            parts.append(([], begins))
        parts[-1][0].append(step)
    return parts


def as_one_transaction(steps: Sequence[Step]) -> list[Step]:
    """Put a file in one transaction, in which its own transactions become savepoints."""
    if begin := ScriptProgress(steps).begin:
        raise ProgrammingError(f"{begin.place}: the input ends without COMMIT")

    # SQLite ignores some PRAGMAs in a transaction.
    head = list(takewhile(_is_setting, steps))
    body = []
    for step in steps[len(head) :]:
        match step.statement.tree:
            case tree.Begin():
                body.append(added_step("SAVEPOINT script", step))
            case tree.Commit():
                body.append(added_step("RELEASE script", step))
            case tree.Rollback(savepoint=None):
                raise ProgrammingError(
                    f"{step.command.place}: ROLLBACK would undo the single transaction"
                )
            case _:
                body.append(step)

    if not body:
        return head
    return [*head, added_step("BEGIN", body[0]), *body, added_step("COMMIT", body[-1])]


def _is_setting(step: Step) -> bool:
    node = step.statement.tree
    if step.command.is_dot_command:
        return True
    if not isinstance(node, tree.Pragma):
        return False
    return pragma_kind(step.statement) not in (PragmaKind.WRITE, PragmaKind.TRANSACTION)


def _open_after(opened: list[str | None], statement: Statement) -> list[str | None]:
    match statement.tree:
        case tree.Begin() | tree.Unknown():  # a truncated statement cannot end the transaction
            return [None, *opened]
        case tree.Savepoint(name):
            return [name.folded, *opened]
        case tree.Commit() | tree.Rollback(savepoint=None):
            return []
        case tree.Rollback(tree.Name() as name) if name.folded in opened:
            return opened[opened.index(name.folded) :]
        case tree.Release(name) if name.folded in opened:
            return opened[opened.index(name.folded) + 1 :]
    return opened
