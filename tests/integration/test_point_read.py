"""The way of a point read stays short: each step costs time, and a reader has to follow it."""

from __future__ import annotations

import gc
import sys
from contextlib import closing
from itertools import groupby
from pathlib import Path
from types import FrameType

import pytest

import pyrqlite
from tests.servers import RunningServer

PACKAGE = Path(pyrqlite.__file__).parent


def test_calls_and_files(server: RunningServer, monkeypatch: pytest.MonkeyPatch) -> None:
    # Other tests register adapters for int, and the process looks for one from then on.
    monkeypatch.setattr("pyrqlite._sql.parameters.AS_THEY_ARE", {int})
    # A generator that is resumed has the same frame, and so counts once.
    frames: dict[FrameType, str] = {}

    def note(frame: FrameType, event: str, argument: object) -> None:
        frames[frame] = frame.f_code.co_filename

    with closing(pyrqlite.connect(server.url, autocommit=True, discovery=False)) as connection:
        cursor = connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, a TEXT)")
        cursor.execute("INSERT INTO t VALUES (1, 'one')")
        sql = "SELECT a FROM t WHERE id = ?"
        cursor.execute(sql, (1,))
        gc.disable()  # finalizers of other tests would count
        sys.setprofile(note)
        try:
            row = cursor.execute(sql, (1,)).fetchone()
        finally:
            sys.setprofile(None)
            gc.enable()
    assert row == ("one",)
    calls = [file for file in map(Path, frames.values()) if file.is_relative_to(PACKAGE)]
    assert len(calls) <= 60
    assert len(set(calls)) <= 16
    assert [room for room, _ in groupby(file.parent.name for file in calls)].count("_sql") == 1
