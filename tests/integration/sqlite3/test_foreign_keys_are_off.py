"""In the `sqlite3` interface, foreign keys are off until enabled, even on a server with `-fk`."""

import asyncio
import sqlite3 as standard
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
import requests
import sqlalchemy
from sqlalchemy.ext.asyncio import create_async_engine

import pyrqlite
from pyrqlite import events, sqlite3
from pyrqlite._database.system_tables import version_table
from pyrqlite._protocol.chained_transactions import chain_of
from pyrqlite._protocol.messages import WireResult
from pyrqlite.hooks.migration_hooks import revision_statement
from rqlite_embedded import EmbeddedServer, Options
from tests.support.servers import RunningServer

TABLES = ("entry", "tag", "node", "day", "lost", "feed", "event", "note")
FEEDS = f"""
{"".join(f"DROP TABLE IF EXISTS {name};" for name in (*TABLES, "new"))}
CREATE TABLE feed (url TEXT PRIMARY KEY, title TEXT UNIQUE);
CREATE TABLE entry (
    id INTEGER PRIMARY KEY, feed TEXT REFERENCES feed ON DELETE CASCADE ON UPDATE CASCADE, body TEXT
);
CREATE TABLE tag (entry INT REFERENCES entry DEFERRABLE INITIALLY DEFERRED, name TEXT);
CREATE TABLE node (id INTEGER PRIMARY KEY, up REFERENCES node ON DELETE SET NULL, name);
CREATE TABLE event (href, calendar, PRIMARY KEY (href, calendar));
CREATE TABLE day (href REFERENCES event (href), start);
CREATE TABLE lost (a REFERENCES missing);
CREATE TABLE note (text);
CREATE TRIGGER forget AFTER DELETE ON note BEGIN DELETE FROM feed WHERE url = old.text; END;
INSERT INTO feed VALUES ('a', 'A'), ('b', 'B'), ('c', 'C'), ('d', 'D'), ('e', 'E'), ('f', 'F');
INSERT INTO entry (feed) SELECT url FROM feed ORDER BY url;
INSERT INTO node VALUES (1, NULL, ''), (2, 1, ''), (3, 77, '');
INSERT INTO note VALUES ('d');
"""
WRITES: list[Any] = [
    "INSERT INTO note VALUES ('x')",
    "INSERT OR REPLACE INTO feed VALUES ('a', 'new')",
    "UPDATE OR REPLACE feed SET title = 'B' WHERE url = 'a'",
    "UPDATE feed SET url = 'z' WHERE url = 'c' RETURNING *",
    "DELETE FROM note WHERE text = 'd'",
    "INSERT INTO feed VALUES ('e', '') ON CONFLICT DO UPDATE SET url = 'y'",
    ("INSERT INTO entry VALUES (?, ?, '')", [(20, "none"), (21, "f")]),
    ("DELETE FROM feed WHERE url = ?", [("f",), ("y",)]),
    "INSERT INTO entry VALUES (20, 'none', '')",
    "UPDATE entry SET body = 'an orphan' WHERE id = 20",
    "INSERT INTO tag VALUES (99, 'deferred') RETURNING name",
    "UPDATE node SET name = 'an orphan' WHERE id = 3",
    "DELETE FROM node WHERE id = 1",
    "INSERT INTO event VALUES (1, 1), (1, 2)",
    "DELETE FROM day",
    "DELETE FROM lost",
    "ALTER TABLE tag ADD feed REFERENCES feed DEFAULT 'none'",
    "CREATE TABLE new (id REFERENCES note (rowid))",
    "INSERT INTO new VALUES (5)",
    "DROP TABLE feed",
]


def result_of(connection: Any, step: Any) -> object:
    try:
        if isinstance(step, tuple):
            return connection.executemany(*step).rowcount
        if ";" in step:
            return connection.executescript(step) and None
        cursor = connection.execute(step)
        return cursor.fetchall() if cursor.description else cursor.rowcount
    except standard.Error as error:
        return str(error)


def compare(url: str, steps: list[Any], **options: Any) -> None:
    reads = [f"SELECT * FROM {name} ORDER BY 1" for name in TABLES]
    with (
        closing(standard.connect(":memory:", isolation_level=None)) as oracle,
        closing(sqlite3.connect(url, isolation_level=None, **options)) as connection,
    ):
        for step in (FEEDS, *steps, *reads):
            assert result_of(connection, step) == result_of(oracle, step), step


@pytest.mark.parametrize("exactly_once", [True, False])
def test_writes_in_autocommit_mode(fk_server: str, exactly_once: bool) -> None:
    compare(fk_server, WRITES, exactly_once=exactly_once)


@pytest.mark.parametrize("has_sandbox", [True, False])
def test_writes_in_transactions(
    fk_server: str, has_sandbox: bool, request: pytest.FixtureRequest
) -> None:
    if not has_sandbox:
        request.getfixturevalue("without_sandbox")
    each_alone = [step for write in WRITES for step in ("BEGIN", write, "COMMIT")]
    compare(fk_server, each_alone)
    compare(fk_server, ["BEGIN", *WRITES, "SELECT * FROM entry", "COMMIT"])


def test_a_full_text_index_changes_no_count(fk_server: str) -> None:
    index = """
        DROP TABLE IF EXISTS words; CREATE VIRTUAL TABLE words USING fts5(feed);
        CREATE TRIGGER search AFTER UPDATE ON entry BEGIN INSERT INTO words VALUES (new.feed); END;
    """
    move = "UPDATE entry SET feed = feed || '!' WHERE id < 4"
    many = ("UPDATE entry SET feed = ? WHERE id < ?", [("x", 3), ("y", 5)])
    compare(fk_server, [index, move, many, "BEGIN", move, "COMMIT", "DROP TABLE words"])


def test_writes_in_scripts(fk_server: str) -> None:
    compare(fk_server, [f"{write};" for write in WRITES if isinstance(write, str)])


def test_writes_without_fk(server: RunningServer) -> None:
    compare(server.url, ["PRAGMA foreign_keys", "BEGIN", "PRAGMA foreign_keys = 1", "END", *WRITES])


def test_foreign_keys_pragma_matches_sqlite(fk_server: str) -> None:
    show = ["PRAGMA foreign_keys", "SELECT * FROM pragma_foreign_keys"]
    on, off = "PRAGMA foreign_keys = ON", "PRAGMA foreign_keys = OFF"
    delete = "DELETE FROM feed WHERE url = '{}'".format
    steps = [*show, "BEGIN", on, *show, delete("a"), "COMMIT", *show]
    steps += [on, *show, delete("b"), "BEGIN", off, *show, delete("c"), "COMMIT", off, *show]
    steps += [f"{delete('d')}; {on}; {delete('e')}; BEGIN; {off}; {delete('f')}; COMMIT", *show]
    compare(fk_server, steps)


@pytest.fixture
def url() -> Iterator[str]:
    """A server with -fk and this module's tables."""
    with EmbeddedServer(None, Options(fk=True)) as server:
        with closing(sqlite3.connect(server.url)) as connection:
            connection.executescript(FEEDS)
        yield server.url


def entries(url: str) -> int:
    with closing(pyrqlite.connect(url)) as connection:
        return len(connection.execute("SELECT * FROM entry").fetchall())


def test_autocommit_false_is_always_in_a_transaction(url: str) -> None:
    with closing(sqlite3.connect(url, autocommit=False)) as connection:
        connection.execute("PRAGMA foreign_keys = ON")
        assert connection.execute("PRAGMA foreign_keys").fetchone() == (0,)
        connection.setconfig(standard.SQLITE_DBCONFIG_ENABLE_FKEY)
        connection.execute("DELETE FROM feed")
        assert connection.execute("SELECT * FROM entry").fetchall() == []
        with pytest.raises(pyrqlite.NotSupportedError, match="commit or roll back"):
            connection.setconfig(standard.SQLITE_DBCONFIG_ENABLE_FKEY, False)
        connection.rollback()


def test_refused_setconfig_changes_nothing(url: str) -> None:
    with closing(sqlite3.connect(url)) as connection:
        connection.execute("PRAGMA foreign_keys = ON")
        connection.execute("DELETE FROM entry")
        with pytest.raises(pyrqlite.NotSupportedError, match="commit or roll back"):
            connection.setconfig(standard.SQLITE_DBCONFIG_ENABLE_FKEY, False)
        connection.rollback()

        # A revision cascades only if the connection remembers the PRAGMA.
        with revision_statement(connection, pytest.fail):
            connection.execute("DELETE FROM feed")
        connection.commit()

    assert entries(url) == 0


@pytest.mark.parametrize("way", ["autocommit", "returning", "script", "transaction"])
def test_foreign_key_just_added_by_another_client(url: str, way: str) -> None:
    with closing(sqlite3.connect(url, isolation_level=None, exactly_once=False)) as connection:
        connection.execute("CREATE TABLE late (id INTEGER PRIMARY KEY)")
        connection.execute("INSERT INTO late VALUES (1)")
        if way == "transaction":
            connection.execute("BEGIN")
            connection.execute("DELETE FROM late")
        added = [
            "CREATE TABLE child (id REFERENCES late ON DELETE CASCADE)",
            "INSERT INTO child VALUES (1)",
        ]
        requests.post(f"{url}/db/execute", json=added, timeout=10).raise_for_status()
        if way == "transaction":
            try:
                connection.commit()
            except pyrqlite.SerializationError:
                connection.rollback()
        elif way == "script":
            connection.executescript("DELETE FROM late")
        else:
            connection.execute("DELETE FROM late" + " RETURNING id" * (way == "returning"))
        assert connection.execute("SELECT * FROM child").fetchall() == [(1,)]


@pytest.mark.parametrize("isolation_level", [None, ""])
@pytest.mark.usefixtures("fake_clock")
def test_writes_unaffected_by_foreign_keys_cost_no_extra(
    url: str, isolation_level: str | None
) -> None:
    def cost(pragma: str, number: int) -> tuple[int, int]:
        calls: list[events.Call] = []
        with closing(sqlite3.connect(url, isolation_level=isolation_level)) as connection:
            connection.execute(pragma)
            events.listeners.append(calls.append)
            try:
                with connection:
                    connection.execute("INSERT INTO feed VALUES (?, ?)", (number, number))
                    connection.execute("UPDATE entry SET body = 'new' WHERE id = 1")
                    connection.execute("DELETE FROM tag")
            finally:
                events.listeners.remove(calls.append)
        sent = [request.sent_bytes for call in calls for request in call.requests]
        return len(sent), sum(sent)

    _, on, off = (cost(f"PRAGMA foreign_keys = {value}", n) for n, value in enumerate((1, 1, 0)))
    assert off[0] <= on[0]
    assert off[1] < on[1] + 100


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(
    ("scheme", "pragma", "left"),
    [("sqlite+rqlite", False, 6), ("sqlite+rqlite", True, 0), ("rqlite", False, 0)],
)
def test_sqlalchemy(url: str, is_async: bool, scheme: str, pragma: bool, left: int) -> None:
    if left:  # without a choice, the DELETE would be refused
        url += "?foreign_keys=off"

    def delete(connection: sqlalchemy.Connection) -> None:
        if pragma:
            connection.exec_driver_sql("PRAGMA foreign_keys = ON")
        assert connection.exec_driver_sql("PRAGMA foreign_keys").scalar() == (left == 0)
        connection.exec_driver_sql("DELETE FROM feed")

    async def delete_async() -> None:
        name = scheme if "+" in scheme else "rqlite+aiopyrqlite"
        engine = create_async_engine(url.replace("http", name))
        async with engine.begin() as connection:
            await connection.run_sync(delete)
        await engine.dispose()

    if is_async:
        asyncio.run(delete_async())
    else:
        engine = sqlalchemy.create_engine(url.replace("http", scheme))
        with engine.begin() as connection:
            delete(connection)
        engine.dispose()
    assert entries(url) == left


def test_write_timestamp_is_found_with_foreign_keys_off() -> None:
    # A later read uses this timestamp to check whether its node has applied the write.
    bump = version_table.version_bump(
        frozenset(), version_table.encode_assertion({}, waits=True), 7, None
    )
    chain = chain_of(restores_foreign_keys=True)
    wire_statements = chain.wire_statements([[bump]])
    commit = -2 - len(chain.after)
    done, failed = (WireResult(None, [], [], None, 0, error) for error in (None, "failed"))

    # The statements after the COMMIT may fail.
    results = [done] * (len(wire_statements) + commit + 1) + [failed] * (-1 - commit)
    assert version_table.written_time(bump, commit, results, is_transaction=False) == 7
    results = [failed] * (len(wire_statements) - 1) + [done]
    assert version_table.written_time(bump, commit, results, is_transaction=False) == 0


def check_the_pragma_turns_keys_on(execute: Any) -> None:
    execute("CREATE TABLE staff (id INTEGER PRIMARY KEY, boss REFERENCES staff ON DELETE CASCADE)")
    execute("INSERT INTO staff VALUES (1, NULL), (2, 1), (3, 99)")
    execute("PRAGMA foreign_keys = ON")
    with pytest.raises(Exception, match="FOREIGN KEY constraint failed"):
        execute("INSERT INTO staff VALUES (4, 99)")
    execute("DELETE FROM staff WHERE id = 1")
    assert execute("SELECT id FROM staff").fetchall() == [(3,)]


@pytest.mark.parametrize("name", [":memory:", "", "{}/app.db", "file:{}/app.db"])
def test_an_embedded_server_accepts_the_pragma(name: str, tmp_path: Path) -> None:
    with closing(sqlite3.connect(name.format(tmp_path), isolation_level=None)) as connection:
        check_the_pragma_turns_keys_on(connection.execute)


@pytest.mark.parametrize("name", [":memory:", "{}/app.db"])
def test_an_embedded_engine_accepts_the_pragma(name: str, tmp_path: Path) -> None:
    url = f"sqlite+rqlite:///{name.format(tmp_path)}"
    engine = sqlalchemy.create_engine(url, isolation_level="AUTOCOMMIT")
    with engine.connect() as connection:
        check_the_pragma_turns_keys_on(connection.exec_driver_sql)
    engine.dispose()


def test_an_embedded_async_engine_accepts_the_pragma() -> None:
    async def main() -> None:
        engine = create_async_engine("sqlite+rqlite:///:memory:", isolation_level="AUTOCOMMIT")
        async with engine.connect() as connection:
            await connection.run_sync(
                lambda sync: check_the_pragma_turns_keys_on(sync.exec_driver_sql)
            )
        await engine.dispose()

    asyncio.run(main())
