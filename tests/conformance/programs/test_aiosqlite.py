"""Run aiosqlite's bundled test suite, with each test's first database on a cluster."""

import unittest
from collections.abc import Iterator
from typing import Any

import pytest

from pyrqlite.sqlite3 import redirect
from tests.support.rqlited import NodeOptions, running_cluster
from tests.support.servers import reset_server

aiosqlite = pytest.importorskip("aiosqlite")
smoke = pytest.importorskip("aiosqlite.tests.smoke")
pytestmark = [
    pytest.mark.cluster,
    pytest.mark.slow,
    # Some tests close without committing. Others leak a connection, as `sqlite3` warns too.
    pytest.mark.filterwarnings("ignore::pyrqlite.UncommittedWarning"),
    pytest.mark.filterwarnings("ignore:unclosed database:ResourceWarning"),
]

# Known failures and their expected errors.
KNOWN = {
    # Each node would have to call the function for the index.
    "test_create_function_deterministic": "the server cannot call one_arg",
    # It dumps rows that it has not committed.
    "test_iterdump": "commit or roll back first",
}


@pytest.fixture(scope="module", params=[False, True], ids=["without-fk", "with-fk"])
def url(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    binary = request.getfixturevalue("rqlited_binary")
    options = NodeOptions(foreign_keys=request.param, raft_timeout="1s")
    with running_cluster(binary, tmp_path_factory.mktemp("cluster"), 3, options) as cluster:
        yield cluster.followers()[0].url


@pytest.mark.parametrize("name", unittest.defaultTestLoader.getTestCaseNames(smoke.SmokeTest))
def test_aiosqlite(name: str, url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    case, result = smoke.SmokeTest(name), unittest.TestResult()
    set_up, connect, stop = case.setUp, aiosqlite.connect, aiosqlite.Connection.stop

    def set_up_on_cluster() -> None:
        set_up()
        case.enterContext(redirect(case.db, url))

    def connect_first(database: Any, **options: Any) -> Any:
        monkeypatch.setattr(aiosqlite, "connect", connect)
        return connect(case.db if database == ":memory:" else database, **options)

    def stop_in_time(connection: Any) -> Any:
        # One test does not await `stop()`. If its loop closes before the connection, aiosqlite's
        # thread raises RuntimeError. The same happens with `sqlite3` if `close()` takes a few
        # milliseconds.
        case.addCleanup(connection._thread.join)
        return stop(connection)

    reset_server(url)
    monkeypatch.setattr(case, "setUp", set_up_on_cluster)
    monkeypatch.setattr(aiosqlite, "connect", connect_first)
    monkeypatch.setattr(aiosqlite.Connection, "stop", stop_in_time)
    case.run(result)
    for _, reason in result.skipped:
        pytest.skip(reason)
    errors = "".join(text for _, text in result.errors + result.failures)
    assert KNOWN[name] in errors if name in KNOWN else not errors, errors
