"""A page needs extra rows only if the transaction has changed the rows on that page."""

import pytest

from pyrqlite import Connection, SerializationError
from pyrqlite._sandbox import loaded_predicates
from tests.support.sqlite_oracle import Mirrored, fill, marks

TABLE = "CREATE TABLE item (id INTEGER PRIMARY KEY, at INT, n);"
ITEMS = TABLE + fill("item", 400, "i, i / 4, 0")
PAGE = "SELECT * FROM item WHERE id > ? ORDER BY id LIMIT 25"


@pytest.fixture(autouse=True)
def _short_prefixes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(loaded_predicates, "_LONG_PREFIX", 60)


@pytest.mark.parametrize("kind", ["INTEGER", "TEXT"])
def test_backfill_is_linear(both: Mirrored, kind: str) -> None:
    both.begin(TABLE.replace("INTEGER", kind) + fill("item", 400, "1000 + i, 0, 0.5"))
    for last in range(1000, 1400, 25):
        both.run(PAGE, last)
        both.run(f"UPDATE item SET n = 1 WHERE id IN {marks(25)}", *range(last + 1, last + 26))

    assert sum(both.fetched) < 1000
    assert both.dry_runs == 0


@pytest.mark.parametrize(
    "write",
    [
        "DELETE FROM item WHERE id <= 70",
        "DELETE FROM item WHERE id BETWEEN 10 AND 80",
        "UPDATE item SET at = at + 9000 WHERE id <= 70",
        "UPDATE item SET at = -at WHERE id > 330",
        "UPDATE item SET n = 0.0 WHERE id <= 70",
    ],
)
def test_later_rows_replace_changed_rows(both: Mirrored, write: str) -> None:
    both.begin(ITEMS)
    both.run("SAVEPOINT s")
    for order in ("at, id", "at", "typeof(n), id"):
        both.run(write)
        both.run(f"SELECT * FROM item ORDER BY {order} LIMIT 8 OFFSET 2")
        both.run("ROLLBACK TO s")


def test_page_changes_after_it_was_read(both: Mirrored) -> None:
    both.begin(ITEMS)
    both.run("DELETE FROM item WHERE id <= 70")
    both.run(PAGE, 200)
    both.run("DELETE FROM item WHERE id BETWEEN 201 AND 206")
    both.run(PAGE, 200)

    assert both.dry_runs == 0


def test_page_after_a_small_update_is_one_fetch(both: Mirrored) -> None:
    both.begin(ITEMS)
    both.run("UPDATE item SET n = 1 WHERE id <= 30")
    both.run(PAGE, 0)

    assert both.fetched == [30, 60]


def test_concurrent_change_to_a_page_conflicts(both: Mirrored, other: Connection) -> None:
    both.begin(ITEMS)
    both.run("DELETE FROM item WHERE id <= 70")
    both.run(PAGE, 200)

    other.execute("DELETE FROM item WHERE id = 225")
    with pytest.raises(SerializationError):
        both.connection.commit()
