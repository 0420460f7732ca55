"""Transactions return the server's result where the client's SQLite behaves differently."""

from typing import Any
from unittest import mock

import pytest

from pyrqlite import Connection, DatabaseError, SerializationError
from pyrqlite._transaction.workspace.read_dependencies import Dependencies

ROW = "INSERT INTO part VALUES (1, 'a', 1, 0.1 + 0.2, x'61')"
RESET = f"""
    DROP TABLE IF EXISTS part;
    CREATE TABLE part (id INTEGER PRIMARY KEY, name TEXT COLLATE NOCASE UNIQUE, n INT, price REAL, x);
    {ROW}
"""
BY_ID = "INSERT INTO part VALUES (1, 'b', '2', 2, 0) ON CONFLICT (id) DO UPDATE SET"
BY_NAME = "INSERT INTO part VALUES (2, 'A', '2', 2, 0) ON CONFLICT (name) DO UPDATE SET"
VALUES = [
    *("x LIKE 'a'", "x GLOB 'a'", "substr(x'', 1)", "printf('')", "printf('%j', name)"),
    *("date('2024-01-05', 'end of month')", "date('2024-01-31', 'weekday ' || -1)"),
    *("date('2026-01-01 24:00')", "date('2023-02-29', 'start of month')", "strftime('%g', 0)"),
    *("unixepoch('12:00:59.9999')", "concat_ws(',', '', name)", "iif(n, 2)", "'[1,2]' ->> -1"),
    *("price || ''", "length(price)", "json_array(price)", "CAST(n / 3.0 AS TEXT)", "quote(?)"),
    *("jsonb(price)", "jsonb(?)"),
    *("jsonb_set('{}', '$.a.b', price, '$.c', name)", "jsonb_set(jsonb('[12345, 6]'), '$[0]', n)"),
    "jsonb_patch(json_object('a', 'long text', 'b', 1), json_object('a', ?, 'b', NULL))",
    *("4.6335897029498185e-229", "sqrt(4)", "(SELECT name || '' FROM (SELECT ? AS name))"),
]
DIFFERENT = [
    *(f"UPDATE part SET x = {value} WHERE id = 1" for value in VALUES),
    "UPDATE part SET name = price WHERE id = 1",
    "INSERT INTO part (id, name) VALUES (2, ?)",
    f"{BY_ID} x = excluded.n",
    f"{BY_ID} n = max(5, excluded.n)",
    f"{BY_NAME} x = excluded.n = '2'",
    f"{BY_NAME} x = 1 WHERE excluded.name = 'a'",
    f"{BY_NAME} x = nullif((excluded.name), 'a')",
]
ALWAYS_ON_SERVER = [
    "UPDATE part SET x = datetime('2024-01-05', lower('LOCALTIME'))",
    "UPDATE part SET x = json_array((SELECT json_array(1))) WHERE id = 1",
    "UPDATE part SET x = json_array(+json_extract('[[1]]', '$[0]')) WHERE id = 1",
    "UPDATE part SET x = (SELECT +name, 1) > ('B', 1) WHERE id = 1",
    "UPDATE part SET x = ('A', NULL) IN (SELECT name, n FROM part) WHERE id = 1",
    "DELETE FROM part WHERE ('A', NULL) NOT IN (SELECT name, n FROM part)",
    "DELETE FROM part WHERE NOT (('A', NULL) IN (SELECT name, n FROM part))",
]
ORDINARY = [
    """UPDATE part SET x = jsonb('{"é": [1, 0.30000000000000004, null, "a\\nb"]}') WHERE id = 1""",
    "DELETE FROM part WHERE (id, n) IN (SELECT n, id FROM part)",
    f"{BY_ID} n = n + excluded.n, name = coalesce(excluded.name, name), price = excluded.price",
    f"{BY_ID} n = excluded.n WHERE excluded.n > part.n",
    f"{BY_NAME} n = max(n, excluded.n) WHERE excluded.n > 0 AND excluded.name = name",
    "INSERT INTO part (id, name, price) VALUES (2, 'b', ?)",
    "UPDATE part SET price = round(price * ?, 2), x = name || id WHERE name LIKE 'A%'",
    "UPDATE part SET x = (SELECT sum(price) FROM part) WHERE id = 1",
    "UPDATE part SET name = date('2024-01-31', '+1 day'), x = printf('%03d', id) WHERE id = 1",
]


def result(connection: Connection, sql: str) -> str:
    try:
        rows = connection.execute(f"{sql} RETURNING *", [1 / 3] * sql.count("?")).fetchall()
    except DatabaseError as error:
        return str(error)
    return repr(list(map(tuple, rows)))


@pytest.fixture(autouse=True)
def part(other: Connection) -> None:
    other.executescript(RESET)


def test_transaction_results_match_server(client: Connection, other: Connection) -> None:
    wrong = []
    for sql in DIFFERENT + ALWAYS_ON_SERVER + ORDINARY:
        observed = result(client, sql)
        client.rollback()
        if observed != result(other, sql):
            wrong.append(sql)
        other.executescript(f"DELETE FROM part; {ROW}")
    assert not wrong, "\n".join(wrong)


def test_dry_runs_only_where_needed(client: Connection) -> None:
    def is_dry(sql: str) -> bool:
        with mock.patch(
            "pyrqlite._transaction.after_writes.dry_run_in", side_effect=DatabaseError("dry")
        ):
            observed = result(client, sql)
        client.rollback()
        return observed == "dry"

    real_to_text = ["UPDATE part SET name = price", "UPDATE part SET x = json_array(price)"]
    client.execute("SELECT * FROM part")
    assert [sql for sql in [*ORDINARY, *real_to_text] if is_dry(sql)] == []
    assert [sql for sql in ALWAYS_ON_SERVER if not is_dry(sql)] == []


def test_read_committed_refreshes(connect: Any, other: Connection) -> None:
    one = connect(isolation_level="READ COMMITTED")
    one.execute("INSERT INTO part (id, n) VALUES (2, 10)")

    def sum_after_increment() -> Any:
        other.execute("UPDATE part SET n = n + 1 WHERE id = 1")
        return one.execute("SELECT sum(n) FROM part").fetchone()[0]

    assert [sum_after_increment(), sum_after_increment()] == [12, 13]
    with mock.patch.object(Dependencies, "observes_possibly_stale", return_value=False):
        assert sum_after_increment() == 13  # so the rows came from the workspace


@pytest.mark.usefixtures("fake_clock")
def test_commit_refuses_another_row_count(client: Connection, other: Connection) -> None:
    with mock.patch.object(Dependencies, "_mark_observed"):
        assert client.execute("UPDATE part SET n = 7").rowcount == 1
        other.execute("INSERT INTO part (id) VALUES (2)")
        with pytest.raises(SerializationError, match="UPDATE part"):
            client.commit()
    assert other.execute("SELECT count(*) FROM part WHERE n = 7").fetchall() == [(0,)]


def test_reals_in_new_tables(client: Connection, other: Connection) -> None:
    client.execute("CREATE TABLE third AS SELECT 1 / 3.0 AS x")
    client.execute("CREATE TABLE label AS SELECT x || '' AS x FROM third")
    observed = client.execute("SELECT x FROM label").fetchall()
    assert observed == other.execute("SELECT (1 / 3.0) || ''").fetchall()


def test_an_index_that_reads_the_clock_fails_at_once(client: Connection) -> None:
    client.execute("CREATE TABLE coupon (code TEXT PRIMARY KEY, expires DATE)")
    client.execute("INSERT INTO coupon VALUES ('spring', '2024-05-31')")
    with pytest.raises(DatabaseError, match="non-deterministic use of date"):
        client.execute("CREATE INDEX valid ON coupon (code) WHERE expires > date('now')")
    client.commit()
