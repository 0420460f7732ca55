"""Results match SQLite when the sandbox fetches only the first rows, or a subquery's rows."""

from collections.abc import Iterator
from contextlib import closing
from random import Random

import apsw
import pytest

import pyrqlite
from tests.support.meter import measure

TABLES = {
    "rowid": "(id INTEGER PRIMARY KEY, {})",
    "text": "(id TEXT PRIMARY KEY, {})",
    "composite": "(id INT, {}, part INT DEFAULT 1, PRIMARY KEY (part, id)) WITHOUT ROWID",
}
COLUMNS = "owner INT REFERENCES owner ON DELETE CASCADE, state TEXT, at INT, name TEXT COLLATE NOCASE, u INT UNIQUE"
SCRIPT = """
CREATE TABLE owner (id INTEGER PRIMARY KEY, n INT);
CREATE TABLE t {};
CREATE INDEX t_at ON t (at);
CREATE INDEX t_owner ON t (owner);
CREATE INDEX t_state ON t (state, name);
CREATE TRIGGER moved AFTER UPDATE ON owner BEGIN UPDATE t SET at = 50, state = 'done' WHERE owner = new.id; END;
WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n LIMIT 20) INSERT INTO owner SELECT i, i FROM n;
WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n LIMIT 300)
INSERT INTO t (id, owner, state, at, name, u)
SELECT i, i / 15, iif(i % 9, 'new', 'done'), nullif(i / 3, 40), char(65 + i % 7 + i % 2 * 32), i FROM n;
"""
WRITES = [
    "DELETE FROM t WHERE at < :k * 9",
    "DELETE FROM owner WHERE id IN (:k, 19)",
    "UPDATE owner SET n = 0 WHERE id = :k",
    "UPDATE t SET at = -at, name = NULL WHERE at > 90 + :k",
    "REPLACE INTO t (id, u, at) VALUES (:k, :k + 5, 50), (299 - :k, 290 - :k, 50)",
    "INSERT INTO t (id, at, state) VALUES (:new, (SELECT max(at) + 1 FROM t), 'new')",
    "UPDATE t SET state = 'done' WHERE u IN (SELECT u FROM t WHERE state = 'new' ORDER BY u LIMIT :k * 5)",
    "DELETE FROM t WHERE u = (SELECT u FROM t ORDER BY u DESC LIMIT 1)",
    "UPDATE t SET name = 'a' WHERE owner IN (SELECT id FROM owner WHERE n < :k)",
    "DELETE FROM t WHERE at < 9 AND EXISTS (SELECT 1 FROM owner WHERE owner.id = owner AND n = :k)",
]
READS = [
    "SELECT * FROM t ORDER BY at DESC LIMIT :k",
    "SELECT * FROM t ORDER BY u LIMIT 20, :k",
    "SELECT * FROM t ORDER BY name DESC LIMIT 3 OFFSET :k",
    "SELECT * FROM t ORDER BY at % 2 NULLS LAST LIMIT 5",
    "SELECT * FROM t ORDER BY name COLLATE BINARY, id DESC LIMIT 5",
    "SELECT * FROM t WHERE state = 'new' ORDER BY u LIMIT :k - 1",
    "SELECT * FROM t WHERE state = 'new' ORDER BY u LIMIT -1",
    "SELECT * FROM t WHERE state = 'new' ORDER BY u LIMIT :k",
    "SELECT * FROM t WHERE owner = :k ORDER BY u LIMIT 1",
    "SELECT * FROM t WHERE at > :k OR at IS NULL ORDER BY at, id LIMIT 5",
    "SELECT id, -u AS at FROM t ORDER BY at LIMIT 5",
    "SELECT *, -u AS at FROM t ORDER BY at COLLATE BINARY LIMIT 5",
    "SELECT name, u FROM t ORDER BY 2 DESC LIMIT 5",
    "SELECT DISTINCT owner FROM t ORDER BY owner LIMIT 5",
    "SELECT u, count(*) OVER () FROM t ORDER BY u LIMIT 2",
    "SELECT count(*) FROM t WHERE owner = :k LIMIT 1",
    "SELECT min(at) FROM t",
    "SELECT max(at), min(at) FROM t",
    "SELECT max(name) FROM t WHERE state = 'new'",
    "SELECT EXISTS (SELECT 1 FROM t WHERE owner = :k AND at > 7)",
    "SELECT count(*) FROM (SELECT 1 FROM t WHERE at < 30 LIMIT 20)",
    "SELECT u, (SELECT n FROM owner WHERE id = owner) FROM t ORDER BY u DESC LIMIT 20",
    "SELECT n, (SELECT max(u) FROM t WHERE owner = owner.id) FROM owner WHERE n < :k",
    "SELECT u, n FROM t JOIN owner ON owner.id = owner WHERE at < 9 AND n < :k ORDER BY u",
    "SELECT n FROM owner LEFT JOIN t ON owner.id = owner WHERE at IS NULL AND n < 9 ORDER BY n",
    "SELECT n FROM t RIGHT JOIN owner ON owner.id = owner WHERE at IS NULL ORDER BY n",
    "SELECT * FROM owner WHERE id IN (SELECT owner FROM t ORDER BY u LIMIT 20)",
]


@pytest.fixture(params=TABLES)
def script(request: pytest.FixtureRequest) -> str:
    return SCRIPT.format(TABLES[request.param].format(COLUMNS))


@pytest.fixture
def script_connection(url: str, script: str) -> Iterator[pyrqlite.Connection]:
    with closing(pyrqlite.connect(url)) as connection:
        connection.executescript(script)
        connection.commit()
        yield connection
        connection.rollback()


@pytest.fixture
def other(connection: pyrqlite.Connection) -> pyrqlite.Connection:
    return connection


def test_random_transactions(script_connection: pyrqlite.Connection, script: str) -> None:
    random, plain = Random(0), apsw.Connection(":memory:")
    plain.pragma("foreign_keys", script_connection.execute("PRAGMA foreign_keys").fetchall()[0][0])
    plain.execute(script)
    for read in READS:
        first, second, third = random.choices(WRITES, k=3)
        statements = [
            first,
            "SAVEPOINT s",
            second,
            read,
            "ROLLBACK TO s",
            third,
            read,
            random.choice(READS),
        ]
        plain.execute("BEGIN")
        for number, sql in enumerate(statements):
            values = {"k": random.randrange(4), "new": 1000 + number}
            cursor, expected = (
                script_connection.execute(sql, values),
                plain.execute(sql, values).fetchall(),
            )
            if sql in READS:
                assert cursor.fetchall() == expected, (statements[: number + 1], values)
            elif sql in WRITES:
                assert cursor.rowcount == plain.changes(), (statements[: number + 1], values)
        plain.execute("ROLLBACK")
        script_connection.rollback()


@pytest.mark.parametrize(
    ("sql", "change"),
    [
        ("SELECT max(at) FROM t", "UPDATE t SET at = 500 WHERE u = 150"),
        (
            "UPDATE t SET at = 0 WHERE u = (SELECT n FROM owner WHERE id = 9)",
            "UPDATE owner SET n = -1 WHERE id = 9",
        ),
    ],
)
def test_change_to_selected_rows_conflicts(
    script_connection: pyrqlite.Connection, other: pyrqlite.Connection, sql: str, change: str
) -> None:
    script_connection.execute("UPDATE t SET at = 1 WHERE u = 1")
    script_connection.execute(sql)
    other.execute(change)
    with pytest.raises(pyrqlite.SerializationError):
        script_connection.commit()


@pytest.mark.parametrize("script", ["text"], indirect=True)
@pytest.mark.usefixtures("short_transactions")
def test_small_row_set_is_fetched_whole_with_narrow_conflict_ranges(
    script_connection: pyrqlite.Connection, other: pyrqlite.Connection
) -> None:
    other.execute("UPDATE t SET name = 'x' WHERE id = 200 AND u = 200")
    script_connection.execute("INSERT INTO t (id, owner, at) VALUES ('a', 1, 7)")
    script_connection.execute("SELECT max(at) FROM t WHERE owner = 1")
    assert not measure(
        lambda: script_connection.execute("SELECT * FROM t WHERE owner = 1")
    ).requests
    other.execute("INSERT INTO t (id, owner) VALUES ('b', 2)")
    assert len(measure(script_connection.commit).requests) == 1


def test_a_loop_seldom_fetches_its_first_rows(script_connection: pyrqlite.Connection) -> None:
    def take_all() -> None:
        for number in range(100):
            script_connection.execute("DELETE FROM t WHERE u = ?", (number,))
            assert script_connection.execute("SELECT min(u) FROM t").fetchall() == [(number + 1,)]

    assert len(measure(take_all).requests) < 20


def test_pages_share_fetches(script_connection: pyrqlite.Connection) -> None:
    script_connection.execute("DELETE FROM t WHERE u = 0")
    page = "SELECT u FROM t ORDER BY u LIMIT 5 OFFSET ?"
    assert (
        len(
            measure(
                lambda: [script_connection.execute(page, (n,)) for n in range(0, 300, 5)]
            ).requests
        )
        < 10
    )


FIFTY = tuple(range(50))


@pytest.mark.parametrize(
    "script",
    [
        """
        CREATE TABLE t (id INTEGER PRIMARY KEY, a INT, b INT);
        WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n LIMIT 300)
        INSERT INTO t SELECT i, -i, i FROM n;
        CREATE TABLE u AS SELECT * FROM t;
        CREATE INDEX u_a ON u (a);
        """
    ],
    ids=["plain"],
)
@pytest.mark.parametrize(
    "statements",
    [
        [f"SELECT max(id) FROM t WHERE a IN {FIFTY} AND b IN {FIFTY}", "SELECT count(*) FROM t"],
        ["SELECT * FROM (SELECT * FROM t LIMIT 3) ORDER BY a"],
        ["WITH few AS (SELECT * FROM t LIMIT 3) SELECT * FROM few ORDER BY a"],
        ["DROP INDEX u_a", "DELETE FROM u WHERE id = 1", "SELECT * FROM u LIMIT 3"],
    ],
    ids=["long_lists", "outer_order", "common_table", "dropped_index"],
)
def test_partial_fetch_does_not_hide_other_rows(
    script_connection: pyrqlite.Connection, script: str, statements: list[str]
) -> None:
    with closing(apsw.Connection(":memory:")) as plain:
        plain.execute(script)
        for sql in ["DELETE FROM t WHERE id = 1", *statements]:
            cursor, expected = script_connection.execute(sql), plain.execute(sql).fetchall()
    assert cursor.fetchall() == expected
