"""After a DELETE without WHERE, the sandbox knows that the table is empty."""

import pytest

from pyrqlite import Connection, SerializationError
from pyrqlite._transaction.workspace import workspace
from tests.support.sqlite_oracle import Mirrored, fill

KEYS = ["INTEGER PRIMARY KEY", "INTEGER PRIMARY KEY AUTOINCREMENT", "TEXT PRIMARY KEY"]
EMPTY = "DELETE FROM price"
ADD = "INSERT INTO price (id, code) VALUES (7, 7)"
READ = "SELECT * FROM price ORDER BY code LIMIT 4"
KEEP = (
    "CREATE TRIGGER keep BEFORE DELETE ON price WHEN old.code = 7 BEGIN SELECT RAISE(IGNORE); END"
)
CHILD = "CREATE TABLE child (price REFERENCES price {}); INSERT INTO child VALUES ('7')"

# A setup script, followed by the statements of a transaction.
PROGRAMS = {
    "trigger": [KEEP, EMPTY, READ, ADD],
    "new_trigger": ["", KEEP, EMPTY, READ, ADD],
    "cascade": [CHILD.format("ON DELETE CASCADE"), EMPTY, "SELECT * FROM child", ADD],
    "restrict": [CHILD.format(""), EMPTY, READ, ADD],
    "deferred": [CHILD.format("DEFERRABLE INITIALLY DEFERRED"), EMPTY, ADD],
    "orphan": [CHILD.format(""), "DELETE FROM child", EMPTY, "INSERT INTO child VALUES (9)"],
    "savepoint": [
        "",
        "UPDATE price SET code = -1 WHERE id = 3",
        "SAVEPOINT s",
        EMPTY,
        ADD,
        READ,
        "ROLLBACK TO s",
        ADD,
    ],
    "next_transaction": ["", EMPTY, ADD, "ROLLBACK", "BEGIN", ADD],
    "column_before": ["", "ALTER TABLE price ADD x DEFAULT 4", EMPTY, ADD],
    "column_after": ["", EMPTY, ADD, "ALTER TABLE price ADD x DEFAULT 4"],
    "swap": [
        "CREATE TABLE next (id, code); INSERT INTO next VALUES (1, 2)",
        EMPTY,
        ADD,
        "ALTER TABLE price RENAME TO old",
        "ALTER TABLE next RENAME TO price",
        "SELECT * FROM old",
    ],
    "generated_key": [
        (
            "CREATE TABLE event (n); CREATE TRIGGER note AFTER INSERT ON event "
            "BEGIN INSERT INTO price (code) VALUES (new.n); END"
        ),
        EMPTY,
        "INSERT INTO event VALUES (3)",
    ],
    "rowid": ["", EMPTY, ADD, "REPLACE INTO price VALUES (8, 7)", "SELECT last_insert_rowid()"],
}


def prices(key: str = KEYS[0]) -> str:
    return f"CREATE TABLE price (id {key}, code UNIQUE);" + fill("price", 300, "i, i")


@pytest.mark.parametrize("key", KEYS)
def test_refill_needs_no_more_dry_runs(both: Mirrored, key: str) -> None:
    both.begin(prices(key))
    both.run(EMPTY)
    for number in (1, 2, 3, 3):
        both.run("INSERT INTO price VALUES (?, ?)", number, None)
        both.run(READ)

    assert both.dry_runs == 1
    both.run("COMMIT")
    both.run(READ)


@pytest.mark.parametrize("key", KEYS)
@pytest.mark.parametrize("name", PROGRAMS)
def test_results_match_sqlite(both: Mirrored, key: str, name: str) -> None:
    setup, *statements = PROGRAMS[name]
    both.begin(prices(key) + setup)
    for sql in (*statements, READ, "COMMIT", "SELECT rowid, * FROM price"):
        both.run(sql)


def test_cascade_returns_to_the_sandbox_with_higher_limits(
    both: Mirrored, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Treating the table as simply emptied would leave its large child on the server for good."""
    monkeypatch.setattr(workspace, "scale_for", lambda cost: 2 if cost else 1)
    both.begin(f"""
        {prices()}
        CREATE TABLE tag (id INTEGER PRIMARY KEY, price INT REFERENCES price ON DELETE CASCADE);
        {fill("tag", 3000, "i, iif(i = 1, 7, NULL)")}
    """)

    both.run(EMPTY)
    for key in range(1, 11):
        both.run("SELECT * FROM tag WHERE id = ?", key)

    assert both.dry_runs <= 2


def test_empty_batch_deletes_nothing(both: Mirrored) -> None:
    both.begin(prices())
    both.connection.executemany(EMPTY, [])
    with both.connection.pipeline():
        both.connection.executemany(EMPTY, [])
    both.run(ADD)


def test_new_row_changes_the_count(both: Mirrored, other: Connection) -> None:
    both.begin(prices())
    both.run(EMPTY)
    both.run(ADD)

    other.execute("INSERT INTO price VALUES (400, 400)")
    with pytest.raises(SerializationError):
        both.connection.commit()
