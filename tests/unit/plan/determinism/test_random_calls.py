"""The generator of pinned triggers is Speck64, and never gets the same input twice."""

from collections.abc import Iterator
from contextlib import closing

import apsw
import pytest

from pyrqlite._plan.binding.system_table_names import TRIGGER_COUNTER, TRIGGER_KEY, VERSIONS, create
from pyrqlite._plan.determinism.pinning.random_calls import encrypt
from pyrqlite._plan.determinism.pinning.renewal import renewal_for
from pyrqlite._plan.determinism.pinning.trigger_inputs import TriggerInputs
from tests.support.sqlite_oracle import schema_of


@pytest.fixture
def database() -> Iterator[apsw.Connection]:
    with closing(apsw.Connection(":memory:")) as connection:
        connection.execute(create(VERSIONS))
        yield connection


def pin_triggers(database: apsw.Connection, ddl: str) -> None:
    database.execute(ddl)
    schema = schema_of(database)
    renewal = renewal_for(schema.triggers_by_name, schema)
    assert renewal is not None
    database.execute(renewal.sql)
    database.execute(TriggerInputs(has_key=True).store(0))


def test_published_vector(database: apsw.Connection) -> None:
    keys = [0x03020100]
    words = [0x0B0A0908, 0x13121110, 0x1B1A1918]
    for i in range(26):
        words.append(((words[i] >> 8 | words[i] << 24) + keys[i]) % 2**32 ^ i)
        keys.append((keys[i] << 3 | keys[i] >> 29) % 2**32 ^ words[-1])
    inputs: list[tuple[str, str | int]] = [
        (TRIGGER_KEY, ",".join(map(str, keys))),
        (TRIGGER_COUNTER, 0x3B726574),
    ]
    database.executemany(f"INSERT INTO {VERSIONS} VALUES (?, ?)", inputs)

    block = encrypt([0x7475432D], [], "printf('%08x %08x', x, y)")

    assert database.execute(f"SELECT {block}").get == "8c6fa548 454e028b"


@pytest.mark.parametrize("ending", ["", "SELECT RAISE(IGNORE) WHERE new.depth;"])
def test_recursive_trigger_does_not_repeat_a_value(database: apsw.Connection, ending: str) -> None:
    # The inner UPDATE draws for row 2, and then the outer UPDATE draws for the same row.
    pin_triggers(
        database,
        f"""
        PRAGMA recursive_triggers = ON;
        CREATE TABLE t (id INTEGER PRIMARY KEY, a); INSERT INTO t (id) VALUES (1), (2);
        CREATE TABLE job (depth); CREATE TABLE drawn (a);
        CREATE TRIGGER draw AFTER INSERT ON job BEGIN
            UPDATE t SET a = random() WHERE id > new.depth; {ending}
        END;
        CREATE TRIGGER nest AFTER UPDATE ON t BEGIN
            INSERT INTO drawn VALUES (new.a); INSERT INTO job SELECT 1 WHERE new.id = 1;
        END;
        """,
    )

    database.execute("INSERT INTO job VALUES (0)")

    assert database.execute("SELECT count(*), count(DISTINCT a) FROM drawn").get == (3, 3)


def test_rows_of_a_join_get_distinct_values(database: apsw.Connection) -> None:
    pin_triggers(
        database,
        """
        CREATE TABLE t (id INTEGER PRIMARY KEY); CREATE TABLE job (n); CREATE TABLE drawn (a);
        INSERT INTO t VALUES (0), (1), (2), (-1), (1 << 32), ((1 << 32) + 1), (1 << 63), (~(1 << 63));
        CREATE TRIGGER draw AFTER INSERT ON job BEGIN
            INSERT INTO drawn SELECT randomblob(16) FROM t AS x, t AS y;
        END;
        """,
    )

    database.execute("INSERT INTO job VALUES (1), (2)")

    blobs = database.execute("SELECT a FROM drawn").get
    halves = {half for blob in blobs for half in (blob[:8], blob[8:])}
    assert len(halves) == 2 * 8 * 8 * 2


@pytest.mark.every_case
@pytest.mark.parametrize("event", ["INSERT", "UPDATE", "DELETE"])
@pytest.mark.parametrize(
    ("step", "distinct"),
    [
        ("INSERT INTO drawn SELECT random() FROM t AS old", 3),
        ("INSERT INTO drawn SELECT random() FROM t AS NEW WHERE new.id = new.id", 3),
        ("INSERT INTO drawn SELECT random() FROM json_each('[1, 2, 3]') AS new", 3),
        ("INSERT INTO drawn SELECT (SELECT random() WHERE old.id) FROM old", 3),
        ("INSERT INTO drawn SELECT (SELECT random()) FROM old", 1),
        ("INSERT INTO drawn SELECT (SELECT random() WHERE new.id) FROM t AS new", 3),
        ("INSERT INTO drawn SELECT (SELECT random() WHERE id) FROM old", 3),
        ("INSERT INTO drawn SELECT random() | (SELECT 0) FROM old WHERE 1 = 1", 3),
        ("INSERT INTO drawn SELECT random() FROM old WHERE old.id = abs(old.id)", 3),
        ("UPDATE old SET a = random(); INSERT INTO drawn SELECT a FROM old", 3),
    ],
)
def test_table_with_the_name_of_a_trigger_row(
    database: apsw.Connection, event: str, step: str, distinct: int
) -> None:
    pin_triggers(
        database,
        f"""
        CREATE TABLE t (id INTEGER PRIMARY KEY, a); INSERT INTO t (id) VALUES (1), (2), (3);
        CREATE TABLE old (id INTEGER PRIMARY KEY, a); INSERT INTO old SELECT * FROM t;
        CREATE TABLE job (n); CREATE TABLE drawn (a);
        CREATE TRIGGER draw AFTER {event} ON job BEGIN {step}; END;
        """,
    )

    database.execute("INSERT INTO job VALUES (1); UPDATE job SET n = 2; DELETE FROM job")

    assert database.execute("SELECT count(*), count(DISTINCT a) FROM drawn").get == (3, distinct)


@pytest.mark.parametrize(
    ("condition", "rows"), [("new.id = 1", 3), ("id = new.id", 1), ("id = id", 3), ("+id = 1", 1)]
)
def test_only_a_condition_on_the_key_means_one_row(
    database: apsw.Connection, condition: str, rows: int
) -> None:
    pin_triggers(
        database,
        f"""
        CREATE TABLE t (id INTEGER PRIMARY KEY, a); INSERT INTO t (id) VALUES (1), (2), (3);
        CREATE TABLE job (id);
        CREATE TRIGGER draw AFTER INSERT ON job BEGIN UPDATE t SET a = random() WHERE {condition}; END;
        """,
    )

    database.execute("INSERT INTO job VALUES (1)")

    assert database.execute("SELECT count(DISTINCT a) FROM t").get == rows
