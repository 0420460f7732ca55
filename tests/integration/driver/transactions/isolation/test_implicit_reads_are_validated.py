"""Validation covers data that a statement reads without naming it."""

from typing import Any

import pytest

from pyrqlite import Connection, NotSupportedError, SerializationError
from pyrqlite._database.prepare import prepare
from tests.support.clients import query
from tests.support.fake_clock import FakeClock
from tests.support.io_modes import sync_only

io_mode = sync_only  # these tests do not depend on the I/O mode
pytestmark = pytest.mark.filterwarnings("ignore::pyrqlite.DeterminismWarning")

NEW = "CREATE TABLE IF NOT EXISTS new (id INTEGER PRIMARY KEY, a INTEGER, b TEXT)"
NAMED = "CREATE TABLE named (name TEXT PRIMARY KEY, n)"
# The setup, the transaction's statements, and another client's write before the commit.
CASES = {
    "own index": (
        "",
        ["CREATE INDEX by_a ON t(a)", "SELECT * FROM t WHERE a = 1"],
        ["INSERT INTO t VALUES (1, 1, '')"],
    ),
    "renamed table": (
        "",
        ["ALTER TABLE main.t RENAME TO new", "SELECT * FROM new"],
        ["INSERT INTO t VALUES (1, 1, '')"],
    ),
    "renamed column": (
        "",
        ["ALTER TABLE u RENAME name TO title", "SELECT * FROM u WHERE title = 'a'"],
        ["INSERT INTO u VALUES (1, 'a', 1)"],
    ),
    "table that both create": (
        "",
        [NEW, "INSERT INTO new (a) VALUES (1)"],
        [NEW, "INSERT INTO new (a) VALUES (2)"],
    ),
    "new trigger": (
        "INSERT INTO t VALUES (1, 1, '')",
        ["UPDATE t SET a = 2"],
        ["CREATE TRIGGER g BEFORE UPDATE ON t BEGIN SELECT RAISE(IGNORE); END"],
    ),
    "rowid of an own row": (
        NAMED,
        ["INSERT INTO named VALUES ('a', 1)", "SELECT rowid FROM named WHERE name = 'a'"],
        ["INSERT INTO named VALUES ('b', 1)"],
    ),
    "stored rowid of an own row": (
        NAMED,
        [
            "INSERT INTO named VALUES ('a', 1)",
            "UPDATE named SET n = oid WHERE name = 'a' RETURNING n",
        ],
        ["INSERT INTO named VALUES ('b', 1)"],
    ),
    "full text of a view": (
        "CREATE VIEW v AS SELECT * FROM t; CREATE VIRTUAL TABLE f USING fts5(b, content=v, content_rowid=id)",
        ["SELECT b FROM f"],
        ["INSERT INTO t VALUES (1, 1, 'a')"],
    ),
    "undone index": (
        "INSERT INTO plain VALUES (1, 1)",
        ["SAVEPOINT s", "CREATE UNIQUE INDEX by_x ON plain(x)", "ROLLBACK TO s"],
        ["INSERT INTO plain VALUES (1, 1)"],
    ),
    "undone insert": (
        "INSERT INTO plain VALUES (1, 1)",
        ["SAVEPOINT s", "INSERT INTO plain VALUES (1, 1)", "ROLLBACK TO s"],
        ["CREATE UNIQUE INDEX by_x ON plain(x)"],
    ),
}


@pytest.fixture(autouse=True)
def only_versions(fake_clock: FakeClock) -> None:
    """Otherwise commits would recheck old reads, regardless of the version table."""
    fake_clock.be_fast()


@pytest.mark.parametrize("case", CASES)
def test_a_change_is_a_conflict(client: Connection, other: Connection, case: str) -> None:
    script, own, others = CASES[case]
    other.executescript(script)
    for sql in own:
        client.execute(sql)
    client.execute("INSERT INTO k VALUES ('done', 1)")
    for sql in others:
        other.execute(sql)
    with pytest.raises(SerializationError):
        client.commit()


@pytest.mark.parametrize("more", [0, 200])
@pytest.mark.parametrize("key", ["NULL", ":key"])
def test_keys_generated_by_sqlite_for_many_rows(
    client: Connection, other: Connection, key: str, more: int
) -> None:
    with client.pipeline():
        rows = [{"key": None, "name": str(name)} for name in ("a", "b", *range(more))]
        client.executemany(f"INSERT INTO u (id, name) VALUES ({key}, :name)", rows)
    assert query(client, "SELECT id FROM u WHERE name = 'b'") == [(2,)]
    other.execute("INSERT INTO u (name) VALUES ('c')")
    with pytest.raises(SerializationError):
        client.commit()


@pytest.mark.parametrize("rows", ["* FROM t", "1, 1, 1 FROM (SELECT 1 AS a) JOIN t USING (a)"])
def test_rows_that_are_copied_to_a_new_table(
    client: Connection, other: Connection, rows: str
) -> None:
    other.execute("INSERT INTO t VALUES (1, 1, '')")
    client.execute(NEW)
    assert client.execute(f"INSERT INTO new SELECT {rows}").rowcount == 1
    assert client.execute("INSERT INTO new (a) VALUES (2)").lastrowid == 2


def test_rows_that_a_new_trigger_copies(client: Connection, other: Connection) -> None:
    other.execute("INSERT INTO t VALUES (1, 1, '')")
    client.execute(NEW)
    client.execute("CREATE TABLE start (n)")
    client.execute(
        "CREATE TRIGGER g AFTER INSERT ON start BEGIN "
        "INSERT INTO new SELECT 1, 1, 1 FROM (SELECT 1 AS a) JOIN t USING (a); END"
    )
    client.execute("INSERT INTO start VALUES (1)")
    assert client.execute("DELETE FROM new").rowcount == 1


def test_undone_insert_is_validated_after_log_overflows(
    client: Connection, other: Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("pyrqlite._transaction.log.statement_log._MAX_READ_ONLY_ENTRIES", 1)
    client.execute("SAVEPOINT s")
    client.execute("INSERT INTO t VALUES (1, 1, '')")
    client.execute("ROLLBACK TO s")
    client.execute("INSERT INTO plain VALUES ('the key was free', 1)")
    other.execute("INSERT INTO t VALUES (1, 1, '')")
    with pytest.raises(SerializationError):
        client.commit()


def test_write_conflicts_if_another_thread_changes_its_schema(
    client: Connection, other: Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With the old schema, the write would not bump the version for the new index value."""

    def interrupted(*arguments: Any) -> Any:
        monkeypatch.setattr("pyrqlite._database.writes.autocommit.prepare", prepare)
        client.execute("CREATE INDEX by_a ON t(a)")
        client.commit()
        assert query(client, "SELECT * FROM t WHERE a = 1") == []
        return prepare(*arguments)

    monkeypatch.setattr("pyrqlite._database.writes.autocommit.prepare", interrupted)
    other.execute("INSERT INTO t VALUES (1, 1, '')")
    client.execute("INSERT INTO k VALUES ('done', 1)")
    with pytest.raises(SerializationError):
        client.commit()


@pytest.mark.parametrize("call", ["last_insert_rowid()", "changes()"])
def test_counts_are_unknown_after_pipeline(client: Connection, call: str) -> None:
    with client.pipeline():
        client.execute("INSERT INTO t (a) VALUES (1)")
        with pytest.raises(NotSupportedError, match="not known"):
            client.execute(f"INSERT INTO plain VALUES ({call}, 1)")
    client.execute("INSERT INTO u VALUES (1, 'a', 1)")
    assert query(client, f"SELECT {call}") == [(1,)]
