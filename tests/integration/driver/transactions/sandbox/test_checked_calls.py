"""Checked calls give the node's result for awkward arguments, wherever the call stands."""

from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from random import Random

import apsw
import pytest

from pyrqlite import Connection, DatabaseError
from pyrqlite._sandbox import callbacks
from pyrqlite._transaction.statements import transaction_write
from pyrqlite.events import Call
from tests.support.clients import query
from tests.support.io_modes import sync_only
from tests.support.properties import SCALE
from tests.support.sqlite_oracle import CLOCK, FrozenClock

io_mode = sync_only

TEXTS = ["", "a", "A", "abc", "a\0b", "é", "a%", "[a]", " 12", "x" * 300]
BLOBS = [b"", b"a", b"abc", b"a%", b"*", b"2024-02-30", b"%d"]
NUMBERS = [0, 1, -1, 2, 1.0, 2.5, 0.1 + 0.2, 2**31, 2**63 - 1, -(2**31), -(2**63)]
ANYTHING: list[object] = [None, *TEXTS, *BLOBS, *BLOBS, *NUMBERS]
PATTERNS: list[object] = ["%", "_", "a%", "A%", "*", "?", "a*", "[^a]*", b"a", b"*", None]
FORMATS: list[object] = ["%s", "%d", "%.2f", "%.17f", "%5q", "%e", "%j", ""]
TIMES: list[object] = ["2024-02-29", "2023-02-29", "2024-04-31 24:00", "23:59:59.9996", 0, 1.0, b""]
MODIFIERS: list[object] = ["+1 month", "start of day", "unixepoch", "end of month", "weekday -1"]
TIME_FORMATS: list[object] = ["%Y-%m", "%s", "%J", "%g", "%f"]

# Each call, with the values to choose from for its arguments.
CALLS: dict[str, list[list[object]]] = {
    "{0} LIKE {1}": [ANYTHING, PATTERNS],
    "{0} NOT GLOB {1}": [ANYTHING, PATTERNS],
    "like({1}, {0}, '!')": [ANYTHING, PATTERNS],
    "{0} || '' LIKE {1}": [ANYTHING, PATTERNS],
    "(SELECT {0}) GLOB {1}": [ANYTHING, PATTERNS],
    "substr({0}, {1})": [ANYTHING, ANYTHING],
    "substring(substr({0}, 9), {1}, 1)": [ANYTHING, [*NUMBERS]],
    "printf({0}, {1})": [FORMATS, ANYTHING],
    "datetime({0}, {1})": [TIMES, MODIFIERS],
    "strftime({0}, {1})": [TIME_FORMATS, TIMES],
}
# Each place has a definition, and statements whose last result is compared.
PLACES = {
    "result": ("", ["SELECT {call}, typeof({call}) FROM t"]),
    "condition": ("", ["SELECT count(*) FROM t WHERE {call}"]),
    "join": ("", ["SELECT u.id FROM t JOIN u ON u.id = t.id WHERE {call}"]),
    "first row": ("", ["SELECT id FROM t WHERE {call} ORDER BY id LIMIT 1"]),
    "recursion": (
        "",
        [
            "WITH r(n, v) AS (SELECT 0, 0 UNION ALL SELECT n + 1, {call} FROM r, t WHERE n < 2) "
            "SELECT v FROM r"
        ],
    ),
    "write": ("", ["UPDATE t SET c = {call} WHERE id = 1", "SELECT c FROM t"]),
    "trigger": (
        "CREATE TRIGGER g AFTER UPDATE ON u BEGIN UPDATE t SET c = {call} WHERE id = 1; END",
        ["UPDATE u SET n = 1 WHERE id = 1", "SELECT c FROM t"],
    ),
    "own view": ("", ["CREATE VIEW v AS SELECT {call} AS x FROM t", "SELECT x FROM v"]),
}
RESET = """
    DROP VIEW IF EXISTS v;
    DROP TABLE t;
    DROP TABLE u;
    CREATE TABLE t (id INTEGER PRIMARY KEY, a, b, c);
    CREATE TABLE u (id INTEGER PRIMARY KEY, n);
    INSERT INTO u VALUES (1, 0);
"""


def outcome(connection: Connection, statements: list[str]) -> str:
    """Run the statements, and describe the last one's result or the first error."""
    try:
        for sql in statements:
            cursor = connection.execute(sql)
        names = [column[0] for column in cursor.description or ()]
        return repr((names, cursor.fetchall()))
    except DatabaseError as error:
        return repr(error)


@pytest.mark.every_case
@pytest.mark.parametrize("place", PLACES)
def test_result_equals_the_nodes(
    client: Connection, other: Connection, calls: list[Call], place: str
) -> None:
    random = Random(f"{place} {SCALE}")
    definition, templates = PLACES[place]
    paths: Counter[str] = Counter()

    for template, choices in [*CALLS.items()] * round(2 * SCALE):
        call = template.format("a", "b")
        arguments = [random.choice(values) for values in choices]
        statements = [sql.format(call=call) for sql in templates]
        other.executescript(RESET + definition.format(call=call))
        other.execute("INSERT INTO t VALUES (1, ?, ?, NULL)", arguments)

        calls.clear()
        client.execute("BEGIN IMMEDIATE")
        client.execute("UPDATE t SET c = 0")
        seen = outcome(client, statements)
        paths["dry run" if any(event.dry_runs for event in calls) else "sandbox"] += 1
        client.rollback()

        assert seen == outcome(other, statements), (call, arguments)

    assert paths["dry run"] > 0
    assert paths["sandbox"] > 0


# The row that these calls see has 'now' in column b.
SUPPORTED_CALLS = [
    "date('2024-02-29', '+1 day', 'start of month')",
    "strftime('%F -%%', '2024-01-15')",
    "strftime('%Y', 'never')",
    "strftime()",
    "date(0) || time(0)",
    "typeof(date(b, 'localtime', '+1 day'))",
    "printf('%.2f', -2e9)",
]
UNSUPPORTED_CALLS = [
    "date('2023-02-29')",
    "timediff('2024-01-15', '2024-04-31')",
    "date('2024-01-15', 'END OF MONTH')",
    "date('2024-01-15', '+1 day', 'WEEKDAY -1')",
    "datetime('2024-01-15', '+24:00')",
    "strftime('%J', '2024-01-15')",
    "strftime('%Y', '-0001-01-15')",
    "typeof(date(b, 'localtime', 'END OF MONTH'))",
    "printf('%.17f', 0.1)",
]


@pytest.mark.every_case
@pytest.mark.parametrize("call", SUPPORTED_CALLS + UNSUPPORTED_CALLS)
def test_only_an_unsupported_call_needs_the_server_each_time(
    client: Connection, other: Connection, calls: list[Call], call: str
) -> None:
    sql = f"SELECT {call} FROM t"
    other.execute("INSERT INTO t VALUES (1, 0, 'now')")
    expected = query(other, sql)
    client.execute("UPDATE t SET a = 1")

    for _ in range(2):
        calls.clear()
        assert query(client, sql) == expected
        assert any(event.dry_runs for event in calls) == (call in UNSUPPORTED_CALLS)


@pytest.fixture
def sandbox_clock(monkeypatch: pytest.MonkeyPatch) -> Iterator[FrozenClock]:
    """The clock that the sandbox's date functions read. It starts one second after 1970 began."""
    evaluate = callbacks._call
    monkeypatch.setattr(CLOCK, "milliseconds", 1000)

    with closing(apsw.Connection(":memory:", vfs=CLOCK.NAME)) as frozen:
        monkeypatch.setattr(callbacks, "_call", lambda _, *call: evaluate(frozen.cursor(), *call))
        yield CLOCK


@pytest.mark.every_case
@pytest.mark.parametrize("moment", ["now", "NOW", "subsec"])
def test_each_statement_reads_the_clock_and_its_replay_does_not(
    client: Connection, other: Connection, sandbox_clock: FrozenClock, moment: str
) -> None:
    sql = "SELECT unixepoch(b) FROM t"
    other.execute("INSERT INTO t VALUES (1, 0, ?)", [moment])
    client.execute("UPDATE t SET a = a + 1")
    assert query(client, sql) == [(1,)]

    sandbox_clock.milliseconds = 2000
    assert query(client, sql) == [(2,)]

    # The changed row makes the commit replay both queries.
    sandbox_clock.milliseconds = 3000
    other.execute("UPDATE t SET a = a + 10")
    client.commit()
    assert query(other, "SELECT a FROM t") == [(11,)]


@pytest.mark.usefixtures("sandbox_clock")
def test_stored_and_literal_now_are_the_same_moment(client: Connection) -> None:
    client.execute("INSERT INTO t VALUES (1, 0, 'now')")
    assert query(client, "SELECT julianday(b) = julianday('now') FROM t") == [(1,)]


@pytest.mark.every_case
@pytest.mark.parametrize("now", ["CURRENT_TIMESTAMP", "datetime()"])
def test_trigger_sees_the_time_that_the_commit_stores(
    client: Connection,
    other: Connection,
    calls: list[Call],
    monkeypatch: pytest.MonkeyPatch,
    now: str,
) -> None:
    stamp = f"UPDATE t SET b = {now} WHERE id = new.id"
    other.execute(f"CREATE TRIGGER stamp AFTER UPDATE OF a ON t BEGIN {stamp}; END")
    other.execute("INSERT INTO t VALUES (1, 0, NULL)")
    monkeypatch.setattr(transaction_write, "sql_time", lambda *_: 1_000_000)
    calls.clear()

    client.execute("BEGIN IMMEDIATE")
    client.execute("UPDATE t SET a = 1")
    assert query(client, "SELECT b FROM t") == [("1970-01-01 00:00:01",)]
    assert not any(event.dry_runs for event in calls)

    client.commit()
    assert query(other, "SELECT b FROM t") == [("1970-01-01 00:00:01",)]
