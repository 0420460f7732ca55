"""Integrity checks of a database and of a full-text index, in and outside transactions."""

import sqlite3
from contextlib import closing

import pytest

import pyrqlite.sqlite3
from pyrqlite import InvalidStatementError, NotSupportedError
from tests.support.clients import query
from tests.support.io_modes import sync_only
from tests.support.meter import measure

io_mode = sync_only

CHECK = "INSERT INTO note (note) VALUES ('integrity-check')"


@pytest.fixture
def schema_script():
    return """
        CREATE VIRTUAL TABLE note USING fts5(body);
        CREATE TABLE visit (page);
        CREATE VIEW pages AS SELECT page FROM visit;
        CREATE TRIGGER add_page INSTEAD OF INSERT ON pages BEGIN
            INSERT INTO visit VALUES (new.page);
        END;
    """


def test_database_after_writes_to_a_view_and_a_new_table(client):
    client.execute("INSERT INTO pages VALUES ('home')")
    client.execute("CREATE TABLE new (a)")
    with client.pipeline():
        client.execute("INSERT INTO new VALUES (1)")

    assert query(client, "PRAGMA quick_check") == [("ok",)]


def test_level_none_checks_the_node_that_it_reaches(other):
    query(other, "SELECT * FROM visit")

    cost = measure(lambda: other.execute("PRAGMA quick_check", level="none"))

    assert "level=none" in cost.requests[0].target


def test_index_in_a_transaction_that_has_only_read(client):
    query(client, "SELECT * FROM visit")

    assert client.execute(CHECK).rowcount == 1


def test_index_that_another_process_has_just_created(connect, other):
    other.execute("INSERT INTO visit VALUES ('home')")
    connect(process=1, autocommit=True).execute("CREATE VIRTUAL TABLE memo USING fts5(body)")

    cost = measure(lambda: other.execute(CHECK.replace("note", "memo")))

    assert not any(request.target.startswith("/db/execute") for request in cost.requests)


def test_missing_index(other):
    with pytest.raises(InvalidStatementError, match="no such table: memo"):
        other.execute(CHECK.replace("note", "memo"))


def test_command_among_other_commands_is_refused(other):
    with pytest.raises(NotSupportedError, match="as a single row"):
        other.executemany("INSERT INTO note (note) VALUES (?)", [["rebuild"], ["integrity-check"]])


@pytest.mark.every_case
@pytest.mark.parametrize(
    "sql",
    [
        "PRAGMA integrity_check",
        "PRAGMA quick_check(1)",
        "PRAGMA main.integrity_check",
        "PRAGMA integrity_check(visit)",
        "SELECT * FROM pragma_quick_check",
    ],
)
def test_attached_files_are_checked(server, tmp_path, sql):
    with (
        closing(sqlite3.connect(":memory:")) as oracle,
        closing(pyrqlite.sqlite3.connect(server.url)) as ours,
    ):
        for connection in oracle, ours:
            connection.execute("CREATE TABLE IF NOT EXISTS visit (page)")
        for name, rows in ("sound", "(1)"), ("damaged", "(-1), (-2)"):
            with closing(sqlite3.connect(tmp_path / name)) as file:
                file.executescript(f"""
                    CREATE TABLE stock (n CHECK (n >= 0)); PRAGMA ignore_check_constraints = ON;
                    INSERT INTO stock VALUES {rows}
                """)
            for connection in oracle, ours:
                connection.execute(f"ATTACH ? AS {name}", (str(tmp_path / name),))

            assert ours.execute(sql).fetchall() == oracle.execute(sql).fetchall()
