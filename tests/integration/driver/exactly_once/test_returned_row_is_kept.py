"""RETURNING with plain columns takes one request, and its rows survive a lost response."""

from typing import Any

import apsw
import pytest

from tests.integration.driver.proxied_sites import Site
from tests.support.meter import measure
from tests.support.proxy import APPLY, drop_response

WIDE = ", ".join(f"c{n} DEFAULT {n}" for n in range(120))
SCHEMA = f"""
    CREATE TABLE doc (
        id TEXT PRIMARY KEY COLLATE NOCASE, shop INT, code TEXT, price REAL DEFAULT 2, data DEFAULT x'00ff',
        twice AS (price * 2), note TEXT DEFAULT '["a"]', UNIQUE (shop, code)
    );
    INSERT INTO doc (id, shop, code) VALUES ('a', 1, 'x''00'''), ('b', 1, '7');
    CREATE TABLE wide (id INTEGER PRIMARY KEY, {WIDE});
    CREATE TABLE pair (a, b, n, PRIMARY KEY (a, b)) WITHOUT ROWID;
    INSERT INTO pair VALUES (x'01', 2, 0);
    CREATE TABLE fired (id INTEGER PRIMARY KEY, n);
    CREATE TRIGGER after AFTER INSERT ON fired BEGIN UPDATE fired SET n = n + 1; END;
"""
Write = tuple[str, list[Any]]
KEPT: list[Write] = [
    ("INSERT INTO doc (id, shop, note) VALUES (?, ?, ?) RETURNING *", ["c", "5", 'é\n\0"]']),
    ("INSERT OR IGNORE INTO doc (id) VALUES ('A') RETURNING id", []),
    ("REPLACE INTO doc (id, price) VALUES ('A', ?) RETURNING price, twice AS t", [0.1 + 0.2]),
    ("INSERT INTO wide DEFAULT VALUES RETURNING *", []),
    ("UPDATE doc SET price = price + ? WHERE id = ? AND price = 2 RETURNING *", [1, "B"]),
    ("UPDATE doc SET price = 0 WHERE id = 'b' AND price = 99 RETURNING price", []),
    ("UPDATE doc SET id = 'z' WHERE code = ? AND shop = '1' RETURNING id, code", ["x'00'"]),
    ("UPDATE doc AS d SET data = NULL WHERE d.code = 7 AND shop = 1 RETURNING data, id", []),
    ("UPDATE pair SET n = n + 1 WHERE a = ?2 AND b = ?1 RETURNING n, a", [2, b"\1"]),
    ("INSERT INTO fired (n) VALUES (1) RETURNING n", []),
    ("INSERT INTO wide (c1) VALUES (1), (2) RETURNING c1", []),
    ("INSERT INTO doc (id) VALUES ('a') ON CONFLICT DO UPDATE SET shop = 3 RETURNING shop", []),
    ("INSERT INTO pair VALUES (1, 2, 3) RETURNING n", []),
    ("UPDATE doc SET id = 'y' WHERE id = 'a' RETURNING id", []),
    ("UPDATE t SET rowid = 5 WHERE id = 1 RETURNING id", []),
    ("UPDATE doc SET note = '' WHERE id IN ('a', 'b') RETURNING note", []),
    ("DELETE FROM doc WHERE id = 'b' RETURNING code", []),
]
OTHERS: list[Write] = [
    ("UPDATE doc SET price = 3 WHERE id = 'a' RETURNING price + ?", [1]),
]


@pytest.mark.parametrize(
    "writes",
    [pytest.param(KEPT, id="kept"), pytest.param(OTHERS, id="others", marks=pytest.mark.slow)],
)
def test_returned_rows_survive_lost_response(bank: Site, writes: list[Write]) -> None:
    oracle = apsw.Connection(":memory:")
    oracle.execute(f"{SCHEMA} CREATE TABLE t (id INTEGER PRIMARY KEY); INSERT INTO t VALUES (1)")
    bank.connect(bank.add_proxy({})).executescript(SCHEMA)
    for text, values in writes:
        proxy = bank.add_proxy({APPLY: [drop_response]})
        cursor = bank.connect(proxy).execute(text, values)
        expected = oracle.execute(text, values).fetchall()
        assert repr(cursor.fetchall()) == repr(expected), text
        assert cursor.rowcount == len(expected)
        assert proxy.unused() == []
        is_kept = any(b"CREATE TEMP TRIGGER" in request.body for request in proxy.seen)
        assert is_kept == (writes is KEPT), text
    reader = bank.connect(bank.add_proxy({}))
    for query in "SELECT * FROM doc ORDER BY id", "SELECT * FROM pair", "SELECT c1 FROM wide":
        assert reader.execute(query).fetchall() == oracle.execute(query).fetchall()


def test_returning_takes_one_request(bank: Site) -> None:
    connection = bank.connect(bank.add_proxy({}))
    connection.execute("UPDATE t SET n = 1")  # loads the schema and creates the system tables
    connection.execute("UPDATE t SET n = 1")

    def write() -> None:
        assert connection.execute("UPDATE t SET n = n + 1 WHERE id = 1 RETURNING n").fetchall() == [
            (2,)
        ]
        assert connection.execute("INSERT INTO t (n) VALUES ('7') RETURNING *").fetchall() == [
            (2, 7)
        ]

    assert len(measure(write).requests) == 2
