"""A write with `queue=True, wait=True` follows the queued writes, and is stored or raises."""

from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
import requests

import pyrqlite
from tests.support.meter import count_requests
from tests.support.servers import RunningServer, Server, reset_server

pytestmark = pytest.mark.main


def test_conflict_with_a_queued_write_raises(server: RunningServer) -> None:
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.execute("CREATE TABLE tag (name TEXT PRIMARY KEY)")
        connection.execute("INSERT INTO tag VALUES ('a')", queue=True)
        with pytest.raises(pyrqlite.IntegrityError):
            connection.execute("INSERT INTO tag VALUES ('a')", queue=True, wait=True)
        connection.execute("INSERT INTO tag VALUES ('b')", queue=True, wait=True)
        assert connection.execute("SELECT * FROM tag").fetchall() == [("a",), ("b",)]
        assert connection.execute("SELECT last_insert_rowid(), changes()").fetchone() == (2, 1)


def test_awaited_write_with_returning_expression(server: RunningServer) -> None:
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.execute("CREATE TABLE tag (name TEXT PRIMARY KEY)")
        insert = "INSERT INTO tag VALUES ('a') RETURNING upper(name)"
        assert connection.execute(insert, queue=True, wait=True).fetchall() == [("A",)]
        assert connection.execute("SELECT * FROM tag").fetchall() == [("a",)]


@pytest.mark.parametrize("source", ["user", "auth", "header", "netrc", "nowhere"])
def test_connection_with_credentials_avoids_the_queue(
    embedded_server: Server, source: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    reset_server(embedded_server.url)
    monkeypatch.setenv("NETRC", str(tmp_path / "netrc"))
    session = requests.Session()
    options: dict[str, Any] = {"session": session, "autocommit": True}
    if source == "user":
        options.update(user="app", password="secret")
    elif source == "auth":
        session.auth = ("app", "secret")
    elif source == "header":
        session.headers["authorization"] = "Basic YXBwOnNlY3JldA=="
    elif source == "netrc":
        (tmp_path / "netrc").write_text("default login app password secret")

    with session, closing(pyrqlite.connect(embedded_server.url, **options)) as connection:
        connection.execute("CREATE TABLE tag (name TEXT PRIMARY KEY)")
        sent = count_requests(connection)
        connection.executemany("INSERT INTO tag VALUES (?)", [["a"], ["b"]], queue=True)
        connection.execute("INSERT INTO tag VALUES ('c')", queue=True, wait=True)
        assert connection.execute("SELECT count(*) FROM tag").fetchall() == [(3,)]

    has_queued = any("queue" in request.parameters for request in sent.requests)
    assert has_queued == (source == "nowhere")


def test_queued_write_with_credentials_ignores_the_lock(server: RunningServer) -> None:
    options: dict[str, Any] = {"user": "app", "password": "secret", "autocommit": True}
    with (
        closing(pyrqlite.connect(server.url, **options)) as holder,
        closing(pyrqlite.connect(server.url, **options)) as audit,
    ):
        holder.execute("CREATE TABLE visit (page TEXT)")
        holder.execute("BEGIN IMMEDIATE")
        audit.execute("INSERT INTO visit VALUES ('/')", queue=True)
        with pytest.raises(pyrqlite.OperationalError, match="locked"):
            audit.execute("INSERT INTO visit VALUES ('/')", queue=True, wait=True)

        holder.rollback()
        assert holder.execute("SELECT count(*) FROM visit").fetchone() == (1,)
