"""PRAGMA recursive_triggers has the same effect as in SQLite, or the write is refused."""

import sqlite3 as standard
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any

import pytest

import pyrqlite
from pyrqlite import sqlite3
from tests.support.meter import count_requests
from tests.support.node_contents import contents, replay, wait_for_replication
from tests.support.rqlited import NodeOptions
from tests.support.servers import ClusterFactory

SCHEMA = """
CREATE TABLE note (id INTEGER PRIMARY KEY, name TEXT UNIQUE ON CONFLICT REPLACE, text TEXT CHECK (text <> ''));
CREATE TABLE folder (id TEXT PRIMARY KEY, up TEXT, size INT DEFAULT 0) WITHOUT ROWID;
CREATE TABLE bin (name TEXT, folder TEXT REFERENCES folder DEFERRABLE INITIALLY DEFERRED);
CREATE TABLE plain (a PRIMARY KEY);
CREATE VIRTUAL TABLE search USING fts5(text, content=note, content_rowid=id);
CREATE TRIGGER made AFTER INSERT ON note BEGIN INSERT INTO search (rowid, text) VALUES (new.id, new.text); END;
CREATE TRIGGER gone AFTER DELETE ON note BEGIN
    SELECT raise(ABORT, 'it has to stay') WHERE old.name = 'fixed';
    INSERT INTO search (search, rowid, text) VALUES ('delete', old.id, old.text);
    INSERT INTO bin VALUES (old.name, iif(old.name = 'b', 'missing', NULL));
END;
CREATE TRIGGER below AFTER DELETE ON folder BEGIN DELETE FROM folder WHERE up = old.id; END;
CREATE TRIGGER above AFTER UPDATE OF size ON folder BEGIN
    UPDATE folder SET size = size + new.size - old.size WHERE id = new.up;
END;
INSERT INTO note VALUES (1, 'a', 'dog'), (2, 'b', 'dog'), (3, 'fixed', 'dog');
INSERT INTO folder (id, up) VALUES ('w', NULL), ('x', 'w'), ('y', 'x'), ('z', 'y');
PRAGMA recursive_triggers = ON;
"""
REPLACE = "REPLACE INTO note VALUES (1, 'a', 'cat')"
QUERIES = [
    *(f"SELECT * FROM {table} ORDER BY 1" for table in ("note", "folder", "bin", "plain")),
    "SELECT rowid FROM search('dog') ORDER BY 1",
]
Call = Callable[[Any], Any]


def execute_step(sql: str) -> Call:
    return lambda connection: connection.execute(sql)


CALLS: list[Call] = [
    execute_step("INSERT INTO plain VALUES (1)"),
    execute_step(REPLACE),
    execute_step("REPLACE INTO note VALUES (3, 'c', 'cat')"),
    execute_step("REPLACE INTO note VALUES (1, 'a', 'cow'), (4, 'd', '')"),
    execute_step("INSERT INTO note (name, text) VALUES ('a', 'dog') RETURNING name, text"),
    lambda database: database.executemany(
        "REPLACE INTO note VALUES (?, ?, 'dog')", [(7, "e"), (7, "f")]
    ),
    execute_step("UPDATE OR REPLACE note SET id = 7 WHERE name = 'a'"),
    execute_step("REPLACE INTO note VALUES (2, 'c', 'cat')"),
    execute_step(
        "REPLACE INTO note SELECT id, name, 'dog' || id FROM note WHERE id > 3 ORDER BY id"
    ),
    execute_step("UPDATE plain SET a = (SELECT count(*) FROM bin)"),
]


def outcome(call: Call, connection: Any) -> Any:
    """Return the result or error of `call`, and all rows afterwards."""
    try:
        cursor = call(connection)
        result = cursor and (cursor.fetchall(), cursor.rowcount)
    except standard.IntegrityError as error:
        result = str(error)
    return result, [connection.execute(query).fetchall() for query in QUERIES]


def compare(connection: Any, oracle: Any, calls: list[Call]) -> None:
    for call in calls:
        assert outcome(call, connection) == outcome(call, oracle)


def is_on_at_server(url: str) -> bool:
    with closing(pyrqlite.connect(url, autocommit=True)) as other:
        other.executescript(
            "DROP TABLE IF EXISTS seen; CREATE TABLE seen AS SELECT * FROM pragma_recursive_triggers"
        )
        return other.execute("SELECT * FROM seen").fetchall() != [(0,)]


@pytest.fixture
def oracle() -> Iterator[standard.Connection]:
    with closing(standard.connect(":memory:", isolation_level=None)) as opened:
        opened.executescript(SCHEMA)
        yield opened


@pytest.fixture
def connection(fk_server: str) -> Iterator[sqlite3.Connection]:
    with closing(sqlite3.connect(fk_server, isolation_level=None)) as opened:
        opened.executescript(SCHEMA)
        yield opened
        opened.rollback()


@pytest.mark.parametrize("keys", ["ON", "OFF"])
@pytest.mark.parametrize("begin", ["SELECT 1", "BEGIN"])
def test_writes_are_as_in_sqlite(
    connection: sqlite3.Connection, oracle: Any, fk_server: str, keys: str, begin: str
) -> None:
    for database in (connection, oracle):
        database.execute(f"PRAGMA foreign_keys = {keys}")
        database.execute(begin)
    repair = execute_step("UPDATE bin SET folder = NULL")
    compare(connection, oracle, [*CALLS, repair, lambda database: database.commit()])
    assert not is_on_at_server(fk_server)


def test_failed_write_leaves_setting_off_on_server(
    connection: sqlite3.Connection, fk_server: str
) -> None:
    connection.execute("PRAGMA foreign_keys = ON")
    for row in ("3, 'c', 'cat'", "2, 'c', 'cat'"):  # fails in the statement, then at commit
        with pytest.raises(sqlite3.IntegrityError):
            connection.execute(f"REPLACE INTO note VALUES ({row})")
        assert not is_on_at_server(fk_server)
    connection.execute("BEGIN")
    connection.execute(REPLACE)
    connection.rollback()
    assert not is_on_at_server(fk_server)


def test_setting_applies_to_triggers_created_in_script(
    connection: sqlite3.Connection, oracle: Any
) -> None:
    script = f"""
        CREATE TRIGGER late AFTER DELETE ON plain BEGIN INSERT INTO bin VALUES (old.a, NULL); END;
        REPLACE INTO plain VALUES ('x'), ('x'); {REPLACE}; PRAGMA recursive_triggers = OFF
    """
    compare(
        connection, oracle, [lambda database: database.executescript(script) and None, CALLS[1]]
    )


def test_other_writes_cost_no_more(connection: sqlite3.Connection) -> None:
    connection.execute(REPLACE)
    sent = count_requests(connection)
    connection.execute("REPLACE INTO plain VALUES (1)")
    connection.execute(REPLACE)
    assert [b"_pyrqlite_replaced" in (request.body or b"") for request in sent.requests] == [
        False,
        True,
    ]


@pytest.mark.parametrize(("first", "then"), [("ON", "OFF"), ("OFF", "ON")])
def test_each_write_has_its_own_setting(
    connection: sqlite3.Connection, oracle: Any, first: str, then: str
) -> None:
    steps = [f"PRAGMA recursive_triggers = {first}", REPLACE, f"PRAGMA recursive_triggers = {then}"]
    compare(connection, oracle, list(map(execute_step, ["BEGIN", *steps, REPLACE, "COMMIT"])))


@pytest.mark.parametrize(
    ("sql", "name"),
    [("UPDATE folder SET size = 5", "above"), ("DELETE FROM folder WHERE id = 'x'", "below")],
)
def test_cycle_is_refused(connection: sqlite3.Connection, sql: str, name: str) -> None:
    with pytest.raises(sqlite3.NotSupportedError, match=f"trigger {name} could fire itself"):
        connection.execute(sql)


@pytest.mark.parametrize("method", ["execute", "executescript"])
def test_drop_that_fires_a_cycle_is_refused(connection: sqlite3.Connection, method: str) -> None:
    connection.executescript("""
        CREATE TABLE disk (id INTEGER PRIMARY KEY);
        ALTER TABLE folder ADD disk REFERENCES disk ON DELETE CASCADE;
        PRAGMA foreign_keys = ON;
    """)
    with pytest.raises(sqlite3.NotSupportedError, match="dropping table disk"):
        getattr(connection, method)("DROP TABLE disk")

    connection.execute("PRAGMA foreign_keys = OFF")
    getattr(connection, method)("DROP TABLE disk")


@pytest.mark.parametrize("returning", ["", " RETURNING *"])
def test_write_with_recursive_triggers_bypasses_the_queue(
    connection: sqlite3.Connection, fk_server: str, returning: str
) -> None:
    with closing(pyrqlite.connect(fk_server, autocommit=True)) as other:
        other.execute("PRAGMA recursive_triggers = ON")
        assert other.execute(REPLACE + returning, queue=True).rowcount == 1


@pytest.mark.cluster
def test_nodes_agree_before_and_after_replay(cluster_factory: ClusterFactory, oracle: Any) -> None:
    cluster = cluster_factory(options=NodeOptions(foreign_keys=False))
    with closing(sqlite3.connect(cluster.leader().url, isolation_level=None)) as connection:
        connection.executescript(SCHEMA)
        connection.admin.track()
        off = execute_step("PRAGMA recursive_triggers = OFF")
        again = [
            execute_step("BEGIN"),
            CALLS[5],
            lambda database: database.commit(),
            CALLS[2],
            off,
            CALLS[5],
        ]
        compare(connection, oracle, [*CALLS, *again])
    wait_for_replication(cluster)
    before = contents(cluster.leader())
    replay(cluster)
    assert [contents(node) for node in cluster.nodes] == [before] * 3


def test_stamp_with_a_random_value_is_refused(connection: sqlite3.Connection) -> None:
    connection.execute("""
        CREATE TRIGGER draw AFTER UPDATE ON note WHEN new.text < '5'
        BEGIN UPDATE note SET text = abs(random()) WHERE id = new.id; END
    """)
    with pytest.raises(sqlite3.NotSupportedError, match="trigger draw could fire itself"):
        connection.execute("UPDATE note SET text = '0'")


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("value", "is_allowed"),
    [
        ("hex(randomblob(8))", True),
        ("random()", True),
        ("randomblob(1)", False),
        ("random() % 9", False),
    ],
)
def test_random_stamp_must_differ_from_the_old_value(
    connection: sqlite3.Connection, value: str, is_allowed: bool
) -> None:
    connection.execute(f"""
        CREATE TRIGGER draw AFTER UPDATE ON note WHEN new.text = old.text
        BEGIN UPDATE note SET text = {value} WHERE id = new.id; END
    """)
    if is_allowed:
        connection.execute("UPDATE note SET name = 'q' WHERE id = 1")
        assert connection.execute("SELECT id FROM note WHERE text <> 'dog'").fetchall() == [(1,)]
    else:
        with pytest.raises(sqlite3.NotSupportedError, match="trigger draw could fire itself"):
            connection.execute("UPDATE note SET name = 'q' WHERE id = 1")
