"""New connections and test databases behave as they do with Django's built-in backends."""

from contextlib import closing
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from django.db import OperationalError, connections

import pyrqlite
from django_rqlite.base import DatabaseWrapper
from tests.support.fake_clock import FakeClock
from tests.support.servers import RestartingServer


def wrapper(alias: str = "new", **settings: Any) -> Any:
    return DatabaseWrapper({**connections["other"].settings_dict, **settings}, alias)


def pings_of_connecting(url: str, **options: Any) -> int:
    real = pyrqlite.Connection.ping
    with (
        mock.patch.object(pyrqlite.Connection, "ping", autospec=True, side_effect=real) as ping,
        closing(wrapper(NAME=url, OPTIONS=options)) as connection,
    ):
        connection.ensure_connection()
    return ping.call_count


def test_init_command_runs(url: str) -> None:
    options = {"init_command": "PRAGMA journal_mode=WAL; PRAGMA busy_timeout=1234; "}
    with closing(wrapper(NAME=url, OPTIONS=options)) as connection:
        connection.creation._destroy_test_db(url, 0)
        assert connection.cursor().execute("PRAGMA busy_timeout").fetchone() == (1234,)


def test_usual_init_command_costs_no_request(url: str, caplog: pytest.LogCaptureFixture) -> None:
    command = """
        PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; PRAGMA mmap_size = 134217728;
        PRAGMA journal_size_limit = 27103364; PRAGMA cache_size = 2000;
    """
    pings_of_connecting(url)
    with caplog.at_level("DEBUG", "pyrqlite"):
        pings_of_connecting(url, init_command=command)
    assert "/db/" not in caplog.text


def test_is_usable_before_a_query(url: str) -> None:
    with closing(wrapper(NAME=url)) as connection:
        assert connection.is_usable()
    assert not wrapper(NAME="http://127.0.0.1:1").is_usable()


def test_connecting_pings_only_after_an_idle_period(url: str, fake_clock: FakeClock) -> None:
    assert [pings_of_connecting(url) for _ in range(2)] == [0, 0]
    fake_clock.advance(4)
    assert [pings_of_connecting(url) for _ in range(2)] == [1, 0]


@pytest.mark.parametrize("stale", [{"level": "none"}, {"freshness": "1m"}])
def test_no_ping_if_the_replica_may_be_stale(
    url: str, fake_clock: FakeClock, tmp_path: Path, stale: dict[str, str]
) -> None:
    for _ in range(2):
        assert pings_of_connecting(url, replica=tmp_path / "replica.db", **stale) == 0
        fake_clock.advance(4)


@pytest.mark.parametrize("use", ["cursor", "get_autocommit", "get_database_version"])
def test_queries_wait_for_a_restart_but_health_checks_do_not(
    tmp_path: Path, fake_clock: FakeClock, use: str
) -> None:
    with closing(RestartingServer(tmp_path)) as server:
        settings: dict[str, Any] = {"NAME": server.url, "OPTIONS": {"retry": server.policy}}
        with closing(wrapper(**settings)) as connection:
            connection.ensure_connection()
        server.stop()
        fake_clock.advance(4)
        with closing(wrapper(**settings)) as connection:
            assert not connection.is_usable()
            assert server.waits == 0
            getattr(connection, use)()
            assert server.waits == 2


@pytest.mark.slow
@pytest.mark.rqlited
def test_connecting_fails_without_the_cluster(rqlited_factory: Any) -> None:
    node = rqlited_factory()
    pings_of_connecting(node.url, timeout=2)
    node.kill()
    with pytest.raises(OperationalError):
        pings_of_connecting(node.url, timeout=2)


@pytest.mark.parametrize(
    ("host", "name", "test_name"),
    [
        ("node", "", "test__gw0"),
        ("node", "app", "testing_gw0"),
        ("node", "", ":memory:_gw0"),
        ("", ":memory:", "test_:memory:_gw0"),
        ("", "http://node", "test_http://node_gw0"),
    ],
)
def test_aliases_have_their_own_test_databases(host: str, name: str, test_name: str) -> None:
    a, b = (
        wrapper(alias, HOST=host, NAME=name, TEST={"NAME": test_name}).creation for alias in "ab"
    )
    assert a.test_db_signature() != b.test_db_signature()
    assert a._create_test_db(0, autoclobber=True) == ":memory:"
