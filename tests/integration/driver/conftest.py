"""Connections, and the clocks for lock waits and transaction ages."""

import pytest

from tests.support.clients import client as client
from tests.support.clients import connect as connect
from tests.support.clients import other as other
from tests.support.clients import schema_script as schema_script
from tests.support.fake_clock import FakeClock
from tests.support.waiting import Clock


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch, fake_clock: FakeClock) -> Clock:
    """A fake clock for lock waiters. Background lease renewal is disabled."""
    return Clock(monkeypatch)


@pytest.fixture(params=["young", "old"])
def each_age(request: pytest.FixtureRequest, fake_clock: FakeClock) -> None:
    """Run the test with short ("young") and long ("old") transactions.

    A short transaction's commit checks only versions. A long transaction also rechecks its results.
    """
    if request.param == "old":
        fake_clock.be_slow()
