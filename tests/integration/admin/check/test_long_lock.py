"""`check` names the holder of an old database lock, and fails only if the holder is alive."""

import os
import time
from contextlib import closing
from types import SimpleNamespace

import pytest

import pyrqlite
from pyrqlite.admin import check
from pyrqlite.admin._diagnosis import rules
from tests.support.servers import RunningServer
from tests.support.waiting import Clock, keep


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("age", "is_alive", "skew", "errors"),
    [
        (2, True, 0, []),
        (2, True, 3600, []),
        (20, True, 0, [False]),
        (70, True, 0, [True]),
        (70, True, -3600, [True]),
        (70, False, 0, [False]),
    ],
)
@pytest.mark.usefixtures("fake_clock")
def test_severity(
    server: RunningServer,
    monkeypatch: pytest.MonkeyPatch,
    age: int,
    is_alive: bool,
    skew: int,
    errors: list[bool],
) -> None:
    clock = Clock(monkeypatch)
    with closing(pyrqlite.connect(server.url)) as holder:
        holder.execute("BEGIN IMMEDIATE")
        clock.now += age
        keep(holder)
        checker_time = SimpleNamespace(
            time=lambda: time.time() + skew, sleep=lambda _: keep(holder) if is_alive else None
        )
        monkeypatch.setattr(rules, "time", checker_time)
        findings = check(server.url, probes=False).findings
    locks = [finding for finding in findings if finding.kind == "lock"]
    assert [finding.is_error for finding in locks] == errors
    assert all(f"process {os.getpid()} on " in finding.problem for finding in locks)
