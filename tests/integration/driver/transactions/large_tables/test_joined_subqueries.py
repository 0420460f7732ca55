"""A join to a subquery of a few rows fetches only the matching rows."""

import pytest

from pyrqlite import Connection, SerializationError
from pyrqlite._sandbox import loaded_predicates
from tests.support.sqlite_oracle import Mirrored, fill

TABLES = """
CREATE TABLE buyer (id INTEGER PRIMARY KEY, name TEXT, rank INT);
CREATE TABLE sale (id INTEGER PRIMARY KEY, buyer INT REFERENCES buyer, name TEXT, n INT);
CREATE INDEX own ON sale (buyer);
"""
WRITE = "UPDATE sale SET buyer = 3 WHERE id = 20"
JOIN = "SELECT s.k, sale.* FROM ({}) AS s LEFT JOIN sale ON s.k = sale.buyer"
BY_KEY = "SELECT id AS k FROM buyer WHERE id = 3 LIMIT 1 OFFSET 0"


def shop(buyers: int) -> str:
    sales = fill("sale", 2 * buyers, "i, (i + 1) / 2, 'B' || i, i")
    return TABLES + fill("buyer", buyers, "i, 'b' || i, i / 4") + sales


@pytest.mark.parametrize(
    "subquery",
    [
        BY_KEY,
        "SELECT id AS k FROM buyer ORDER BY rank LIMIT 3 OFFSET 2",
        "SELECT id AS k FROM buyer WHERE name = 'b3' ORDER BY id LIMIT 1",
    ],
)
def test_only_the_children_are_fetched(both: Mirrored, subquery: str) -> None:
    both.begin(shop(300))
    both.run(WRITE)
    both.run("UPDATE buyer SET rank = 0 WHERE id = 200")
    both.run(JOIN.format(subquery))

    assert sum(both.fetched) < 60
    assert both.dry_runs == 0


def test_other_subqueries_match_sqlite(both: Mirrored) -> None:
    subqueries = [
        "SELECT id + 1 AS k FROM buyer WHERE id = 3",
        "SELECT rank AS k, id AS k FROM buyer WHERE id = 9",
        "SELECT *, id AS k FROM (SELECT 5 AS k), buyer WHERE id = 9",
        "SELECT id AS k FROM buyer WHERE id = 3 UNION SELECT 5",
        "SELECT id AS k FROM buyer ORDER BY id LIMIT -1",
        "SELECT id AS k, max(name) AS m FROM buyer",
        "SELECT DISTINCT rank AS k FROM buyer ORDER BY rank LIMIT 5",
        f"SELECT a.k AS k FROM ({BY_KEY}) AS a",
    ]
    folded = "SELECT name COLLATE NOCASE AS k FROM buyer WHERE id = 3"
    queries = [
        *map(JOIN.format, subqueries),
        JOIN.format(BY_KEY).replace("LEFT", "RIGHT"),
        JOIN.format(folded).replace("sale.buyer", "sale.name"),
        f"SELECT (SELECT sum(n) FROM sale WHERE buyer = s.k) FROM ({BY_KEY}) AS s",
        f"SELECT * FROM ({BY_KEY}) AS s JOIN sale LEFT JOIN buyer ON s.k = sale.buyer AND rank = 0",
    ]

    both.begin(shop(30))
    for sql in queries:
        for statement in (WRITE, sql, "ROLLBACK", "BEGIN"):
            both.run(statement)


@pytest.mark.parametrize("clause", ["WHERE name IS NOT NULL", "ORDER BY id LIMIT 110"])
def test_broad_subquery_keeps_the_terms_of_the_table(both: Mirrored, clause: str) -> None:
    both.begin(shop(150))
    both.run(WRITE)
    join = JOIN.format(f"SELECT id AS k FROM buyer {clause}")
    both.run(f"{join} WHERE sale.n IN {tuple(range(20))}")

    assert both.dry_runs == 0


def test_page_of_changed_parents_in_a_small_table(both: Mirrored) -> None:
    both.begin(shop(90))
    both.run("UPDATE buyer SET rank = 0 WHERE id <= 40")
    both.run(JOIN.format("SELECT id AS k FROM buyer ORDER BY id LIMIT 50"))

    assert both.dry_runs == 0


def test_broad_join_on_part_of_a_key(both: Mirrored) -> None:
    both.begin(shop(150) + "CREATE UNIQUE INDEX once ON sale (n, buyer)")
    both.run(WRITE)
    join = JOIN.format("SELECT id AS k FROM buyer ORDER BY id LIMIT 30")
    both.run(f"{join} WHERE sale.n IN {tuple(range(110))}")

    assert both.dry_runs == 0


def test_growing_join_is_fetched_once(both: Mirrored, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(loaded_predicates, "_MAX_PREDICATES", 20)
    both.begin(shop(60) + "DELETE FROM sale WHERE buyer > 40")
    for buyer in range(41, 51):
        both.run("INSERT INTO sale (id, buyer) VALUES (?, ?)", 2 * buyer, buyer)
        both.run("SELECT sum(rank) FROM sale JOIN buyer ON buyer.id = sale.buyer")

    assert sum(both.fetched) < 150


def test_new_child_conflicts(both: Mirrored, other: Connection) -> None:
    both.begin(shop(300))
    both.run(WRITE)
    both.run(JOIN.format(BY_KEY))

    other.execute("UPDATE sale SET buyer = 3 WHERE id = 100")
    with pytest.raises(SerializationError):
        both.connection.commit()
