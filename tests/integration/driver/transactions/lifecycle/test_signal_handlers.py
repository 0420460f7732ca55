"""A signal handler that commits, or raises an exception, in the middle of a call."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any
from unittest.mock import Mock

import pytest

import pyrqlite
from rqlite_embedded._api.service import Service
from rqlite_embedded._store.session import SqliteSession

INSERT = "INSERT INTO reading VALUES (1)"
COUNT = "SELECT count(*) FROM reading"


class TimeLimit(Exception):
    pass


@pytest.fixture
def connection() -> Iterator[pyrqlite.Connection]:
    with closing(pyrqlite.connect(":memory:app", autocommit=True)) as opened:
        opened.execute("CREATE TABLE reading (value)")
        yield opened


def before_next_request(monkeypatch: pytest.MonkeyPatch, handler: Callable[[], object]) -> None:
    stream = Service.stream

    def interrupted(*args: Any) -> Any:
        monkeypatch.setattr(Service, "stream", stream)
        handler()
        return stream(*args)

    monkeypatch.setattr(Service, "stream", interrupted)


@pytest.mark.parametrize(("begin", "end"), [("BEGIN", "COMMIT"), ("SAVEPOINT s", "RELEASE s")])
def test_commit_during_a_commit_is_refused(
    connection: pyrqlite.Connection, monkeypatch: pytest.MonkeyPatch, begin: str, end: str
) -> None:
    def handler() -> None:
        with pytest.raises(pyrqlite.OperationalError, match="set a flag"):
            connection.commit()
        with ThreadPoolExecutor() as pool:  # other threads may still share the connection
            pool.submit(connection.commit).result()

    connection.execute(begin)
    connection.execute(INSERT)
    before_next_request(monkeypatch, handler)
    connection.execute(end)
    connection.commit()
    assert connection.execute(COUNT).fetchall() == [(1,)]


@pytest.mark.parametrize("error", [TimeLimit, TimeoutError, RuntimeError])
@pytest.mark.parametrize(("owner", "method"), [(Service, "stream"), (SqliteSession, "execute")])
def test_exception_passes_through_the_embedded_server(
    connection: pyrqlite.Connection, error: type[Exception], owner: type, method: str
) -> None:
    connection.execute(INSERT)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(owner, method, Mock(side_effect=error))
        with pytest.raises(error):
            connection.execute(INSERT)
    connection.rollback()
    connection.execute(INSERT)
    assert connection.execute(COUNT).fetchall() == [(2,)]
