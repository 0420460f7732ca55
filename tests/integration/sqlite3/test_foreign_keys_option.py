"""The `foreign_keys` option, and the warning for a connection that bypasses `-fk` by default."""

import sys
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import create_engine

import pyrqlite
from pyrqlite import sqlite3
from pyrqlite._database.writes import foreign_key_choice
from tests.support.redirecting import run
from tests.support.servers import RunningServer

SCHEMA = """
CREATE TABLE user (id INTEGER PRIMARY KEY);
CREATE TABLE note (user INTEGER REFERENCES user ON DELETE CASCADE);
CREATE TABLE visit (page TEXT);
INSERT INTO user VALUES (1);
INSERT INTO note VALUES (1);
"""
ORPHAN = "INSERT INTO note VALUES (7)"
each_way_to_write = pytest.mark.parametrize(
    ("level", "method"), [("", "execute"), (None, "execute"), ("", "executescript")]
)


def create_tables(url: str) -> None:
    with closing(pyrqlite.connect(url)) as connection:
        connection.executescript(SCHEMA)


def assert_enforced(connection: Any) -> None:
    connection.executescript(SCHEMA)
    assert connection.execute("PRAGMA foreign_keys").fetchall() == [(1,)]
    with pytest.raises(sqlite3.IntegrityError):
        connection.execute(ORPHAN)

    connection.execute("DELETE FROM user")
    connection.commit()
    assert connection.execute("SELECT * FROM note").fetchall() == []


@pytest.mark.parametrize("autocommit", [sqlite3.LEGACY_TRANSACTION_CONTROL, False, True])
def test_option_on_a_server(fk_server: str, autocommit: int) -> None:
    with closing(sqlite3.connect(f"{fk_server}?foreign_keys=on", autocommit=autocommit)) as opened:
        assert_enforced(opened)


@pytest.mark.parametrize(
    "connect", [pyrqlite.connect, sqlite3.connect, partial(sqlite3.connect, uri=True)]
)
@pytest.mark.parametrize("target", [":memory:", "file:{}/app.db"])
def test_option_on_an_embedded_database(
    connect: Callable[[str], Any], target: str, tmp_path: Path
) -> None:
    with closing(connect(f"{target.format(tmp_path)}?foreign_keys=on")) as connection:
        assert_enforced(connection)
    assert not list(tmp_path.glob("*foreign_keys*"))


@pytest.mark.parametrize("scheme", ["rqlite", "sqlite+rqlite"])
def test_option_on_an_embedded_engine(scheme: str) -> None:
    engine = create_engine(f"{scheme}:///:memory:?foreign_keys=on")
    with closing(engine.raw_connection()) as connection:
        assert_enforced(connection)
    engine.dispose()


@pytest.mark.main
@pytest.mark.every_case
@each_way_to_write
def test_option_works_without_the_server_flag(
    server: RunningServer, level: str | None, method: str
) -> None:
    create_tables(server.url)
    with closing(sqlite3.connect(server.url, isolation_level=level, foreign_keys=True)) as opened:
        with pytest.raises(sqlite3.IntegrityError, match="FOREIGN KEY"):
            getattr(opened, method)(ORPHAN)
        opened.commit()
        assert opened.execute("SELECT * FROM note").fetchall() == [(1,)]


class TestWarning:
    @pytest.fixture(autouse=True)
    def new_process(self, fk_server: str) -> None:
        create_tables(fk_server)
        foreign_key_choice._warn_once.cache_clear()

    @each_way_to_write
    def test_default_is_logged_once(
        self, fk_server: str, level: str | None, method: str, caplog: pytest.LogCaptureFixture
    ) -> None:
        for _ in range(2):
            with closing(sqlite3.connect(fk_server, isolation_level=level)) as connection:
                getattr(connection, method)(ORPHAN)
                connection.commit()
        assert caplog.text.count("Foreign keys are not enforced") == 1

    @pytest.mark.parametrize(
        ("options", "statements", "warns"),
        [
            ({"foreign_keys": False}, [ORPHAN], False),
            ({}, ["PRAGMA foreign_keys = OFF", ORPHAN], False),
            ({}, ["PRAGMA foreign_keys = ON", "DELETE FROM user"], False),
            ({}, ["SELECT * FROM note", "INSERT INTO visit VALUES ('/')"], False),
            ({"autocommit": False}, ["PRAGMA foreign_keys = OFF", ORPHAN], False),
            ({"autocommit": False}, ["PRAGMA foreign_keys = ON", ORPHAN], True),
        ],
    )
    def test_only_an_unintended_bypass_is_logged(
        self,
        fk_server: str,
        options: dict[str, Any],
        statements: list[str],
        warns: bool,
        caplog: pytest.LogCaptureFixture,
    ) -> None:
        with closing(sqlite3.connect(fk_server, **options)) as connection, connection:
            for statement in statements:
                connection.execute(statement)
        assert ("Foreign keys are not enforced" in caplog.text) == warns


@pytest.mark.parametrize("sql", ["DELETE FROM user", "REPLACE INTO user VALUES (1)"])
def test_skipped_cascade_is_logged_without_fk(
    server: RunningServer, sql: str, caplog: pytest.LogCaptureFixture
) -> None:
    create_tables(server.url)
    foreign_key_choice._warn_once.cache_clear()
    with closing(sqlite3.connect(server.url, isolation_level=None)) as connection:
        connection.execute("INSERT INTO user VALUES (2)")
        assert "Foreign keys are not enforced" not in caplog.text

        connection.execute(sql)
        assert "Foreign keys are not enforced" in caplog.text


def test_option_on_an_open_embedded_database(tmp_path: Path) -> None:
    target = f"file:{tmp_path}/app.db"
    with (
        closing(pyrqlite.connect(target)),
        closing(pyrqlite.connect(f"{target}?foreign_keys=on")) as second,
    ):
        second.executescript("CREATE TABLE t (id INTEGER PRIMARY KEY, up REFERENCES t)")
        with pytest.raises(pyrqlite.IntegrityError):
            second.execute("INSERT INTO t VALUES (1, 2)")


@pytest.mark.parametrize(
    "query",
    ["timeout=3&foreign_keys=on", "timeout=3", "foreign_key=on", "foreign-keys=on", "foreign_keys"],
)
def test_option_does_not_become_part_of_a_file_name(tmp_path: Path, query: str) -> None:
    with pytest.raises(pyrqlite.InterfaceError, match="keyword arguments"):
        pyrqlite.connect(f"file:{tmp_path}/app.db?{query}")


def test_question_mark_alone_is_part_of_a_file_name(tmp_path: Path) -> None:
    create_tables(f"file:{tmp_path}/why?.db")
    assert (tmp_path / "why?.db").exists()


def test_redirected_program_gets_no_warning(
    fk_server: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    create_tables(fk_server)

    program = f"import sqlite3; sqlite3.connect('app.db').executescript({ORPHAN!r})"
    finished = run(fk_server, sys.executable, "-c", program)

    assert finished.returncode == 0, finished.stderr
    assert "Foreign keys" not in finished.stderr
