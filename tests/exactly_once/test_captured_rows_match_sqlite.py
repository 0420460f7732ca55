"""RETURNING rows captured by triggers match SQLite, even if the response is lost."""

from __future__ import annotations

from contextlib import closing
from typing import Any

import apsw
import pytest

import pyrqlite
from pyrqlite._plan.binding.system_table_names import IDEMPOTENCY_KEYS
from pyrqlite._plan.packing.captured_returning import MAX_BYTES
from tests.exactly_once.conftest import Bank
from tests.exactly_once.proxy import APPLY, Message, Proxy, Reply, drop_response, forward

pytestmark = pytest.mark.filterwarnings("ignore::pyrqlite.DeterminismWarning")

SCHEMA = """
    CREATE TABLE item (
        id INTEGER PRIMARY KEY, u TEXT UNIQUE, r REAL, b, g REAL AS (id * 2), s TEXT AS (id + 1) STORED,
        j AS (json_array(id))
    );
    INSERT INTO item VALUES (1, 'a', 1, x'00ff'), (2, 'b', 0.1, char(9, 10)), (3, '3', NULL, 9007199254740993),
        (4, 'd', 4, 1e300);
    ALTER TABLE item ADD late REAL DEFAULT 5;
    CREATE TABLE child (id INTEGER PRIMARY KEY, item REFERENCES item ON DELETE CASCADE ON UPDATE CASCADE);
    CREATE TABLE due (id INTEGER PRIMARY KEY, item REFERENCES item DEFERRABLE INITIALLY DEFERRED);
    CREATE TABLE "new" (size TEXT, n INT, slot, PRIMARY KEY (n, size)) WITHOUT ROWID;
    CREATE TABLE log (x);
    CREATE TABLE page (id INTEGER PRIMARY KEY, a, edits DEFAULT 0);
    CREATE TABLE node (id INTEGER PRIMARY KEY, up REFERENCES node ON DELETE CASCADE);
    CREATE VIEW shown AS SELECT x FROM log;
    CREATE VIRTUAL TABLE words USING fts5(word);
    CREATE TRIGGER show INSTEAD OF INSERT ON shown BEGIN INSERT INTO log VALUES (NEW.x); END;
    CREATE TRIGGER logged AFTER UPDATE ON item BEGIN INSERT INTO log VALUES (NEW.id); END;
    CREATE TRIGGER guard BEFORE DELETE ON item WHEN OLD.id = 2 BEGIN SELECT RAISE(IGNORE); END;
    CREATE TRIGGER leave AFTER INSERT ON "new" BEGIN SELECT RAISE(IGNORE); END;
    CREATE TRIGGER fill AFTER INSERT ON page BEGIN UPDATE page SET a = upper(a) WHERE id = NEW.id; END;
    CREATE TRIGGER touch AFTER UPDATE OF a ON page BEGIN UPDATE page SET edits = edits + 1; END;
    INSERT INTO child VALUES (1, 1), (2, 3);
    INSERT INTO node VALUES (1, NULL), (2, 1), (3, 2);
"""
CAPTURED = [
    "DELETE FROM item WHERE id = 4 RETURNING *",
    "UPDATE item SET r = 7 WHERE id = (SELECT id FROM item ORDER BY u DESC LIMIT 1) RETURNING *",
    "UPDATE item SET r = r + 1 -- all\n RETURNING b, id, r, g, late",
    "UPDATE item SET id = 13 WHERE id = 3 RETURNING rowid, s, j",
    "UPDATE item SET r = 0 WHERE 0 RETURNING id",
    "UPDATE item SET b = json_array(up) FROM node WHERE node.up = item.id RETURNING u, b",
    "UPDATE OR IGNORE item SET u = 'a' WHERE id = 2 RETURNING id, u",
    "INSERT INTO item (id, u, r) VALUES (20, 5, 1), (21, 'f', '2') RETURNING *",
    "INSERT INTO item (id, u) VALUES (22, 5), (23, 'g') ON CONFLICT (u) DO UPDATE SET r = 8 RETURNING *",
    "INSERT INTO item (id, u) VALUES (24, 'f') ON CONFLICT DO NOTHING RETURNING id, u",
    "REPLACE INTO item (id, u) VALUES (25, 'f') RETURNING id, u",
    "WITH c AS (SELECT u, id, b FROM item) INSERT INTO new SELECT * FROM c ORDER BY id RETURNING *",
    "INSERT INTO item (id, u) VALUES (30, 'new'), (31, 'a') RETURNING u",
    "INSERT OR ROLLBACK INTO item (id, u) VALUES (30, 'new'), (31, 'a') RETURNING u",
    "INSERT INTO child VALUES (9, 99) RETURNING *",
    "INSERT INTO due VALUES (9, 99) RETURNING *",
    "UPDATE new SET n = '77' WHERE n = 1 RETURNING *",
    "DELETE FROM new RETURNING *",
    "DELETE FROM log RETURNING rowid, x",
    "DELETE FROM item WHERE id < 14 RETURNING *",
    "INSERT INTO page (id, a) VALUES (1, 'x') RETURNING *",
]
IN_TRANSACTION = [
    "UPDATE page SET a = 'y' RETURNING *",
    "DELETE FROM node WHERE id = 1 RETURNING *",
    "UPDATE item SET r = 3 RETURNING u = 5",
    "INSERT INTO shown VALUES (1) RETURNING x",
    "INSERT INTO words VALUES ('a') RETURNING word",
]


def result_of(connection: Any, text: str) -> str:
    try:
        return repr(connection.execute(text).fetchall())
    except (apsw.ConstraintError, pyrqlite.IntegrityError):
        return "a violation"


@pytest.mark.parametrize("is_tracked", [False, True], ids=["untracked", "tracked"])
@pytest.mark.parametrize("is_lost", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_rows_and_errors(fk_server: str, is_lost: bool, is_tracked: bool) -> None:
    oracle = apsw.Connection(":memory:")
    oracle.execute(f"PRAGMA foreign_keys = ON; {SCHEMA}")
    bodies: list[bytes] = []

    def lose_first(proxy: Proxy, message: Message) -> Reply:
        bodies.append(message.body)
        return (drop_response if is_lost and len(bodies) == 1 else forward)(proxy, message)

    with (
        Proxy(fk_server, {APPLY: [lose_first] * 1000}) as proxy,
        closing(pyrqlite.connect(proxy.url, autocommit=True)) as connection,
    ):
        connection.executescript(SCHEMA)
        if is_tracked:
            connection.admin.track("item")
        for text in CAPTURED + IN_TRANSACTION:
            bodies.clear()
            assert result_of(connection, text) == result_of(oracle, text), text
            assert (b"TEMP TRIGGER" in bodies[0]) == (text in CAPTURED), text
            assert is_lost or len(bodies) == 1, text
        for table in "item", "child", "due", "new", "log", "page", "node", "words":
            query = f"SELECT * FROM {table}"
            assert result_of(connection, query) == result_of(oracle, query)
        assert result_of(connection, f"SELECT * FROM {IDEMPOTENCY_KEYS} WHERE slot < 0") == "[]"


def test_large_results_are_not_stored(bank: Bank) -> None:
    connection = bank.connect(bank.proxy({}))
    connection.executescript(
        "CREATE TABLE big (n, body); INSERT INTO big VALUES (0, ''), (0, ''), (0, '')"
    )
    body = "x" * (MAX_BYTES // 3)
    cursor = connection.execute("UPDATE OR IGNORE big SET n = n + 1, body = ? RETURNING *", [body])
    assert cursor.fetchall() == [(1, body)] * 3
    [(longest,)] = connection.execute(
        f"SELECT max(length(counts)) FROM {IDEMPOTENCY_KEYS}"
    ).fetchall()
    assert longest < 100


def test_rows_are_joined_only_once(bank: Bank) -> None:
    connection = bank.connect(bank.proxy({}))
    connection.executemany("INSERT INTO t VALUES (?, 0)", [(key,) for key in range(2, 201)])
    bank.execute("CREATE TABLE stored AS SELECT 0 AS size")()
    for event in "INSERT", "UPDATE":
        bank.execute(
            f"CREATE TRIGGER count_{event} AFTER {event} ON {IDEMPOTENCY_KEYS}"
            " BEGIN UPDATE stored SET size = size + ifnull(length(NEW.counts), 0); END"
        )()
    value = -(10**18)
    rows = connection.execute("UPDATE t SET n = ? RETURNING n", [value]).fetchall()
    assert rows == [(value,)] * 200
    [(size,)] = connection.execute("SELECT size FROM stored").fetchall()
    # Each row is collected, joined and returned. Appending to one string would store it 100 times on average.
    assert 1 < size / (len(str(value)) * len(rows)) < 4


def test_the_limit_does_not_depend_on_how_numbers_are_printed(bank: Bank) -> None:
    proxy = bank.proxy({})
    connection = bank.connect(proxy)
    count = MAX_BYTES // 80
    numbers = f"WITH c(n) AS (SELECT 2 UNION ALL SELECT n + 1 FROM c WHERE n < {count})"
    connection.execute(f"{numbers} INSERT INTO t SELECT n, 0 FROM c")
    cursor = connection.execute(f"UPDATE t SET n = 1.0 / 3 RETURNING {', '.join('n' * 10)}")
    assert cursor.fetchall() == [(1 / 3,) * 10] * count
    assert b"TEMP TRIGGER" in proxy.seen[-1].body


def test_concurrent_ddl_is_detected(bank: Bank) -> None:
    connection = bank.connect(bank.proxy({}))
    count = "UPDATE t SET n = n + 1 RETURNING n"
    assert connection.execute(count).fetchall() == [(1,)]
    bank.execute("CREATE TRIGGER again AFTER UPDATE ON t BEGIN UPDATE t SET n = 50; END")()
    assert connection.execute(count).fetchall() == [(2,)]
    bank.execute("DROP TABLE t")()
    with pytest.raises(pyrqlite.ProgrammingError, match="no such table: t"):
        connection.execute("DELETE FROM t RETURNING n")
