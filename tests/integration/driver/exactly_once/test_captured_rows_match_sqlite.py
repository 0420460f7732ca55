"""RETURNING rows captured by triggers match SQLite, even if the response is lost."""

from contextlib import closing
from functools import partial

import apsw
import pytest

import pyrqlite
from pyrqlite._plan.binding.system_table_names import IDEMPOTENCY_KEYS
from pyrqlite._plan.packing.captured_returning import MAX_BYTES
from tests.integration.driver.proxied_sites import Site
from tests.support.captured_rows import CAPTURED, SCHEMA, result_of
from tests.support.proxy import APPLY, Message, Proxy, Reply, drop_response, forward

pytestmark = pytest.mark.filterwarnings("ignore::pyrqlite.DeterminismWarning")

IN_TRANSACTION = [
    "UPDATE page SET a = 'y' RETURNING *",
    "DELETE FROM node WHERE id = 1 RETURNING *",
    "UPDATE item SET r = 3 RETURNING u = 5",
    "INSERT INTO shown VALUES (1) RETURNING x",
    "INSERT INTO words VALUES ('a') RETURNING word",
]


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


def test_large_results_are_not_stored(bank: Site) -> None:
    connection = bank.connect(bank.add_proxy({}))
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


def test_rows_are_joined_only_once(bank: Site) -> None:
    connection = bank.connect(bank.add_proxy({}))
    connection.executemany("INSERT INTO t VALUES (?, 0)", [(key,) for key in range(2, 201)])
    partial(bank.direct.execute, "CREATE TABLE stored AS SELECT 0 AS size")()
    for event in "INSERT", "UPDATE":
        partial(
            bank.direct.execute,
            f"CREATE TRIGGER count_{event} AFTER {event} ON {IDEMPOTENCY_KEYS}"
            " BEGIN UPDATE stored SET size = size + ifnull(length(NEW.counts), 0); END",
        )()
    value = -(10**18)
    rows = connection.execute("UPDATE t SET n = ? RETURNING n", [value]).fetchall()
    assert rows == [(value,)] * 200
    [(size,)] = connection.execute("SELECT size FROM stored").fetchall()
    # Each row is collected, joined and returned. Appending to one string would store it 100 times on average.
    assert 1 < size / (len(str(value)) * len(rows)) < 4


def test_the_limit_does_not_depend_on_how_numbers_are_printed(bank: Site) -> None:
    proxy = bank.add_proxy({})
    connection = bank.connect(proxy)
    count = MAX_BYTES // 80
    numbers = f"WITH c(n) AS (SELECT 2 UNION ALL SELECT n + 1 FROM c WHERE n < {count})"
    connection.execute(f"{numbers} INSERT INTO t SELECT n, 0 FROM c")
    cursor = connection.execute(f"UPDATE t SET n = 1.0 / 3 RETURNING {', '.join('n' * 10)}")
    assert cursor.fetchall() == [(1 / 3,) * 10] * count
    assert b"TEMP TRIGGER" in proxy.seen[-1].body


def test_concurrent_ddl_is_detected(bank: Site) -> None:
    connection = bank.connect(bank.add_proxy({}))
    count = "UPDATE t SET n = n + 1 RETURNING n"
    assert connection.execute(count).fetchall() == [(1,)]
    partial(
        bank.direct.execute, "CREATE TRIGGER again AFTER UPDATE ON t BEGIN UPDATE t SET n = 50; END"
    )()
    assert connection.execute(count).fetchall() == [(2,)]
    partial(bank.direct.execute, "DROP TABLE t")()
    with pytest.raises(pyrqlite.ProgrammingError, match="no such table: t"):
        connection.execute("DELETE FROM t RETURNING n")
