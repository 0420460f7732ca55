"""A value's JSON subtype, affinity and collation pass through SQL as they do on the server.

These tests need a server with another SQLite than the client's: rqlited, or RQLITE_SERVER_APSW.
"""

from collections.abc import Iterator
from pathlib import Path

import pytest

from pyrqlite import Connection, DatabaseError, events
from tests.support.clients import Connect, query
from tests.support.io_modes import sync_only

TABLES = """
    DROP VIEW IF EXISTS w; DROP TABLE IF EXISTS n; DROP TABLE IF EXISTS t;
    CREATE TABLE t (
        id INTEGER PRIMARY KEY, j TEXT, s TEXT COLLATE NOCASE, i INT, r REAL,
        g AS (json(j)), h AS (json(j)) STORED, x
    );
    CREATE INDEX e ON t (json_extract(j, '$.a'));
    INSERT INTO t (id, j, s, i, r) VALUES (1, '{"a":[1]}', 'a', 1, 1), (2, '{"a":[2]}', 'A', 2, 2);
"""
WRITE = "UPDATE t SET i = 1 WHERE id = 1"
VALUES = [
    "json(j)",
    "json_extract(j, '$.a')",
    "j -> 'a'",
    "j ->> 'a'",
    "g",
    "h",
    "s",
    "i",
    "r",
    "CAST(i AS TEXT)",
    "(SELECT json(j))",
]
# These reveal a property of the value @.
USES = [
    "json_array(@)",
    "@ = 'A'",
    "@ = '1'",
    "@ IN (1, 'A')",
    "typeof(@)",
]
EXPRESSIONS = [
    "@",
    "(SELECT @)",
    "coalesce(@, 0)",
    "ifnull(NULL, @)",
    "iif(id, @, 0)",
    "CASE WHEN id THEN @ END",
    "nullif(@, 9)",
    "likely(@)",
    "CAST(@ AS TEXT)",
    "(@ COLLATE BINARY)",
    "(@ || '')",
    "max(@)",
    "min(@, @)",
    "trim(@)",
    "replace(@, 'z', '')",
    "first_value(@) OVER (ORDER BY id)",
    "lag(@, 1, @) OVER (ORDER BY id)",
    "max(@) OVER ()",
    "json_group_array(@)",
    "json_group_array(DISTINCT @)",
    "json_group_array(@ ORDER BY id DESC)",
    "json_group_array(@) OVER (ORDER BY id)",
    "json_group_object(s, @) FILTER (WHERE id)",
]
# `direct` is a use of the value, and `by_name` is a use of the column v.
STATEMENTS = [
    "SELECT {by_name} FROM (SELECT {value} v FROM t)",
    "SELECT {by_name} FROM (SELECT {value} v FROM t ORDER BY i LIMIT 5)",
    "SELECT {by_name} FROM (SELECT {value} v FROM t GROUP BY id)",
    "SELECT {by_name} FROM (SELECT DISTINCT {value} v FROM t)",
    "SELECT {by_name} FROM (SELECT {value} v FROM t UNION ALL SELECT {value} FROM t)",
    "SELECT {by_name} FROM (SELECT {value} v FROM t UNION ALL SELECT 'a')",
    "WITH c AS MATERIALIZED (SELECT {value} v FROM t) SELECT {by_name} FROM c",
    "CREATE VIEW w AS SELECT id, {value} v FROM t; SELECT {by_name} FROM t LEFT JOIN w USING (id)",
    "WITH RECURSIVE c (n, v) AS (SELECT 1, {value} FROM t"
    " UNION ALL SELECT 2, v FROM c WHERE n = 1) SELECT {by_name} FROM c",
    "SELECT {by_name} FROM (SELECT value v FROM t, json_each(json_array({value})))",
    "SELECT {by_name} FROM (SELECT value v FROM t, json_tree(json_array({value})) ORDER BY key LIMIT 9)",
    "SELECT {direct} FROM t WHERE json_extract(j, '$.a') > ''",
    "SELECT {direct} FROM t GROUP BY {value}",
    "SELECT {direct}, rank() OVER (ORDER BY {value}) FROM t",
    "UPDATE t SET x = 1 RETURNING {direct}",
    "UPDATE t SET x = {by_name} FROM (SELECT id k, {value} v FROM t) WHERE k = id RETURNING x",
    "CREATE TABLE n (v); INSERT INTO n SELECT {value} FROM t RETURNING {by_name}",
    "ALTER TABLE t ADD v; UPDATE t SET v = {value} RETURNING {by_name}",
    "INSERT INTO t (id) VALUES (1) ON CONFLICT DO UPDATE SET x = {direct} RETURNING x",
    "SELECT {value} v FROM t WHERE instr({by_name}, char(92))",
]


io_mode = sync_only


@pytest.fixture
def schema_script() -> str:
    return TABLES


def statements_with(value: str) -> Iterator[str]:
    for use in USES:
        for expression in EXPRESSIONS:
            yield f"SELECT {use.replace('@', expression.replace('@', value))} FROM t"
        for template in STATEMENTS:
            yield template.format(
                value=value, by_name=use.replace("@", "v"), direct=use.replace("@", value)
            )


def result(connection: Connection, sql: str) -> str:
    try:
        return repr(sorted(query(connection, sql), key=repr))
    except DatabaseError as error:
        return str(error)


@pytest.mark.parametrize("value", VALUES)
def test_after_a_write(client: Connection, other: Connection, value: str) -> None:
    different = []
    for text in statements_with(value):
        ddl, _, sql = text.rpartition("; ")
        if ddl:
            other.execute(ddl)

        client.execute(WRITE)
        observed = result(client, sql)
        client.rollback()

        # An autocommit write with RETURNING may use the sandbox too.
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("pyrqlite._plan.plan.Plan.sandbox", property(lambda _: "a test says so"))
            if observed != result(other, sql):
                different.append(text)
        if ddl:
            other.executescript(TABLES)

    assert different == []


def replica_of(connect: Connect, folder: Path) -> Connection:
    connection = connect(autocommit=True, replica=folder / "replica.db", process=1)
    assert connection.replica is not None
    connection.replica.wait()
    return connection


@pytest.mark.parametrize("value", VALUES)
def test_on_a_replica(connect: Connect, other: Connection, tmp_path: Path, value: str) -> None:
    local = replica_of(connect, tmp_path)
    queries = [sql for sql in statements_with(value) if sql.startswith(("SELECT", "WITH"))]

    assert [sql for sql in queries if result(local, sql) != result(other, sql)] == []


@pytest.mark.parametrize("default", ["0.00", "-1.50", "1e2", "1e-05", "-0.0", "0.5", "007"])
def test_added_default_on_a_replica(
    connect: Connect, other: Connection, tmp_path: Path, default: str
) -> None:
    other.execute(f"ALTER TABLE t ADD COLUMN fee TEXT DEFAULT {default}")

    local = replica_of(connect, tmp_path)

    assert query(local, "SELECT fee FROM t") == query(other, "SELECT fee FROM t")


def test_json_that_reaches_a_trigger(client: Connection, other: Connection) -> None:
    other.executescript("""
        CREATE TABLE n (id INTEGER PRIMARY KEY, v); CREATE TABLE log (id INTEGER PRIMARY KEY, entry);
        CREATE TRIGGER audit AFTER INSERT ON n BEGIN INSERT INTO log VALUES (1, json_array(new.v)); END
    """)
    client.execute("INSERT INTO n VALUES (1, (SELECT json(j) FROM t WHERE id = 1))")

    observed = query(client, "SELECT * FROM log")
    client.commit()

    assert observed == query(other, "SELECT * FROM log")


def test_query_with_a_python_function(other: Connection) -> None:
    other.create_function("same", 1, lambda value: value)
    template = "SELECT json_array({}), count(*) FROM t GROUP BY {}(id)"
    subquery = "(SELECT json(j))"

    observed = result(other, template.format(subquery, "same"))

    assert observed == result(other, template.format(subquery, "abs")) or "json((SELECT" in observed
    assert query(other, template.format(f"json({subquery})", "same"))[0] == ('[{"a":[1]}]', 1)


@pytest.mark.parametrize(
    "value",
    [
        "json_array(json((SELECT json(j))))",
        "json_array((SELECT s FROM t WHERE id = 2))",
        "json_array((SELECT count(*) FROM t WHERE json_extract(j, '$.a') IS NULL))",
        "json_array(j), (SELECT json_array(j))",
    ],
)
def test_portable_json_needs_no_dry_run(
    client: Connection, calls: list[events.Call], value: str
) -> None:
    client.execute(WRITE)

    client.execute(f"SELECT {value} FROM t WHERE id = 1")

    assert not any(call.dry_runs for call in calls)
