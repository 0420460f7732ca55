"""sqlite-vec on the embedded server and on three nodes: guide examples, results and backups."""

import math
import re
import sys
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import apsw
import pytest
from sqlalchemy import create_engine

import pyrqlite
from pyrqlite.admin._verify import verify
from rqlite_embedded import EmbeddedServer, Options
from tests import ROOT
from tests.support.meter import measure
from tests.support.pages import Step, load_example, reader, steps
from tests.support.rqlited import NodeOptions, running_cluster

sqlite_vec = pytest.importorskip("sqlite_vec")
LIBRARY = str(next(Path(sqlite_vec.__file__).parent.glob("vec0.*")))
GUIDE = ROOT / "docs" / "recipes.md"

CREATE = "CREATE VIRTUAL TABLE v USING vec0(e float[2], shelf INTEGER PARTITION KEY, year INTEGER, +note TEXT)"
INSERT = "INSERT INTO v(rowid, e, shelf, year, note) VALUES"
ALL = "SELECT rowid, e, shelf, year, note FROM v ORDER BY rowid"
SEARCH = "SELECT rowid, distance FROM v WHERE e MATCH '[1, 0.1]'"
STATEMENTS = [
    f"{INSERT} (1, '[1, 0]', 1, 2020, 'a'), (2, '[0, 1]', 1, 2021, 'b'), (3, '[2, 2]', 2, 2022, NULL)",
    f"{INSERT} (NULL, '[3, 1]', 1, 2023, 'automatic key')",
    "SELECT last_insert_rowid()",
    f"{INSERT} (1, '[1, 1]', 1, 2020, 'the key is taken')",
    f"{INSERT} (8, '[1, 1, 1]', 1, 2020, 'too long')",
    f"{SEARCH} AND k = 2",
    f"{SEARCH} ORDER BY distance LIMIT 3",
    f"{SEARCH} AND k = 1 AND year > 2020 AND shelf = 1",
    f"{SEARCH} AND k = 1 AND rowid IN (2, 3)",
    SEARCH,
    "UPDATE v SET e = '[5, 5]', note = 'moved' WHERE rowid = 1",
    "DELETE FROM v WHERE rowid = 2",
    f"{SEARCH} AND k = 2",
    "SELECT count(*) FROM v",
    ALL,
]


@pytest.fixture(
    scope="module",
    params=[
        "embedded",
        *(
            pytest.param(kind, marks=[pytest.mark.cluster, pytest.mark.slow])
            for kind in ("nodes", "fk")
        ),
    ],
)
def vector_server_url(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[str]:
    if request.param == "embedded":
        with EmbeddedServer(None, Options(extensions_path=LIBRARY)) as server:
            yield server.url
        return
    flags = ("-extensions-path", LIBRARY, *(["-fk"] if request.param == "fk" else []))
    binary, folder = request.getfixturevalue("rqlited_binary"), tmp_path_factory.mktemp("vectors")
    with running_cluster(binary, folder, 3, NodeOptions(raft_timeout="1s", extra=flags)) as cluster:
        yield cluster.urls[0]


@pytest.fixture
def url(vector_server_url: str) -> Iterator[str]:
    """A server with the extension. All its nodes must have identical data after the test."""
    with closing(pyrqlite.connect(vector_server_url, autocommit=True)) as connection:
        connection.executescript(
            "DROP TABLE IF EXISTS v; DROP TABLE IF EXISTS note; DROP TABLE IF EXISTS note_vector"
        )
    yield vector_server_url
    report = verify(vector_server_url, watch=0)
    assert report.equal, report
    assert report.complete, report


def outcome(connection: Any, statement: str) -> object:
    try:
        cursor = connection.execute(statement)
        return cursor.fetchall() if statement.startswith("SELECT") else None
    except (apsw.Error, pyrqlite.DatabaseError) as error:
        return str(error)


def test_the_example_on_a_file(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    load_example("vector_search").main(str(tmp_path / "notes.db"))
    assert capsys.readouterr().out == "['tea', 'coffee']\n['snow', 'rain']\n"


@pytest.mark.parametrize("scheme", ["rqlite", "sqlite+rqlite"])
def test_the_example(scheme: str, url: str) -> None:
    example = load_example("vector_search")
    with closing(pyrqlite.connect(url)) as connection:
        connection.executescript(example.SCHEMA)
        notes = [("tea", [1, 0, 0]), ("coffee", [0.9, 0.3, 0]), ("rain", [0, 0, 1])]
        example.import_notes(connection, notes)
        nearest = connection.execute(example.NEAREST, [sqlite_vec.serialize_float32([1, 0.1, 0])])
        assert nearest.fetchall() == [("tea",), ("coffee",)]

    engine = create_engine(url.replace("http", scheme))
    assert example.add_and_search(engine, "snow", [0, 0.2, 1]) == ["snow", "rain"]
    engine.dispose()


INDEXER = """
import sqlite3, sqlite_vec

connection = sqlite3.connect("index.db")
if hasattr(connection, "load_extension"):  # some builds of Python lack it
    connection.enable_load_extension(True)
    sqlite_vec.load(connection)
connection.execute("CREATE VIRTUAL TABLE v USING vec0(id INTEGER PRIMARY KEY, e float[1])")
for number in (1, 2, 3):
    connection.execute("INSERT INTO v (e) VALUES (?)", [sqlite_vec.serialize_float32([number])])
print(connection.execute("SELECT last_insert_rowid()").fetchall())
connection.commit()
"""


@pytest.mark.skipif(sys.platform == "win32", reason="the command is for a POSIX shell")
def test_the_guides_unedited_program(url: str, tmp_path: Path) -> None:
    [command] = [step.text for step in steps(GUIDE) if "pyrqlite run" in step.text]
    (tmp_path / "indexer.py").write_text(INDEXER)

    with reader(tmp_path) as follower:
        follower.follow(Step("", "sh", command.replace("http://node1:4001,node2:4001", url)))
        assert follower.printed == "[(3,)]\n"

    with closing(pyrqlite.connect(url)) as connection:
        nearest = connection.execute("SELECT id FROM v WHERE e MATCH '[1.9]' AND k = 1")
        assert nearest.fetchall() == [(2,)]


def test_the_guides_import_sends_linear_bytes(url: str) -> None:
    note = ("word " * 400, [1, 2, 3])
    with closing(pyrqlite.connect(url)) as connection:
        example = load_example("vector_search")
        connection.executescript(example.SCHEMA)
        example.import_notes(connection, [note] * 3)

        small = measure(lambda: example.import_notes(connection, [note] * 30))
        large = measure(lambda: example.import_notes(connection, [note] * 150))

        assert large.bytes <= 5.5 * small.bytes
        assert large.bytes <= 4 * 150 * len(note[0])
        pairs = connection.execute("SELECT count(*) FROM note JOIN note_vector USING (id)")
        assert pairs.fetchone() == (183,)


@pytest.mark.parametrize(
    ("key_type", "value", "entries"),
    [("INTEGER", "?", 12), ("INTEGER", "vec_f32(?)", 72), ("TEXT", "?", 72)],
)
def test_loop_by_key_is_linear(url: str, key_type: str, value: str, entries: int) -> None:
    def index(count: int) -> None:
        connection.execute("DELETE FROM v WHERE id IN (SELECT id FROM note WHERE body = '')")
        for _ in range(count):
            number = connection.execute("INSERT INTO note (body) VALUES ('text')").lastrowid
            key = str(number) if key_type == "TEXT" else number
            assert connection.execute("DELETE FROM v WHERE id = ?", [key]).rowcount == 0
            connection.execute(f"INSERT INTO v VALUES (?, {value})", [key, bytes(1024)])
        connection.commit()

    with closing(pyrqlite.connect(url)) as connection:
        connection.executescript(f"""
            CREATE TABLE note (id INTEGER PRIMARY KEY, body);
            CREATE VIRTUAL TABLE v USING vec0(id {key_type} PRIMARY KEY, e float[256], chunk_size=8)
        """)
        small = measure(lambda: index(15))
        large = measure(lambda: index(60))

        assert large.bytes <= 4.5 * small.bytes
        assert large.entries <= entries
        assert connection.execute("SELECT count(*) FROM v").fetchone() == (75,)


@pytest.mark.parametrize(
    ("good", "bad"),
    [
        ([bytes(8), 1], [bytes(12), 1]),
        ([bytes(8), 1], [None, 1]),
        ([bytes(8), 1], [bytes(8), 2]),
        ([bytes(8), 2**32], [bytes(8), 2]),
        ([bytes(8), 1], [bytes(8), 1.0]),
        (["[10, 2]", 1], ["[1,2,3]", 1]),
        ([" [1, 2]", 1], ["1, 2", 1]),
    ],
)
def test_bad_value_fails_at_its_statement(url: str, good: list[Any], bad: list[Any]) -> None:
    insert = "INSERT INTO v VALUES (?, ?, ?)"
    with closing(pyrqlite.connect(url)) as connection:
        connection.executescript("CREATE VIRTUAL TABLE v USING vec0(e float[2], flag BOOLEAN)")
        for key in (2, 3):
            connection.execute(insert, [key, *good])

        for row in ([4, *bad], [3, *good]):
            with pytest.raises(pyrqlite.DatabaseError) as raised:
                connection.execute(insert, row)
            assert not isinstance(raised.value, pyrqlite.SerializationError)

        connection.commit()
        assert connection.execute("SELECT rowid FROM v ORDER BY 1").fetchall() == [(2,), (3,)]


@pytest.mark.parametrize("verb", ["REPLACE", "INSERT OR REPLACE"])
def test_replace_of_a_stored_vector_fails_at_its_statement(url: str, verb: str) -> None:
    replace = f"{verb} INTO v VALUES (?, x'00000000')"
    with closing(pyrqlite.connect(url)) as connection:
        connection.executescript("""
            CREATE VIRTUAL TABLE v USING vec0(e float[1]);
            INSERT INTO v VALUES (1, '[1]')
        """)
        connection.execute(replace, [2])
        with pytest.raises(pyrqlite.DatabaseError, match="UNIQUE"):
            connection.execute(replace, [1])
        connection.commit()


def test_count_of_a_delete_is_validated(url: str) -> None:
    with (
        closing(pyrqlite.connect(url)) as one,
        closing(pyrqlite.connect(url, autocommit=True)) as other,
    ):
        other.executescript(f"{CREATE}; {STATEMENTS[0]}")
        assert one.execute("DELETE FROM v WHERE rowid = 9").rowcount == 0
        other.execute(f"{INSERT} (9, '[1, 0.1]', 1, 2020, 'late')")
        with pytest.raises(pyrqlite.SerializationError):
            one.commit()


@pytest.mark.parametrize("number", [math.nan, math.inf, -math.inf])
def test_server_checks_a_vector_that_is_not_finite(url: str, number: float) -> None:
    """Versions after 0.1.9 reject it."""

    def insert(first: float) -> None:
        with suppress(pyrqlite.OperationalError):
            vector = sqlite_vec.serialize_float32([first, 0])
            connection.execute("INSERT INTO v (e) VALUES (?)", [vector])

    with closing(pyrqlite.connect(url)) as connection:
        connection.executescript("CREATE VIRTUAL TABLE v USING vec0(e float[2])")
        insert(1)
        assert measure(lambda: insert(-2)).entries == 0
        assert measure(lambda: insert(number)).entries == 1
        connection.commit()


@pytest.mark.parametrize("level", ["AUTOCOMMIT", "SERIALIZABLE"])
def test_lastrowid_with_a_declared_key(url: str, level: str) -> None:
    with closing(pyrqlite.connect(url, isolation_level=level)) as connection:
        connection.executescript(
            "CREATE VIRTUAL TABLE v USING vec0(id INTEGER PRIMARY KEY, e float[2])"
        )
        assert connection.execute("INSERT INTO v VALUES (7, '[1, 2]')").lastrowid == 7
        for key in (8, 9):
            assert connection.execute("INSERT INTO v (e) VALUES (?)", [bytes(8)]).lastrowid == key
        connection.commit()


def test_shadow_tables_show_own_writes(url: str) -> None:
    with closing(pyrqlite.connect(url)) as connection:
        connection.executescript(CREATE)
        connection.execute(STATEMENTS[0])
        for table, count in ("v_rowids", 3), ("v_vector_chunks00", 2):
            assert connection.execute(f"SELECT count(*) FROM {table}").fetchone() == (count,)
        connection.rollback()


@pytest.mark.parametrize(("notes", "batch"), [(0, 1), (0, 100), (600, 1)])
def test_loop_is_warned_early_and_the_remedy_works(url: str, notes: int, batch: int) -> None:
    add_note = "INSERT INTO page (body) VALUES (?)"
    add_vector = "INSERT INTO page_vector (e) SELECT ?"
    body = "word " * 400
    vectors = [[bytes(4 * 384)]] * batch

    def loop() -> None:
        connection.executemany(add_note, [[body]] * notes)
        for _ in range(100):
            if batch == 1:
                assert connection.execute(add_note, [body]).lastrowid
            connection.executemany(add_vector, vectors)

    def loop_until_warned() -> None:
        remedy = f"run {add_vector!r} with one executemany() after the loop"
        with pytest.raises(pyrqlite.PerformanceWarning, match=re.escape(remedy)):
            loop()

    def follow_remedy() -> None:
        for _ in range(20):
            assert connection.execute(add_note, [body]).lastrowid
        connection.executemany(add_vector, vectors * 20)
        connection.commit()

    with closing(pyrqlite.connect(url)) as connection:
        connection.executescript("""
            DROP TABLE IF EXISTS page;
            DROP TABLE IF EXISTS page_vector;
            CREATE TABLE page (id INTEGER PRIMARY KEY, body);
            CREATE VIRTUAL TABLE page_vector USING vec0(e float[384])
        """)
        assert measure(loop_until_warned).bytes < 10_000_000
        connection.rollback()

        assert measure(follow_remedy).entries < 10
        assert connection.execute("SELECT count(*) FROM page_vector").fetchone() == (20 * batch,)


@pytest.mark.parametrize("level", ["AUTOCOMMIT", "SERIALIZABLE", "IMMEDIATE"])
def test_results_match_sqlite(level: str, url: str) -> None:
    with (
        closing(apsw.Connection(":memory:")) as plain,
        closing(pyrqlite.connect(url, isolation_level=level)) as connection,
    ):
        plain.enable_load_extension(True)
        plain.load_extension(LIBRARY)
        for statement in (CREATE, *STATEMENTS):
            assert outcome(connection, statement) == outcome(plain, statement), statement
        connection.commit()
        assert outcome(connection, ALL) == outcome(plain, ALL)


@pytest.mark.parametrize("level", ["AUTOCOMMIT", "SERIALIZABLE"])
def test_a_refused_insert_leaves_no_row(level: str, url: str) -> None:
    """In a transaction on a plain SQLite file, sqlite-vec keeps part of the failed row."""
    with closing(pyrqlite.connect(url, isolation_level=level)) as connection:
        connection.executescript(CREATE)
        connection.execute(f"{INSERT} (1, '[1, 0]', 1, 2020, 'a')")
        with pytest.raises(pyrqlite.DatabaseError, match="metadata"):
            connection.execute(f"{INSERT} (2, '[0, 1]', 1, 'no year', 'b')")
        connection.commit()
        assert connection.execute("SELECT rowid FROM v").fetchall() == [(1,)]


@pytest.mark.parametrize("other", ["v_title", "v_f32"])
def test_tables_with_a_common_prefix_have_separate_keys(url: str, other: str) -> None:
    with closing(pyrqlite.connect(url)) as connection:
        for table in ("v", other):
            connection.executescript(
                f"CREATE VIRTUAL TABLE {table} USING vec0(e float[1], chunk_size=8);"
                f"INSERT INTO {table} VALUES (1, '[1]'), (2, '[2]')"
            )

        for key in (1, 2):
            for table in ("v", other):
                delete = f"DELETE FROM {table} WHERE rowid = ?"
                assert connection.execute(delete, [key]).rowcount == 1
        connection.commit()
        connection.executescript(f"DROP TABLE {other}")


@pytest.mark.parametrize("key_type", ["INTEGER", "TEXT"])
@pytest.mark.parametrize("is_batch", [False, True], ids=["IN", "executemany"])
def test_refill_after_one_large_delete_is_linear(url: str, key_type: str, is_batch: bool) -> None:
    def refill(count: int) -> None:
        numbers = range(10**15, 10**15 + count)
        keys = [f"x'{number}'" if key_type == "TEXT" else number for number in numbers]
        if is_batch:
            connection.executemany("DELETE FROM v WHERE id = ?", [[key] for key in keys])
        else:
            connection.execute(f"DELETE FROM v WHERE id IN ({','.join('?' * count)})", keys)

        assert connection.execute("DELETE FROM v WHERE id = ?", keys[:1]).rowcount == 0
        for key in keys:
            assert connection.execute(insert, [key, "[1]"]).rowcount == 1
        with pytest.raises(pyrqlite.DatabaseError, match="UNIQUE"):
            connection.execute(insert, [keys[1], "[2]"])
        connection.commit()

    insert = "INSERT INTO v VALUES (?, ?)"
    with closing(pyrqlite.connect(url)) as connection:
        connection.executescript(
            f"CREATE VIRTUAL TABLE v USING vec0(id {key_type} PRIMARY KEY, e float[1], chunk_size=8)"
        )
        small = measure(lambda: refill(12))
        large = measure(lambda: refill(120))

        assert large.bytes <= 12 * small.bytes
        assert connection.execute("SELECT count(*) FROM v").fetchone() == (120,)


@pytest.mark.parametrize(
    ("key", "values"),
    [("+id INTEGER PRIMARY KEY", [7, 7, 9]), ("id TEXT PRIM K", ["a", "b", "b"])],
)
def test_unusual_spelling_of_the_key(url: str, key: str, values: list[Any]) -> None:
    def insert_all(connection: Any) -> list[object]:
        connection.execute(f"CREATE VIRTUAL TABLE v USING vec0({key}, e float[1])")
        connection.execute("BEGIN")
        outcomes = []
        for value in values:
            outcomes.append(
                outcome(connection, f"INSERT INTO v (id, e) VALUES ({value!r}, x'00000000')")
            )
            if outcomes[-1] is None:
                outcomes.append(outcome(connection, "SELECT last_insert_rowid()"))
        connection.execute("COMMIT")
        return outcomes

    with (
        closing(apsw.Connection(":memory:")) as plain,
        closing(pyrqlite.connect(url, autocommit=True)) as connection,
    ):
        plain.enable_load_extension(True)
        plain.load_extension(LIBRARY)
        assert insert_all(connection) == insert_all(plain)


@pytest.mark.parametrize("declared_type", ["INT64", "INT(11)", "INTEGER /* of the note */"])
def test_column_of_another_type_is_not_the_key(url: str, declared_type: str) -> None:
    with closing(pyrqlite.connect(url)) as connection:
        connection.executescript(
            f"CREATE VIRTUAL TABLE v USING vec0(id {declared_type} PRIMARY KEY, e float[1]);"
            "INSERT INTO v (id, e) VALUES (70, '[1]'), (80, '[2]')"
        )
        for key in (70, 80):
            assert connection.execute("DELETE FROM v WHERE id = ?", [key]).rowcount == 1
        connection.commit()


def test_a_search_is_validated(url: str) -> None:
    with (
        closing(pyrqlite.connect(url)) as one,
        closing(pyrqlite.connect(url, autocommit=True)) as other,
    ):
        other.executescript(f"{CREATE}; {STATEMENTS[0]}")
        [(key, _)] = one.execute(f"{SEARCH} AND k = 1").fetchall()
        one.execute("DELETE FROM v WHERE rowid = ?", [key])
        other.execute(f"{INSERT} (9, '[1, 0.1]', 1, 2020, 'nearer')")
        with pytest.raises(pyrqlite.SerializationError):
            one.commit()


def test_backups(url: str, tmp_path: Path) -> None:
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        connection.executescript(f"{CREATE}; {STATEMENTS[0]}")
        expected = connection.execute(f"{SEARCH} AND k = 3").fetchall()
        connection.admin.backup(tmp_path / "backup.db")
        with pytest.raises(pyrqlite.NotSupportedError):
            connection.admin.backup(tmp_path / "backup.sql", fmt="sql")
        connection.execute("DELETE FROM v")
        connection.admin.load(tmp_path / "backup.db")
        connection.execute("VACUUM")
        assert connection.execute(f"{SEARCH} AND k = 3").fetchall() == expected


def test_feed_omits_shadow_tables() -> None:
    with (
        EmbeddedServer(None, Options(extensions_path=LIBRARY)) as server,
        closing(pyrqlite.connect(server.url, autocommit=True)) as connection,
    ):
        connection.execute(CREATE.replace("year INTEGER", "year INTEGER, tag TEXT"))
        connection.execute("CREATE TABLE v_notes (id INTEGER PRIMARY KEY)")
        connection.admin.track()
        assert [change.table for change in connection.changes(follow=False)] == ["v_notes"]
        with pytest.raises(pyrqlite.ProgrammingError, match="cannot be tracked"):
            connection.admin.track("v_vector_chunks00")


@pytest.mark.parametrize(("kind", "key", "rowid"), [("INTEGER", 7, 7), ("TEXT", "a", 1)])
def test_insert_with_a_declared_key_sets_the_rowid(kind: str, key: object, rowid: int) -> None:
    embedded = {"extensions_path": LIBRARY}
    with closing(pyrqlite.connect(":memory:", autocommit=True, embedded=embedded)) as connection:
        connection.execute(f"CREATE VIRTUAL TABLE v USING vec0(id {kind} PRIMARY KEY, e float[2])")
        assert connection.execute("INSERT INTO v VALUES (?, '[1, 0]')", [key]).lastrowid == rowid
        assert connection.execute("SELECT last_insert_rowid()").fetchall() == [(rowid,)]


def test_migration_can_ask_about_a_table_of_the_extension(url: str) -> None:
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        connection.execute(CREATE)
        queries = ["PRAGMA table_info(v)", "SELECT sql FROM sqlite_master WHERE name = 'v'"]
        expected = [connection.execute(query).fetchall() for query in queries]

        connection.execute("BEGIN")
        with connection.migration():
            connection.execute("CREATE TABLE note (text)")
        assert [connection.execute(query).fetchall() for query in queries] == expected
        connection.commit()
