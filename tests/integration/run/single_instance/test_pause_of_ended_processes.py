"""A process may end at any moment of a pause."""

import signal
from unittest.mock import Mock, call

import pytest

from pyrqlite._cli import process_tree
from pyrqlite._cli.process_tree import Pause, Process


def test_child_is_stopped_after_its_parent_has_gone(monkeypatch: pytest.MonkeyPatch) -> None:
    parent = Process(101, started_at=1, parent=100, state=b"S")
    child = Process(102, started_at=2, parent=101, state=b"S")
    orphan = Process(102, started_at=2, parent=100, state=b"T")
    send_signal = Mock(return_value=[])
    monkeypatch.setattr(process_tree, "send_signal", send_signal)
    monkeypatch.setattr(process_tree, "read_process", {child.id: orphan}.get)
    pause = Pause(Mock(side_effect=[[parent, child], [orphan]]))

    assert pause.stop()

    assert send_signal.mock_calls == [call([parent], signal.SIGSTOP), call([child], signal.SIGSTOP)]
