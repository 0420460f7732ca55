"""DROP TABLE and ALTER TABLE are protected like the writes whose triggers and CHECKs they run."""

import pytest

from pyrqlite import Connection, NotSupportedError
from tests.integration.driver.determinism.triggers.shapes import NOW_TEXT, send, trigger
from tests.support.clients import Connect, query
from tests.support.twin import Twin

MODES = [
    f"{ddl}{mode}"
    for ddl in ("", "imported ", "one ")
    for mode in ("autocommit", "script", "transaction")
]
ON_CHILD = "AFTER DELETE ON part"
REFUSED = trigger("INSERT INTO trail (what) VALUES (randomblob(old.item))", ON_CHILD)


@pytest.fixture(autouse=True)
def _with_foreign_keys(db: Connection) -> None:
    db.execute("PRAGMA foreign_keys = ON")


@pytest.mark.parametrize("mode", MODES)
def test_drop_fires_a_pinned_trigger(db: Connection, twin: Twin, mode: str) -> None:
    audit = trigger("INSERT INTO trail (what) VALUES (old.uuid)", ON_CHILD)

    send(db, twin, mode, audit, ["DROP TABLE item"])

    assert query(db, "SELECT at FROM trail") == [(NOW_TEXT,)] * 3
    assert not twin.differing_tables()


@pytest.mark.parametrize("mode", MODES)
def test_drop_fires_a_refused_trigger(db: Connection, twin: Twin, mode: str) -> None:
    with pytest.raises(NotSupportedError, match="trigger g needs a random value"):
        send(db, twin, mode, REFUSED, ["DROP TABLE item"])
    db.rollback()

    assert query(db, "SELECT count(*) FROM part") == [(3,)]


@pytest.mark.parametrize("mode", ["autocommit", "script", "transaction"])
def test_drop_without_foreign_keys_fires_nothing(db: Connection, twin: Twin, mode: str) -> None:
    db.execute("PRAGMA foreign_keys = OFF")

    send(db, twin, mode, REFUSED, ["DROP TABLE item"])

    assert query(db, "SELECT count(*) FROM part") == [(3,)]


@pytest.mark.parametrize("mode", ["autocommit", "script", "transaction"])
def test_drop_follows_the_removal_of_a_trigger(db: Connection, twin: Twin, mode: str) -> None:
    send(db, twin, mode, REFUSED, ["DROP TRIGGER g", "DROP TABLE item"])

    assert query(db, "SELECT count(*) FROM part") == [(0,)]
    assert query(db, "SELECT name FROM sqlite_schema WHERE type = 'trigger'") == []


def test_drop_meets_the_new_child_of_another_client(db: Connection, connect: Connect) -> None:
    db.execute("DROP TABLE part")
    db.execute("DELETE FROM tally")
    connect(process=1).executescript(
        f"CREATE TABLE part (item REFERENCES item ON DELETE CASCADE); {REFUSED}"
    )

    with pytest.raises(NotSupportedError, match="trigger g"):
        db.execute("DROP TABLE item")


OLD_CHECK = "CREATE TABLE offer (ends TEXT CHECK (ends >= CURRENT_DATE)) {};"


@pytest.mark.parametrize("mode", ["autocommit", "script", "transaction", "imported autocommit"])
@pytest.mark.parametrize(
    ("ddl", "alter"),
    [
        ("SELECT 1", "ALTER TABLE item ADD open CHECK (due >= CURRENT_TIMESTAMP)"),
        ("SELECT 1", "ALTER TABLE item ADD CONSTRAINT lucky CHECK (random())"),
        (OLD_CHECK.format(""), "ALTER TABLE offer ADD n CHECK (n > 0)"),
        (OLD_CHECK.format(""), "ALTER TABLE offer ADD n NOT NULL AS (1)"),
    ],
)
def test_alter_runs_a_volatile_check(
    db: Connection, twin: Twin, mode: str, ddl: str, alter: str
) -> None:
    with pytest.raises(NotSupportedError, match="a CHECK constraint on"):
        send(db, twin, mode, ddl, [alter])


@pytest.mark.parametrize("mode", ["autocommit", "script", "transaction"])
def test_alter_runs_the_checks_only_of_a_strict_table(
    db: Connection, twin: Twin, mode: str
) -> None:
    send(db, twin, mode, OLD_CHECK.format(""), ["ALTER TABLE offer ADD n INT", "DROP TABLE offer"])
    db.executescript(OLD_CHECK.format("STRICT"))
    db.execute("DELETE FROM offer")

    with pytest.raises(NotSupportedError, match="a CHECK constraint on offer"):
        send(db, twin, mode, "SELECT 1", ["ALTER TABLE offer ADD n INT"])


SEARCH = """
    CREATE VIEW live AS SELECT id, name FROM item WHERE due > CURRENT_TIMESTAMP;
    CREATE VIRTUAL TABLE search USING fts5(name, content='live', content_rowid=id);
"""


@pytest.mark.parametrize("mode", ["autocommit", "one script", "one transaction"])
@pytest.mark.parametrize(
    "write",
    [
        "INSERT INTO search (search) VALUES ('rebuild')",
        "REPLACE INTO search (rowid, name) VALUES (1, 'a')",
        "DELETE FROM search WHERE rowid = 1",
        "INSERT INTO words SELECT name FROM search",
    ],
)
def test_search_index_reads_a_clock_view(db: Connection, twin: Twin, mode: str, write: str) -> None:
    with pytest.raises(NotSupportedError, match="view live reads a clock"):
        send(db, twin, mode, SEARCH, [write])


def test_search_index_is_maintained_without_its_view(db: Connection, twin: Twin) -> None:
    writes = [
        "INSERT INTO search (rowid, name) VALUES (1, 'a'), (2, 'b')",
        "INSERT INTO search (search, rowid, name) VALUES ('delete', 1, 'a')",
        "INSERT INTO search (search, rowid, name) SELECT 'delete', 2, 'b'",
    ]

    send(db, twin, "autocommit", SEARCH, writes)

    assert query(db, "SELECT count(*) FROM search_docsize") == [(0,)]
