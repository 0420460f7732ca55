"""SQL dumps restore data exactly, and loading a dump does not change server settings."""

import asyncio
import gzip
import io
import random
import sqlite3
import struct
from contextlib import closing
from pathlib import Path

import apsw
import pytest

import pyrqlite.sqlite3
from pyrqlite import Connection, IntegrityError, NotSupportedError, ProgrammingError, aio
from pyrqlite._sql.literals import string_literal
from pyrqlite.admin._backup.sql_dump import _check_virtual_tables, _DumpObject
from tests.support.clients import Connect
from tests.support.io_modes import IOMode
from tests.support.meter import count_requests
from tests.support.plain_http import post
from tests.support.rqlited import NodeOptions, wait_until
from tests.support.servers import ClusterFactory, NodeFactory, RunningServer, reset_server

SCHEMA = f"""
PRAGMA user_version = 7;
CREATE TABLE users (id INTEGER PRIMARY KEY AUTOINCREMENT, big AS (upper(name)), name CHECK (name != ''));
INSERT INTO users VALUES (1, 'Zoë "Z" O''Neil\\'), (9, 'gone');
DELETE FROM users WHERE id = 9;
CREATE TABLE posts (uuid TEXT PRIMARY KEY, body, author REFERENCES users ON DELETE CASCADE);
INSERT INTO posts (rowid, uuid, body, author) VALUES (3, 'z', 'red fox', 1), (8, 'a', 'orphan fox', 5);
CREATE INDEX by_author ON posts (author);
CREATE VIRTUAL TABLE external USING fts5(body, content=posts);
INSERT INTO external (external) VALUES ('rebuild');
CREATE VIRTUAL TABLE bare USING fts5(body, content='');
INSERT INTO bare (rowid, body) VALUES (4, 'fox');
INSERT INTO bare (bare, rank) VALUES ('rank', 'bm25(9.0)');
CREATE VIRTUAL TABLE old USING fts4(body);
INSERT INTO old VALUES ('fox');
CREATE VIRTUAL TABLE boxes USING rtree(id, low, high, +label);
WITH n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n LIMIT 200) INSERT INTO boxes SELECT i, i, i + 1, 'x' FROM n;
CREATE TABLE "a,""b" (x, y, PRIMARY KEY (x, y)) WITHOUT ROWID;
INSERT INTO "a,""b" VALUES ('a' || char(0, 13, 10, 57344), x'00ff'), (CAST(x'ff' AS TEXT), -9223372036854775808);
CREATE TABLE wide ({",".join(f"c{n}" for n in range(600))});
INSERT INTO wide (c599) VALUES (1);
CREATE TRIGGER counted AFTER INSERT ON users BEGIN UPDATE wide SET c599 = c599 + 1; END;
CREATE VIEW names AS SELECT name FROM users -- ends with a comment
"""
WRITES = """
INSERT INTO users (name) VALUES ('new'); INSERT INTO bare VALUES ('fox'); INSERT INTO boxes VALUES (0, 1, 2, 3)
"""
QUERIES = (
    "PRAGMA user_version",
    "SELECT * FROM users",
    "SELECT rowid, * FROM posts",
    "SELECT * FROM external('fox')",
    "SELECT rowid, round(rank * 1e9) FROM bare('fox')",
    "SELECT * FROM old WHERE old MATCH 'fox'",
    "SELECT * FROM boxes WHERE low < 70 ORDER BY id",
    'SELECT typeof(x), hex(x), y FROM "a,""b"',
    "SELECT c0, c599 FROM wide",
    "SELECT * FROM names",
    "SELECT name FROM sqlite_schema WHERE tbl_name NOT GLOB '_pyrqlite*' ORDER BY 1",
)


def load_script(connection: Connection, script: str) -> apsw.Connection:
    """Build a database from `script`, load it into the server, and return it as the oracle."""
    oracle = apsw.Connection(":memory:")
    oracle.execute(script)
    connection.admin.load(io.BytesIO(oracle.serialize("main")))
    return oracle


def dump_sql(connection: Connection, *tables: str) -> str:
    connection.admin.backup(file := io.BytesIO(), fmt="sql", tables=tables)
    return file.getvalue().decode()


def load(connection: Connection, script: str) -> None:
    connection.admin.load(io.BytesIO(script.encode()))


@pytest.mark.parametrize("page_size", [512, 4096])
def test_restores_equal_data(
    server: RunningServer, connect_autocommit: Connect, io_mode: IOMode, page_size: int
) -> None:
    connection = connect_autocommit(server.url, io_mode=io_mode)
    oracle = load_script(connection, f"PRAGMA page_size = {page_size}; {SCHEMA}")
    script = dump_sql(connection)
    reset_server(server.url)
    load(connection, script)
    oracle.execute(WRITES)
    connection.executescript(WRITES)
    for query in QUERIES:
        assert connection.execute(query).fetchall() == oracle.execute(query).fetchall()


def test_dump_loads_beside_the_table_of_sqlean(
    server: RunningServer, connect_autocommit: Connect
) -> None:
    table = "CREATE TABLE sqlean_define (name text primary key, type text, body text);"
    connection = connect_autocommit(server.url)
    load_script(connection, f"{table} INSERT INTO sqlean_define VALUES ('one', 'scalar', '1')")
    script = dump_sql(connection)

    load_script(connection, table)
    load(connection, script)

    assert connection.execute("SELECT name FROM sqlean_define").fetchall() == [("one",)]


def test_dump_with_unistr_is_sent_once(server: RunningServer, connect_autocommit: Connect) -> None:
    connection = connect_autocommit(server.url)
    inserts = "INSERT INTO note VALUES(unistr('a\\u000ab'));\n" * 20
    sent = count_requests(connection)

    load(connection, f"BEGIN TRANSACTION;\nCREATE TABLE note (body);\n{inserts}COMMIT;\n")

    assert sent.paths.count("/db/load") == 1
    assert len(sent.paths) < 10
    assert connection.execute("SELECT body FROM note").fetchall() == [("a\nb",)] * 20


def test_iterdump() -> None:
    with (
        closing(pyrqlite.sqlite3.connect(":memory:")) as connection,
        closing(sqlite3.connect(":memory:")) as copy,
    ):
        oracle = load_script(connection, SCHEMA)
        copy.executescript("\n".join(connection.iterdump()))
        for query in QUERIES:
            assert copy.execute(query).fetchall() == oracle.execute(query).fetchall()
        assert list(connection.iterdump(filter="by%"))[1:-1] == [
            "CREATE INDEX by_author ON posts (author);"
        ]


def test_reals_are_exact(
    server: RunningServer, connect_autocommit: Connect, tmp_path: Path
) -> None:
    chance = random.Random(1)
    values = [0.0, -0.0, 1.0, 5e-324, 1.7976931348623157e308, float("inf"), float("-inf")]
    for _ in range(1000):
        values += struct.unpack("d", struct.pack("Q", chance.randrange(0x7FF << 52)))
        values += [chance.random(), round(chance.uniform(-180, 180), 6)]
    connection, source = connect_autocommit(server.url), apsw.Connection(":memory:")
    source.execute("CREATE TABLE t (a)").executemany("INSERT INTO t VALUES (?)", zip(values))
    connection.admin.load(io.BytesIO(source.serialize("main")))
    script = dump_sql(connection)
    reset_server(server.url)
    load(connection, script)
    connection.admin.backup(tmp_path / "copy")
    with closing(apsw.Connection(str(tmp_path / "copy"))) as copy:
        assert list(map(repr, copy.execute("SELECT a FROM t").get)) == list(map(repr, values))


@pytest.mark.parametrize("text", ["\r\0", "\\x0d\r\\x00\0\\x5c'", "\\\r", "\\x00"])
def test_string_literals_are_exact(text: str) -> None:
    literal = string_literal(text)
    assert "\0" not in literal
    assert "\r" not in literal
    with closing(apsw.Connection(":memory:")) as sqlite:
        assert sqlite.execute(f"SELECT {literal}").get == text


def test_string_with_nearly_every_character() -> None:
    text = "\r" + "".join(map(chr, range(0xE000, 0x110000)))
    with closing(apsw.Connection(":memory:")) as sqlite:
        assert sqlite.execute(f"SELECT {string_literal(text)}").get == text


def test_schema_cannot_open_files_during_a_dump(tmp_path: Path) -> None:
    other = tmp_path / "other.db"
    entry = _DumpObject("virtual", "t", "t", f"ATTACH '{other}' AS other")
    with pytest.raises(apsw.SQLError, match="too many attached"):
        _check_virtual_tables([entry])
    assert not other.exists()


def test_dump_of_selected_tables(connect_autocommit: Connect) -> None:
    connection, copy = connect_autocommit(":memory:"), apsw.Connection(":memory:")
    load_script(connection, SCHEMA)
    connection.admin.track("posts")
    copy.execute(dump_sql(connection, "POSTS", "bare", 'a,"b'))
    copy.execute("DELETE FROM posts INDEXED BY by_author WHERE author = 1")
    assert copy.execute("SELECT rowid FROM bare('fox')").get == 4
    assert not copy.table_exists("main", "users")
    with pytest.raises(ProgrammingError, match="no such table: nope"):
        dump_sql(connection, "posts", "nope")


def test_dump_that_cannot_be_restored_is_refused(
    rqlited_factory: NodeFactory, connect_autocommit: Connect, tmp_path: Path
) -> None:
    connection = connect_autocommit(rqlited_factory().url)
    load_script(
        connection,
        "PRAGMA ignore_check_constraints=1; CREATE TABLE t (a CHECK (a)); INSERT INTO t VALUES (0)",
    )
    with pytest.raises(NotSupportedError, match="CHECK"):
        connection.admin.backup(tmp_path / "copy", fmt="sql")
    assert not list(tmp_path.glob("*copy*"))


def test_syntax_that_is_newer_than_pythons_sqlite(connect_autocommit: Connect) -> None:
    connection = connect_autocommit(":memory:")
    load_script(
        connection, "CREATE TABLE t (a); CREATE VIEW v AS SELECT group_concat(a ORDER BY a) FROM t"
    )
    assert "ORDER BY a" in dump_sql(connection)


def test_a_cancelled_dump_leaves_no_file(tmp_path: Path) -> None:
    async def main() -> None:
        loop = asyncio.get_running_loop()
        connection = await aio.connect(":memory:")
        task: asyncio.Task[int] = asyncio.create_task(
            connection.admin.backup(
                tmp_path / "copy",
                fmt="sql",
                progress=lambda *_: loop.call_soon_threadsafe(task.cancel),
            )
        )
        with pytest.raises(asyncio.CancelledError):
            await task
        await connection.close()

    asyncio.run(main())
    assert not list(tmp_path.iterdir())


FAMILY = """PRAGMA foreign_keys=OFF; BEGIN;
CREATE TABLE child (parent REFERENCES parent ON DELETE CASCADE); INSERT INTO child VALUES (1), (2), (3);
CREATE TABLE parent (id INTEGER PRIMARY KEY); INSERT INTO parent VALUES (1), (2); COMMIT;"""


def load_twice(connection: Connection) -> None:
    """Delete one parent row after a successful load, and another after a failed load."""
    load(connection, f"{FAMILY} PRAGMA main.'foreign_keys'(1); -- {'€' * 50_000}")
    connection.execute("DELETE FROM parent WHERE id = 1")
    with pytest.raises(ProgrammingError, match=r"already exists.*nothing was applied"):
        load(connection, FAMILY)
    connection.execute("DELETE FROM parent WHERE id = 2")


@pytest.mark.parametrize("fk", [False, True])
def test_foreign_keys_stay_as_they_were(
    connect_autocommit: Connect, io_mode: IOMode, fk: bool
) -> None:
    connection = connect_autocommit(":memory:", embedded={"fk": fk}, io_mode=io_mode)
    load_twice(connection)
    assert connection.execute("SELECT count(*) FROM child").fetchone() == (1 if fk else 3,)


@pytest.mark.slow
@pytest.mark.parametrize("fk", [False, True])
def test_nodes_agree_after_a_load_and_a_restart(
    cluster_factory: ClusterFactory, connect_autocommit: Connect, fk: bool
) -> None:
    cluster = cluster_factory(3, NodeOptions(foreign_keys=fk))
    reset_server(cluster.leader().url)
    restarted = cluster.followers()[0]
    connection = connect_autocommit(restarted.url)
    load_twice(connection)
    restarted.kill()
    restarted.restart()
    restarted.wait_ready()

    def agree() -> bool:
        files = {url: io.BytesIO() for url in cluster.urls}
        for url, file in files.items():
            connection.admin.backup(file, fmt="sql", node=url)
        counts = {
            (f.getvalue().count(b'INTO "parent"'), f.getvalue().count(b'INTO "child"'))
            for f in files.values()
        }
        return counts == {(0, 1 if fk else 3)}

    wait_until(agree, what="all nodes have the same children")


def test_other_settings_stay_as_they_were(
    rqlited_factory: NodeFactory, connect_autocommit: Connect
) -> None:
    node = rqlited_factory()
    connection = connect_autocommit(node.url)
    connection.execute("CREATE TABLE t (a CHECK (a))")
    with pytest.raises(ProgrammingError, match="nope"):
        load(connection, "PRAGMA cache_size=77; DROP TABLE nope")
    with pytest.raises(IntegrityError):
        connection.execute("INSERT INTO t VALUES (0)")
    post(node.url, "/db/execute", ["INSERT INTO t SELECT * FROM pragma_cache_size"])
    assert connection.execute("SELECT a != 77 FROM t").fetchall() == [(1,)]


@pytest.mark.parametrize(
    "sql",
    [
        "PRAGMA trusted_schema=0",
        "PRAGMA ignore_check_constraints=1",
        "ATTACH ':memory:' AS a",
        "CREATE TEMP TABLE u (a)",
    ],
)
def test_statements_that_would_leave_server_state_are_refused(
    connect_autocommit: Connect, sql: str
) -> None:
    connection = connect_autocommit(":memory:")
    with pytest.raises(NotSupportedError):
        load(connection, f"CREATE TABLE t (a); {sql};")
    assert connection.execute("PRAGMA table_info(t)").fetchall() == []


@pytest.mark.parametrize(("begin", "end"), [("BEGIN", "COMMIT"), ("SAVEPOINT a", "RELEASE a")])
def test_a_failed_load_leaves_no_transaction_open(
    server: RunningServer, connect_autocommit: Connect, begin: str, end: str
) -> None:
    connection = connect_autocommit(server.url)
    connection.execute("CREATE TABLE t (a UNIQUE)")
    with pytest.raises(IntegrityError, match="nothing was applied"):
        load(connection, f"{begin}; INSERT INTO t VALUES (1); INSERT INTO t VALUES (1); {end};")
    load(connection, "INSERT INTO t VALUES (2)")
    assert connection.execute("SELECT a FROM t").fetchall() == [(2,)]


def test_external_content_table_backed_by_a_virtual_table(connect_autocommit: Connect) -> None:
    connection, copy = connect_autocommit(":memory:"), apsw.Connection(":memory:")
    load_script(
        connection,
        """CREATE VIRTUAL TABLE texts USING fts4(body); INSERT INTO texts VALUES ('foxes');
        CREATE VIRTUAL TABLE stems USING fts4(content=texts, tokenize=porter);
        INSERT INTO stems (stems) VALUES ('rebuild')""",
    )
    copy.execute(dump_sql(connection))
    assert copy.execute("SELECT body FROM stems").get == "foxes"
    with pytest.raises(NotSupportedError, match="texts"):
        dump_sql(connection, "stems")


def test_content_with_the_name_of_a_shadow_table(connect_autocommit: Connect) -> None:
    connection = connect_autocommit(":memory:")
    load_script(
        connection,
        "CREATE TABLE docs_content (body); CREATE VIRTUAL TABLE docs USING fts4(content=docs_content)",
    )
    with pytest.raises(NotSupportedError, match="binary backup"):
        dump_sql(connection)


def test_a_backup_loads_if_its_full_text_index_lags(
    server: RunningServer, connect_autocommit: Connect
) -> None:
    connection = connect_autocommit(server.url)
    load(
        connection,
        "CREATE TABLE t (a); CREATE VIRTUAL TABLE f USING fts4(content=t); INSERT INTO t VALUES ('fox')",
    )
    connection.admin.backup(file := io.BytesIO())
    connection.execute("DELETE FROM t")
    connection.admin.load(io.BytesIO(file.getvalue()))
    assert connection.execute("SELECT a FROM t").fetchall() == [("fox",)]


@pytest.mark.slow
def test_through_a_follower_that_forwards(
    cluster_factory: ClusterFactory, connect_autocommit: Connect
) -> None:
    follower = cluster_factory(3).followers()[0]
    connection = connect_autocommit(follower.url, discovery=False, timeout=10)
    connection.execute("CREATE TABLE stars (a)")
    size = connection.admin.backup(file := io.BytesIO(), compress=True)
    assert size == len(file.getvalue())
    assert b"CREATE TABLE stars" in gzip.decompress(file.getvalue())
    connection.admin.load(io.BytesIO(file.getvalue()))
