"""The truth table in the `read_policy` docstring matches the code."""

import re
from operator import attrgetter
from unittest.mock import Mock

import pytest

from pyrqlite._database.state.retry_hints import RetryHints
from pyrqlite._transaction import read_policy

DOC = read_policy.__doc__ or ""
METHODS = re.findall(r"^ +[A-F]  `(\w+)`$", DOC, re.MULTILINE)
ROWS = re.findall(r"^ +(\S.*?)((?: +(?:yes|no)){6})$", DOC, re.MULTILINE)


@pytest.mark.every_case
@pytest.mark.parametrize("number", range(9))
def test_truth_table(number: int) -> None:
    state, expected = ROWS[number]
    hints = RetryHints(has_conflicted="conflict" in state)
    if "contended" in state:
        hints.contended_names = frozenset({"account:1"})
    session = Mock(retry_hints=hints)
    session.mode.writer_mode.writers_lock = "writers lock" in state
    workspace = Mock() if "has written" in state else None
    log = Mock(savepoints=[], has_only_reads=workspace is None)
    log.is_serializable = state != "READ COMMITTED"
    log.read_set.is_empty = False
    lock = Mock(tickets=[object()] if state == "holds a lock" else [])
    policy = read_policy.ReadPolicy(session, log, lock, "explicit" in state)
    if "framework" in state:
        policy.request_snapshot()

    *rules, workspace_rule = attrgetter(*METHODS)(policy)
    actual = [*(rule() for rule in rules), workspace_rule(workspace)]
    assert actual == [cell == "yes" for cell in expected.split()]
