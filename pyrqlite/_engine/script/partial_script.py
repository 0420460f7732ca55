"""Decide what a script keeps after an error, and run one whose statements cannot share a request.

`sqlite3` keeps the statements before an error. `failed_calls.py` describes how the driver does so.

| rule                                                | without it                                 |
|-----------------------------------------------------|--------------------------------------------|
| a part that ends after BEGIN leaves it open         | the program's ROLLBACK would fail          |
| nothing is kept of a rebuild that a file might run  | the cluster would drop a table, and stop   |
| nothing is kept while rows are only in a TEMP table | they would be lost with the connection     |
"""

from collections.abc import Callable, Sequence, Set
from itertools import groupby
from typing import Any

from pyrqlite._engine.engine_session import EngineSession
from pyrqlite._engine.failed_calls import is_statement_error
from pyrqlite._engine.script.script_runs import OF_TRANSACTIONS
from pyrqlite._engine.script_position import ScriptPosition
from pyrqlite._plan.binding.used_tables import relations_in
from pyrqlite._protocol.error_mapping import SKIPPED_ACTION
from pyrqlite._sql import tree
from pyrqlite._sql.statement import Statement, StatementKind
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import Error

# Another build of SQLite, or one with the application's extensions, may not raise these errors.
_OF_THIS_BUILD = (
    "no such function",
    "no such collation",
    "no such module",
    "no such tokenizer",
    'near "limit"',
    'near "order"',
)


def run_singly(
    session: EngineSession,
    progress: ScriptPosition,
    end: int,
    run_one: Callable[[int], Flow[Any]],
    run_some: Callable[[int], Flow[None]] | None = None,
) -> Flow[None]:
    """Call `run_one` with each position before `end`, but do not stop a rebuild half way.

    Outside a rebuild, `run_some` takes its place. It runs one or more of the statements before the
    position that it is given.
    """
    statements = progress.statements[progress.done : end]
    for fits, group in groupby(statements, _fits_transaction):
        part = list(group)
        stop = progress.done + len(part)
        is_whole = len(part) == len(statements)
        if fits and session.transaction is None and _is_atomic(session, part, is_whole):
            try:
                yield from progress.run_together(stop, run_one)
            except Error as error:
                if not keeps_earlier_statements(session, progress, stop, error):
                    raise
                yield from progress.undo_attempt()

        while progress.done < stop:
            yield from run_some(stop) if run_some else progress.run_alone(run_one(progress.done))


def _fits_transaction(statement: Statement) -> bool:
    return statement.kind in OF_TRANSACTIONS or statement.kind is StatementKind.UNKNOWN


def _is_atomic(session: EngineSession, part: Sequence[Statement], is_whole: bool) -> bool:
    """Return whether consecutive statements of a script with client objects share a transaction."""
    compatibility = session.compatibility
    if not compatibility.keeps_earlier_work:
        return is_whole

    roots = [statement.tree for statement in part]
    if any(isinstance(root, tree.Write) and root.resolution == "FAIL" for root in roots):
        return False  # a transaction would refuse it
    if is_whole and not compatibility.runs_client_scripts_singly:
        return True
    return any(statement.is_temporary or statement.verb in ("ALTER", "DROP") for statement in part)


def keeps_earlier_statements(
    session: EngineSession, progress: ScriptPosition, stop: int, error: Error
) -> bool:
    """Return whether to run the statements before the one that failed in an attempt."""
    if not (session.compatibility.keeps_earlier_work and is_statement_error(error)):
        return False

    attempt = progress.statements[progress.done : stop]
    message = str(error)
    if message.lower().startswith(_OF_THIS_BUILD) or message.endswith(SKIPPED_ACTION):
        return not any(statement.verb in ("ALTER", "DELETE", "DROP") for statement in attempt)

    temporary = set() if session.client is None else set(session.client.temporary)
    for statement in attempt:
        if statement.is_temporary and isinstance(statement.tree, tree.Create):
            temporary.add(statement.tree.name.folded)

    failed = None if progress.failed is None else progress.failed - progress.done
    return not (temporary and _strands_rows(attempt, failed, temporary))


def _strands_rows(attempt: Sequence[Statement], failed: int | None, temporary: Set[str]) -> bool:
    """Return whether the error may lie between emptying a table and refilling it from TEMP."""
    has_emptied = False
    for index, statement in enumerate(attempt):
        if statement.subject in temporary:
            continue

        match statement.tree:
            case tree.Drop("table") | tree.Delete(where=None) if failed is None or index < failed:
                has_emptied = True
            case tree.Insert() | tree.CreateTableAs() if failed is None or index >= failed:
                if has_emptied and relations_in(statement.tree) & temporary:
                    return True
    return False
