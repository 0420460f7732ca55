"""Make the same API calls on `sqlite3` and on the driver, and compare the results."""

import sqlite3
from decimal import Decimal
from unittest import mock

import pytest

import pyrqlite
from tests.integration.driver.values.calls import CALLS, Call, Observed
from tests.support import io_modes

each_call = pytest.mark.parametrize("call", CALLS, ids=lambda call: call.script.__name__)


def by_sqlite3(call: Call) -> list[object]:
    connection = sqlite3.connect(":memory:", isolation_level=None)
    try:
        # Django, for example, registers an adapter for Decimal.
        with mock.patch.dict(sqlite3.adapters):
            sqlite3.adapters.pop((Decimal, sqlite3.PrepareProtocol), None)
            return list(call.script(sqlite3, connection))
    finally:
        connection.close()


def compare(call: Call, ours: Observed) -> None:
    theirs = by_sqlite3(call)
    changed = call.ours
    expected = [changed.get(index, seen) for index, seen in enumerate(theirs)]
    assert list(ours) == expected
    stale = [
        index for index, value in changed.items() if index >= len(theirs) or theirs[index] == value
    ]
    assert stale == [], "these are no differences"


@each_call
def test_pyrqlite(call: Call, url: str) -> None:
    connection = pyrqlite.connect(url, autocommit=True)
    compare(call, call.script(pyrqlite, connection))
    connection.close()


@each_call
def test_asyncio(call: Call, url: str) -> None:
    connection = io_modes.connect(url, autocommit=True)
    compare(call, call.script(io_modes.Module(), connection))
    connection.close()
