"""`PRAGMA auto_vacuum` and `PRAGMA incremental_vacuum` free as many pages as on a file."""

from __future__ import annotations

import sqlite3 as standard
from collections.abc import Iterator
from contextlib import closing
from operator import methodcaller
from pathlib import Path

import pytest

from pyrqlite import sqlite3
from tests.support.clients import query
from tests.support.servers import RunningServer
from tests.support.sqlite3_comparison import Compare


@pytest.fixture
def mail(server: RunningServer, tmp_path: Path) -> Iterator[sqlite3.Connection]:
    with closing(standard.connect(tmp_path / "mail.db")) as file:
        file.executescript(
            "PRAGMA auto_vacuum = INCREMENTAL; CREATE TABLE mail (body); "
            "INSERT INTO mail VALUES (zeroblob(500000))"
        )
    with closing(sqlite3.connect(server.url)) as connection:
        connection.admin.load(tmp_path / "mail.db")
        yield connection


def free_pages(connection: sqlite3.Connection) -> int:
    [(pages,)] = query(connection, "PRAGMA freelist_count")
    return int(pages)


def test_a_number_of_pages(mail: sqlite3.Connection, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pyrqlite._database.writes.incremental_vacuum._PAGES_PER_REQUEST", 20)
    with mail:
        mail.execute("DELETE FROM mail")

    before = free_pages(mail)
    query(mail, "PRAGMA incremental_vacuum(50)")
    assert free_pages(mail) == before - 50


def test_after_the_deletes_of_a_script(mail: sqlite3.Connection) -> None:
    mail.executescript("DELETE FROM mail; PRAGMA incremental_vacuum")
    assert free_pages(mail) == 0


def test_after_the_deletes_of_a_transaction(mail: sqlite3.Connection) -> None:
    with mail:
        mail.execute("DELETE FROM mail")
        query(mail, "PRAGMA incremental_vacuum(0)")
    assert free_pages(mail) == 0


def test_the_mode_of_a_new_database(server: RunningServer) -> None:
    with closing(sqlite3.connect(server.url)) as connection:
        connection.executescript("""
            PRAGMA auto_vacuum = FULL;
            CREATE TABLE mail AS SELECT zeroblob(500000) AS body;
            DELETE FROM mail
        """)
        assert query(connection, "PRAGMA auto_vacuum") == [(1,)]
        assert free_pages(connection) == 0
        connection.executescript("PRAGMA auto_vacuum = NONE; VACUUM")


def test_the_mode_of_a_database_with_tables(compare: Compare) -> None:
    for mode in ("INCREMENTAL", 1, "none"):
        for sql in (f"PRAGMA auto_vacuum = {mode}", "VACUUM"):
            compare(methodcaller("execute", sql))
            compare(methodcaller("execute", "PRAGMA auto_vacuum"))
