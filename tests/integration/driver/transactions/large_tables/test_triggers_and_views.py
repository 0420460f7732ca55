"""Common triggers and views run in the sandbox, with SQLite's results and the same conflicts."""

import pytest

from pyrqlite import Connection, SerializationError
from tests.integration.driver.with_replica import nodes_only
from tests.support.clients import query
from tests.support.sqlite_oracle import Mirrored, fill

ROWID = "id INTEGER PRIMARY KEY, shop INT)"
TEXT = "id TEXT PRIMARY KEY, shop INT)"
COMPOSITE = "id INT, shop INT, PRIMARY KEY (shop, id)) WITHOUT ROWID"
SEVERAL = "UPDATE doc SET n = n + 1 WHERE shop = 7"
READ = "SELECT * FROM doc WHERE shop IN (7, 8)"
OUTBOX = (
    "CREATE TABLE outbox (id INTEGER PRIMARY KEY, doc UNIQUE); INSERT INTO outbox VALUES (4, 1);"
)
VIEWS = """
    CREATE VIEW early AS SELECT * FROM doc WHERE shop IN (7, 8, 9);
    CREATE VIEW totals AS SELECT shop, sum(n) AS n FROM early GROUP BY shop
"""


def docs(key: str = ROWID, step: str = "SELECT 1") -> str:
    return f"""
        CREATE TABLE doc (n, v, {key};
        CREATE INDEX by_shop ON doc (shop, n DESC);
        {fill("doc", 600, "i, 0, i, i % 60")}
        CREATE TRIGGER added AFTER INSERT ON doc BEGIN {step}; END;
        CREATE TRIGGER saved AFTER UPDATE OF n ON doc BEGIN {step}; END;
    """


@pytest.mark.parametrize(
    ("key", "where"),
    [
        (ROWID, "id = new.id"),
        (ROWID, "new.id = doc.id AND v < 2"),
        (ROWID, "rowid = new.rowid"),
        (ROWID, "rowid = new.id"),
        (ROWID, "id = new.rowid"),
        (TEXT, "id = new.id"),
        (TEXT, "rowid = new.rowid"),
        (TEXT, "v < 2 AND rowid = new.rowid AND n > 100 AND shop IS new.shop"),
        (COMPOSITE, "id = new.id AND shop = new.shop"),
    ],
)
def test_trigger_updates_its_own_row(both: Mirrored, key: str, where: str) -> None:
    both.begin(docs(key, f"UPDATE doc SET v = v + 1 WHERE {where}"))
    for sql in (SEVERAL, "INSERT INTO doc VALUES (500, 0, 700, 7)", SEVERAL, SEVERAL, READ):
        both.run(sql)

    assert both.dry_runs == 0
    assert sum(both.fetched) < 50
    both.run("COMMIT")
    both.run(READ)


@pytest.mark.parametrize(
    ("key", "change"),
    [
        (COMPOSITE, "v = new.id WHERE shop = new.shop"),
        (ROWID, "v = new.id WHERE id = new.shop"),
        (ROWID, "v = new.id WHERE id = new.id OR id = 8"),
        (ROWID, "v = new.id WHERE new.id = new.id AND shop = 8"),
        (ROWID, "v = (SELECT max(v) + 1 FROM doc WHERE shop = 7) WHERE id = new.id"),
        (ROWID, "id = -id WHERE id = new.id"),
        (TEXT, "v = 1 WHERE rowid = new.id"),
        (TEXT, "v = rowid WHERE rowid = new.rowid"),
        (TEXT, "v = 1 WHERE rowid = new.rowid AND rowid > 300"),
    ],
)
def test_trigger_that_depends_on_more_runs_on_the_server(
    both: Mirrored, key: str, change: str
) -> None:
    both.begin(docs(key, f"UPDATE doc SET {change}"))
    both.run(SEVERAL)

    assert both.dry_runs == 1
    both.run(READ)


def test_trigger_updates_the_same_rowid_in_another_table(both: Mirrored) -> None:
    counters = "CREATE TABLE counter (id INTEGER PRIMARY KEY, saves);" + fill(
        "counter", 600, "i, 0"
    )
    both.begin(
        counters + docs(TEXT, "UPDATE counter SET saves = saves + 1 WHERE rowid = new.rowid")
    )

    both.run("UPDATE doc SET n = 0 WHERE id = '7'")
    both.run("SELECT * FROM counter WHERE id IN (7, 8)")


def test_key_of_old_and_new_values_finds_another_row(both: Mirrored) -> None:
    both.begin(f"""
        {docs(COMPOSITE)}
        CREATE TRIGGER moved AFTER UPDATE OF shop ON doc BEGIN
            UPDATE doc SET v = v + 1 WHERE shop = old.shop AND id = new.id;
        END
    """)

    both.run("UPDATE doc SET shop = 8, id = 67 WHERE shop = 7 AND id = 7")
    both.run(READ)


@pytest.mark.parametrize("key", [ROWID, TEXT])
def test_version_that_was_seen_conflicts(both: Mirrored, other: Connection, key: str) -> None:
    both.begin(docs(key, "UPDATE doc SET v = v + 1 WHERE rowid = new.rowid"))
    both.run(SEVERAL)
    both.run("SELECT v FROM doc WHERE id = 7")

    other.execute("UPDATE doc SET n = n WHERE id = 7")
    with pytest.raises(SerializationError):
        both.connection.commit()


@pytest.mark.parametrize("key", [ROWID, TEXT, COMPOSITE])
def test_outbox_gets_the_keys_of_sqlite(both: Mirrored, key: str) -> None:
    both.begin(OUTBOX + docs(key, "INSERT INTO outbox (doc) VALUES (new.n)"))
    both.run("INSERT INTO doc VALUES (900, 0, 0, 7)")
    both.run(SEVERAL)
    both.run("INSERT INTO doc VALUES (1, 0, 701, 7)")  # the outbox has this value
    both.run("SELECT * FROM outbox")

    assert both.dry_runs == 0
    both.run("COMMIT")
    both.run("SELECT * FROM outbox")


@pytest.mark.parametrize("reads_key", [False, True])
def test_outbox_conflicts_only_if_its_key_was_seen(
    both: Mirrored, other: Connection, reads_key: bool
) -> None:
    both.begin(OUTBOX + docs(ROWID, "INSERT OR IGNORE INTO outbox (doc) VALUES (new.id)"))
    both.run("UPDATE doc SET n = 0 WHERE id = 7")
    both.run(f"SELECT {'id' if reads_key else 'doc'} FROM outbox WHERE doc = 7")

    other.execute("UPDATE doc SET n = 0 WHERE id = 8")

    if reads_key:
        with pytest.raises(SerializationError):
            both.connection.commit()
    else:
        both.connection.commit()
        assert query(other, "SELECT * FROM outbox ORDER BY id") == [(4, 1), (5, 8), (6, 7)]


@nodes_only
@pytest.mark.parametrize(("begin", "downloads"), [("BEGIN IMMEDIATE", True), ("BEGIN", False)])
def test_view_is_downloaded_only_under_the_lock(
    both: Mirrored, begin: str, downloads: bool
) -> None:
    both.begin(docs() + VIEWS)
    both.run("ROLLBACK")

    both.run(begin)
    for _ in range(3):
        both.run("UPDATE doc SET n = n + 1 WHERE id = 7")
        both.run("SELECT * FROM totals WHERE shop = 7")

    assert sum(both.fetched) == (31 if downloads else 1)  # the view has 30 rows
    assert (both.dry_runs == 0) == downloads
