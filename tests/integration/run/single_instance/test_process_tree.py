"""Processes that end, are replaced or refuse a signal while they are being stopped."""

import os
import signal
from dataclasses import replace
from unittest import mock

import pytest

from pyrqlite._cli import process_tree
from pyrqlite._cli.process_tree import Pause, Process, kill, read_process

PARENT = Process(101, started_at=1, parent=100, state=b"S")
CHILD = Process(102, started_at=2, parent=101, state=b"S")


class Kernel:
    """Simulated processes. A signal takes effect only when the caller sleeps."""

    def __init__(self):
        self.processes = {PARENT.id: PARENT, CHILD.id: CHILD}
        self.events = []
        self.is_stuck = False
        self._pending = {}
        self._now = 0.0

    def find(self):
        return list(self.processes.values())

    def kill(self, process, number):
        self.events.append((process, number))
        self._pending[process] = b"T" if number == signal.SIGSTOP else b"S"

    def sleep(self, seconds):
        self.events.append("sleep")
        self._now += 0.1
        while self._pending and not self.is_stuck:
            process, state = self._pending.popitem()
            self.processes[process] = replace(self.processes[process], state=state)

    def monotonic(self):
        return self._now


@pytest.fixture
def kernel(monkeypatch):
    kernel = Kernel()
    monkeypatch.setattr(process_tree, "read_process", kernel.processes.get)
    monkeypatch.setattr(process_tree, "os", kernel)
    monkeypatch.setattr(process_tree, "time", kernel)
    return kernel


def test_child_is_stopped_once_its_parent_has_stopped(kernel):
    assert Pause(kernel.find).stop()

    assert kernel.events[:3] == [(PARENT.id, signal.SIGSTOP), "sleep", (CHILD.id, signal.SIGSTOP)]
    assert kernel.events.count("sleep") == 1


def test_parent_that_cannot_stop_does_not_prevent_the_pause(kernel):
    kernel.is_stuck = True

    assert Pause(kernel.find).stop()

    assert (CHILD.id, signal.SIGSTOP) in kernel.events


@pytest.mark.parametrize("is_replaced", [False, True])
def test_pause_finds_the_orphan_of_a_process_that_has_ended(kernel, is_replaced):
    pause = Pause(kernel.find)
    pause.stop()
    kernel.sleep(0)

    ended = kernel.processes.pop(CHILD.id)
    if is_replaced:
        kernel.processes[CHILD.id] = replace(ended, started_at=9)
    kernel.processes[103] = Process(103, started_at=3, parent=100, state=b"S")
    pause.stop()

    assert (103, signal.SIGSTOP) in kernel.events


def test_ended_process_of_another_user_does_not_prevent_the_pause(kernel):
    def refuse(process, number):
        raise PermissionError

    kernel.kill = refuse

    assert Pause(lambda: [replace(CHILD, state=b"Z")]).stop()
    assert not Pause(lambda: [CHILD]).stop()
    assert not kill([CHILD])


def test_process_that_ends_while_its_status_is_read_has_gone():
    with mock.patch("builtins.open", mock.mock_open(read_data=b"")):
        assert read_process(os.getpid()) is None
