"""Decide whether a transaction runs with `PRAGMA recursive_triggers`. That holds for all of its writes."""

from __future__ import annotations

from pyrqlite._database.session import Session
from pyrqlite._plan.plan import ReadPlan, WritePlan, plan
from pyrqlite._plan.settings import RECURSION, may_recurse, mixed_recursion, with_recursion
from pyrqlite._sql.statement import parse
from pyrqlite._transaction.log import Log


def follow_recursion(
    session: Session, log: Log, planned: ReadPlan | WritePlan
) -> ReadPlan | WritePlan:
    """Return the plan of the next statement, and turn recursive triggers on if it needs them.

    Raises NotSupportedError if one write of the transaction needs them on, and another one off.
    """
    statement, is_on = planned.statement, RECURSION in session.state.settings
    if not ((is_on or log.has_recursion) and may_recurse(statement, planned.schema)):
        return planned
    if not is_on:
        raise mixed_recursion()
    if not log.has_recursion and any(
        each.is_dml and may_recurse(parse(each.statement), each.schema) for each in log.writes
    ):
        raise mixed_recursion()
    log.turn_recursion_on()
    return plan(statement, with_recursion(planned.schema))
