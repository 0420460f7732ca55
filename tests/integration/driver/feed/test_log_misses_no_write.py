"""The triggers log each changed row, whoever writes it and however SQLite resolves a conflict."""

from contextlib import closing
from itertools import count

import apsw
import pytest

import pyrqlite
from pyrqlite import Connection
from pyrqlite._database.schema_loader import renewed_schema
from pyrqlite._database.system_tables import capture_triggers, tracked_tables
from pyrqlite._transport.sans_io import Request
from tests.integration.driver.feed.consumer import Consumer, begin, catch_up, resets_in
from tests.support.clients import query
from tests.support.meter import count_requests
from tests.support.plain_http import download, execute_over_http
from tests.support.sqlite_oracle import open_serialized

TABLE = "CREATE TABLE t (id INTEGER PRIMARY KEY, a, b)"
ROWS = "INSERT INTO t VALUES (1, 'x', 1), (2, 'y', 2)"
LONG_KEY = ", ".join("abcdefgh")
# Each case has a table, its rows, and a write that a simpler trigger would miss or reject.
WRITES = {
    "or ignore": f"{TABLE}; {ROWS} | UPDATE OR IGNORE t SET a = 1; UPDATE OR IGNORE t SET a = 2",
    "or abort": f"{TABLE}; {ROWS} | UPDATE OR ABORT t SET a = 1; UPDATE OR ABORT t SET a = 2",
    "new key": f"{TABLE}; {ROWS} | UPDATE t SET id = 3 WHERE id = 1; UPDATE t SET oid = 4 WHERE id = 2",
    "all rows": f"{TABLE}; {ROWS} | DELETE FROM t",
    "unique": f"CREATE TABLE t (id INTEGER PRIMARY KEY, a UNIQUE, b); {ROWS} | REPLACE INTO t VALUES (3, 'x', 0)",
    "update": f"{TABLE}; CREATE UNIQUE INDEX i ON t (a); {ROWS} | UPDATE OR REPLACE t SET a = 'x' WHERE id = 2",
    "collation": f"{TABLE}; CREATE UNIQUE INDEX i ON t (a COLLATE NOCASE); {ROWS}"
    " | REPLACE INTO t VALUES (3, 'X', 0)",
    "expression": f"{TABLE}; CREATE UNIQUE INDEX i ON t (upper(a)); {ROWS} | REPLACE INTO t VALUES (3, 'X', 0)",
    "partial": f"{TABLE}; CREATE UNIQUE INDEX i ON t (a) WHERE b = 1; {ROWS}; INSERT INTO t VALUES (3, 'x', 3)"
    " | UPDATE OR REPLACE t SET b = 1 WHERE id = 3",
    "guarded expression": f"{TABLE}; CREATE UNIQUE INDEX i ON t (a ->> 'n') WHERE json_valid(a);"
    """ INSERT INTO t VALUES (1, '{"n":1}', 0)"""
    """ | INSERT INTO t VALUES (2, 'no JSON', 0); REPLACE INTO t VALUES (3, '{"n": 1}', 0)""",
    "default": f"CREATE TABLE t (id INTEGER PRIMARY KEY, a NOT NULL DEFAULT x UNIQUE, b); {ROWS}"
    " | REPLACE INTO t VALUES (3, NULL, 0)",
    "default key": "CREATE TABLE t (k TEXT NOT NULL DEFAULT 'x' PRIMARY KEY); INSERT INTO t VALUES ('a')"
    " | UPDATE OR REPLACE t SET k = NULL",
    "generated": f"CREATE TABLE t (id INTEGER PRIMARY KEY, a, b, g AS (b * 2) UNIQUE); {ROWS}"
    " | UPDATE OR REPLACE t SET b = 1 WHERE id = 2",
    "generated from two": "CREATE TABLE t (id INTEGER PRIMARY KEY, a, b, g AS (a || b) UNIQUE);"
    " INSERT INTO t VALUES (1, 'x', 'z'), (2, 'y', 'z') | UPDATE OR REPLACE t SET a = 'x' WHERE id = 2",
    "generated from a default": "CREATE TABLE t (id PRIMARY KEY, a NOT NULL DEFAULT 'x', g AS (a || 1) UNIQUE);"
    " INSERT INTO t VALUES (1, 'x') | REPLACE INTO t VALUES (2, NULL)",
    "generated from a text": "CREATE TABLE t (id INTEGER PRIMARY KEY, a INTEGER, g AS (quote(a)) UNIQUE);"
    " INSERT INTO t VALUES (1, 5), (2, 6)"
    " | REPLACE INTO t VALUES (3, '5'); UPDATE OR REPLACE t SET a = '6' WHERE id = 3",
    "rowid": f"CREATE TABLE t (id TEXT PRIMARY KEY, a, b); {ROWS} | REPLACE INTO t (oid, id) VALUES (1, 'z')",
    "other case": "CREATE TABLE t (k TEXT COLLATE NOCASE PRIMARY KEY); INSERT INTO t VALUES ('a'), ('b')"
    " | REPLACE INTO t VALUES ('A'); UPDATE t SET k = 'B' WHERE k = 'b'",
    "long key": f"CREATE TABLE t ({LONG_KEY}, PRIMARY KEY ({LONG_KEY})) WITHOUT ROWID;"
    " INSERT INTO t VALUES (1, 2, 3, 4, 5, 6, 7, 8) | UPDATE t SET h = 9",
    "named old": "CREATE TABLE old (id INTEGER PRIMARY KEY, a UNIQUE); INSERT INTO old VALUES (1, 1), (2, 2)"
    " | UPDATE OR REPLACE old SET a = 1 WHERE id = 2",
}


@pytest.mark.parametrize("case", WRITES.values(), ids=WRITES)
def test_external_write_is_logged(url: str, consumer: Consumer, case: str) -> None:
    setup, write = case.split(" | ")
    begin(url, consumer, setup)
    execute_over_http(url, write)
    assert resets_in(catch_up(url, consumer)) == []


def test_an_update_whose_cascade_deletes_its_own_row(fk_server: str) -> None:
    with closing(pyrqlite.connect(fk_server, autocommit=True)) as connection:
        consumer = Consumer(connection)
        table = "CREATE TABLE t (id INTEGER PRIMARY KEY, up REFERENCES t ON DELETE CASCADE)"
        begin(fk_server, consumer, table, "INSERT INTO t VALUES (1, NULL), (2, 1)")
        execute_over_http(fk_server, "UPDATE OR REPLACE t SET id = 1 WHERE id = 2", may_fail=True)
        assert catch_up(fk_server, consumer)


def test_later_trigger_with_raise_ignore_hides_no_change(url: str, consumer: Consumer) -> None:
    begin(url, consumer, TABLE)
    execute_over_http(url, "CREATE TRIGGER quiet AFTER INSERT ON t BEGIN SELECT RAISE(IGNORE); END")
    consumer.read()
    execute_over_http(url, ROWS)
    assert len(catch_up(url, consumer)) == 2


@pytest.mark.parametrize(
    ("migration", "resets"),
    [
        ("ALTER TABLE t ADD COLUMN c DEFAULT 5", ["t"]),
        ("CREATE UNIQUE INDEX i ON t (a); REPLACE INTO t VALUES (3, 'x', 0)", ["t"]),
        (f"DROP TABLE t; {TABLE}; INSERT INTO t VALUES (7, 7, 7)", ["t"]),
        ("DROP TABLE t", ["t"]),
        ("ALTER TABLE t RENAME TO Other", ["t", "Other"]),
        ("CREATE TABLE later AS SELECT 1 AS a", ["later"]),
        ("CREATE INDEX i ON t (a); CREATE VIEW v AS SELECT 1", []),
    ],
)
def test_ddl_resets_its_tables(
    url: str, consumer: Consumer, migration: str, resets: list[str]
) -> None:
    begin(url, consumer, TABLE, ROWS)
    execute_over_http(url, migration)
    assert resets_in(catch_up(url, consumer)) == resets


def test_the_log_has_keys_and_not_rows(url: str, consumer: Consumer) -> None:
    begin(url, consumer, TABLE)
    execute_over_http(url, "INSERT INTO t VALUES (1, 'secret', 0)")
    assert "secret" not in str(query(consumer.connection, "SELECT * FROM _pyrqlite_changes"))


def test_no_trigger_is_created_for_stale_schema(url: str, connection: Connection) -> None:
    execute_over_http(
        url, "CREATE TABLE t (id INTEGER PRIMARY KEY, a)", "CREATE UNIQUE INDEX i ON t (a)"
    )
    migrations = ["DROP INDEX i; ALTER TABLE t DROP COLUMN a"]
    applied: list[int] = []

    def migrate(request: Request) -> None:
        if not migrations:  # the next renewal would fix a wrong trigger, so write first
            applied.append(execute_over_http(url, "INSERT INTO t VALUES (NULL)", may_fail=True))
        elif b"CREATE TRIGGER" in (request.body or b""):
            execute_over_http(url, migrations.pop())

    count_requests(connection).before = migrate
    connection.admin.track("t")
    assert set(applied) == {1}


def test_a_renewal_does_not_undo_an_untrack(url: str, connection: Connection) -> None:
    execute_over_http(url, TABLE, "CREATE TABLE u (a)")
    connection.admin.track()
    execute_over_http(url, "DROP TABLE t", TABLE)
    untracks = [str(statement) for statement in tracked_tables.untrack("t")]

    def untrack(request: Request) -> None:
        if b"CREATE TRIGGER" in (request.body or b""):
            execute_over_http(url, *untracks)

    count_requests(connection).before = untrack
    assert list(
        capture_triggers.logged_tables(connection._run(renewed_schema(connection._session)))
    ) == ["u"]


@pytest.mark.parametrize("way", ["statements", "script", "transaction"])
def test_a_column_can_be_dropped_after_its_index(url: str, consumer: Consumer, way: str) -> None:
    begin(url, consumer, TABLE, ROWS, 'CREATE UNIQUE INDEX "By A" ON t (a)')
    statements = ['DROP INDEX main."by a"', "ALTER TABLE t DROP COLUMN a"]
    # Different options give this connection an empty schema cache.
    with closing(pyrqlite.connect(url, autocommit=way != "transaction", user="new")) as other:
        for statement in [";".join(statements)] if way == "script" else statements:
            (other.executescript if way == "script" else other.execute)(statement)
        other.commit()
    assert catch_up(url, consumer)[-1].row == (2, 2)


def test_an_insert_does_not_scan_its_table(url: str, consumer: Consumer) -> None:
    indexes = ["(a COLLATE NOCASE)", "(lower(a), b)", "(b) WHERE a > 0", "(-b) WHERE b > 0"]
    rows = "WITH n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n LIMIT 500) INSERT INTO t SELECT i, i, i FROM n"
    created = (f"CREATE UNIQUE INDEX i{n} ON t {index}" for n, index in enumerate(indexes))
    begin(url, consumer, TABLE, rows, *created)
    steps = count()
    with open_serialized(download(url)) as database:
        database.execute("SELECT * FROM t LIMIT 0").fetchall()
        database.set_progress_handler(lambda: next(steps) < 0, 100)
        database.execute("INSERT INTO t VALUES (0, 777, 777)")
    assert next(steps) < 6


def test_shadow_tables_get_no_triggers(url: str, consumer: Consumer) -> None:
    begin(url, consumer, TABLE, "CREATE VIRTUAL TABLE words USING fts5(a)")
    with open_serialized(download(url)) as database:
        database.config(apsw.SQLITE_DBCONFIG_DEFENSIVE, 1)
        with_triggers = (
            "SELECT DISTINCT tbl_name FROM sqlite_schema WHERE type = 'trigger' ORDER BY 1"
        )
        assert database.execute(with_triggers).get == ["_pyrqlite_changes", "t"]
    for name in ("words", "words_data"):
        with pytest.raises(pyrqlite.ProgrammingError, match="cannot be tracked"):
            consumer.connection.admin.track(name)


def test_the_log_trims_itself(
    url: str, consumer: Consumer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(capture_triggers, "KEPT_ROWS", 10)
    begin(url, consumer, TABLE, ROWS)
    for _ in range(4):
        execute_over_http(url, *["UPDATE t SET b = b + 1"] * 4)
        assert len(catch_up(url, consumer)) == 2
    execute_over_http(url, *["UPDATE t SET b = b + 1"] * 10)
    assert query(consumer.connection, "SELECT count(*) < 20 FROM _pyrqlite_changes") == [(1,)]
    with pytest.raises(pyrqlite.PositionLostError, match="have expired"):
        consumer.read()


def test_dropped_log_is_recreated(url: str, consumer: Consumer) -> None:
    begin(url, consumer, TABLE)
    execute_over_http(url, "DROP TABLE _pyrqlite_changes")
    with pytest.raises(pyrqlite.PositionLostError):
        consumer.read()
    execute_over_http(url, ROWS)
