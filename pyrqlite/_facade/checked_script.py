"""Run a script under lowered limits or other restrictions, in few requests.

The driver checks consecutive statements ahead, and sends those that pass together.

| a statement runs alone if                  | otherwise                                   |
|--------------------------------------------|---------------------------------------------|
| it fails its check                         | the earlier statements would not be kept    |
| it is ATTACH or VACUUM                     | the count of attached files could be stale  |
| its result or a computed value has a limit | nothing would check that value              |
| it is DDL or a PRAGMA, and checks compile  | later statements would see an old schema    |
"""

import sqlite3
from collections.abc import Callable
from typing import Any

from pyrqlite._database.state.call_options import CallOptions
from pyrqlite._engine.engine_session import EngineSession
from pyrqlite._engine.script.executescript import run_parts
from pyrqlite._engine.script.partial_script import run_singly
from pyrqlite._engine.script_position import ScriptPosition
from pyrqlite._facade.authorizer import StatementChecks
from pyrqlite._facade.interrupts import ProgressMonitor
from pyrqlite._sql import tree
from pyrqlite._sql.statement import Statement, StatementKind
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import Error

_KEEP_SCHEMA = (StatementKind.READ, StatementKind.WRITE, StatementKind.CONTROL, StatementKind.EMPTY)


def run_checked(
    session: EngineSession,
    progress: ScriptPosition,
    options: CallOptions,
    checks: StatementChecks,
    monitor: ProgressMonitor,
    run_one: Callable[[int], Flow[Any]],
) -> Flow[None]:
    """Run a script. `run_one` checks and runs the statement at a position."""
    options = options.replace(queue=False, wait=False)

    def passing_until(stop: int) -> Flow[int]:
        for position in range(progress.done, stop):
            statement = progress.statements[position]
            if _runs_alone(statement, checks):
                return position
            try:
                checks.limits.checked(statement, ())
                yield from checks.check(session, statement)
            except Error:
                return position
        return stop

    def run_some(stop: int) -> Flow[None]:
        end = yield from passing_until(stop)
        if end > progress.done:
            yield from monitor.watch(run_parts(session, progress, end, options))
        if end < stop:
            yield from progress.run_alone(run_one(end))

    count = len(progress.statements)
    if (yield from passing_until(count)) == count:
        yield from monitor.watch(run_parts(session, progress, count, options))
    else:
        yield from run_singly(session, progress, count, run_one, run_some)


def _runs_alone(statement: Statement, checks: StatementChecks) -> bool:
    if statement.verb in ("ATTACH", "VACUUM"):
        return True

    has_quotes = all(checks.has_quoted_strings.values())
    compiles = checks.limits.of_compiler or checks.is_defensive or not has_quotes
    if compiles and statement.kind not in _KEEP_SCHEMA:
        return True

    if sqlite3.SQLITE_LIMIT_LENGTH not in checks.limits.lowered:
        return False
    root = statement.tree
    if isinstance(root, tree.Write | tree.CreateTableAs):
        operators = (binary.operator for binary in root.walk(tree.Binary))
        return root.has(tree.FunctionCall) or root.has(tree.Returning) or "||" in operators
    return statement.kind is StatementKind.READ
