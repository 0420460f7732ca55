"""An import in chunks sends a linear number of bytes through Raft, and has SQLite's results."""

import warnings
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from functools import partial
from typing import Any, NamedTuple

import apsw
import pytest
from sqlalchemy import create_engine

import pyrqlite
from pyrqlite import Connection, PerformanceWarning, events
from pyrqlite._transaction import dry_run_cost
from tests.support.io_modes import ASYNCIO
from tests.support.limits import large_batches_above
from tests.support.meter import is_logged

LARGE = 20
INSERT = "INSERT INTO t (k, name, n) VALUES (?, ?, ?)"
TABLE = "CREATE TABLE t (k INTEGER PRIMARY KEY, name TEXT, n INTEGER CHECK (n >= 0));"
FILL = "INSERT INTO t WITH s(i) AS (SELECT 1000 UNION ALL SELECT i + 1 FROM s LIMIT 2000) SELECT i, '', 0 FROM s;"
PARENTS = "CREATE TABLE p (id INTEGER PRIMARY KEY); INSERT INTO p VALUES (0), (1), (2);"
SEARCH = """
CREATE VIRTUAL TABLE f USING fts5(name, content=t, content_rowid=k);
CREATE TRIGGER add_to_f AFTER INSERT ON t BEGIN INSERT INTO f (rowid, name) VALUES (new.k, new.name); END;
"""
pytestmark = pytest.mark.parametrize("shared_url", [True], ids=["keys_on"], indirect=True)


class Import(NamedTuple):
    schema: str
    key: Callable[[int], object] = int
    sql: str = INSERT
    after_chunk: str = ""

    def rows(self, chunk: int, size: int) -> list[tuple[Any, ...]]:
        first = 1000 + chunk * size
        return [(self.key(i), f"sensor {i}", i % 3) for i in range(first, first + size)]


IMPORTS = {
    "no key": Import(TABLE.replace(" PRIMARY KEY", "")),
    "integer": Import(TABLE),
    "generated": Import(TABLE, lambda _: None),
    "text": Import(TABLE.replace("k INTEGER", "k TEXT COLLATE NOCASE"), hex),
    "blob": Import(TABLE.replace("k INTEGER", "k BLOB"), partial(int.to_bytes, length=16)),
    "composite": Import("CREATE TABLE t (k, name, n, PRIMARY KEY (n, k)) WITHOUT ROWID"),
    "unique": Import(TABLE.replace("TEXT", "TEXT UNIQUE, at DEFAULT CURRENT_TIMESTAMP")),
    "foreign key": Import(PARENTS + TABLE.replace("n INTEGER", "n INTEGER REFERENCES p")),
    "own parent": Import(TABLE.replace("TEXT", "TEXT, up REFERENCES t DEFAULT 1000")),
    "full text": Import(TABLE + SEARCH),
    "progress": Import(PARENTS + TABLE + SEARCH, after_chunk="INSERT INTO p VALUES (NULL)"),
    "ignore": Import(TABLE, sql=f"{INSERT} ON CONFLICT DO NOTHING"),
    "upsert": Import(TABLE + FILL, sql=f"{INSERT} ON CONFLICT (k) DO UPDATE SET n = excluded.n"),
    "overwrite": Import(TABLE + FILL, sql="UPDATE t SET name = ?2, n = ?3 WHERE k = ?1"),
    "increment": Import(TABLE + FILL, sql="UPDATE t SET name = ?2, n = n + ?3 WHERE k = ?1"),
}


@pytest.fixture(autouse=True)
def _low_limits() -> Iterator[None]:
    with large_batches_above(LARGE):
        yield


@pytest.fixture
def importer(url: str) -> Iterator[Connection]:
    with closing(pyrqlite.connect(url)) as connection:
        yield connection
        connection.rollback()


@pytest.fixture
def rival(connection: Connection) -> Connection:
    return connection


def assert_linear(connection: Any, job: Import, size: int, calls: list[events.Call]) -> None:
    sent = []
    for chunks in (10, 20):
        drops = "".join(f"DROP TABLE IF EXISTS {name};" for name in "tfp")
        connection.executescript(drops + job.schema)
        calls.clear()

        for chunk in range(chunks):
            assert connection.executemany(job.sql, job.rows(chunk, size)).rowcount == size
            if job.after_chunk:
                connection.execute(job.after_chunk)
        connection.commit()

        requests = [request for call in calls for request in call.requests]
        sent.append(sum(request.sent_bytes for request in requests if is_logged(request)))
        [(total,)] = connection.execute("SELECT sum(n) FROM t").fetchall()
        assert total == sum(n for *_, n in job.rows(0, chunks * size))

    assert sent[1] <= 2.2 * sent[0], sent


@pytest.mark.parametrize("name", IMPORTS)
def test_chunk_sizes(importer: Connection, name: str, calls: list[events.Call]) -> None:
    for size in (LARGE // 2, LARGE + 1, 4 * LARGE + 1):
        assert_linear(importer, IMPORTS[name], size, calls)


@pytest.mark.parametrize("name", ["blob", "ignore"])
def test_asyncio(url: str, name: str, calls: list[events.Call]) -> None:
    with closing(ASYNCIO.connect(url)) as connection:
        assert_linear(connection, IMPORTS[name], 2 * LARGE, calls)


@pytest.mark.parametrize("scheme", ["rqlite", "sqlite+rqlite"])
@pytest.mark.parametrize("name", ["no key", "generated", "foreign key", "full text", "upsert"])
def test_sqlalchemy(url: str, scheme: str, name: str, calls: list[events.Call]) -> None:
    engine = create_engine(url.replace("http", scheme) + "?foreign_keys=on")
    with closing(engine.raw_connection()) as connection:
        assert_linear(connection, IMPORTS[name], 2 * LARGE, calls)
    engine.dispose()


def test_small_chunk_fetches_one_predicate_per_unique_key(importer: Connection) -> None:
    job = IMPORTS["unique"]
    importer.executescript(job.schema)
    importer.executemany(job.sql, job.rows(0, LARGE))

    transaction = importer._transaction
    assert transaction is not None
    assert transaction.workspace is not None
    assert len(transaction.workspace.predicates.entries) == 2


@pytest.mark.parametrize("name", ["overwrite", "upsert"])
def test_overwrites_download_no_rows(
    importer: Connection, name: str, calls: list[events.Call]
) -> None:
    job = IMPORTS[name]
    importer.executescript(job.schema.replace("''", "printf('%2000d', i)"))
    for chunk in range(10):
        importer.executemany(job.sql, job.rows(chunk, 2 * LARGE))
    importer.commit()

    assert sum(request.received_bytes for call in calls for request in call.requests) < 150_000


def test_reload_after_a_delete_fetches_no_keys(
    importer: Connection, calls: list[events.Call]
) -> None:
    job = IMPORTS["integer"]
    importer.executescript(job.schema + FILL.replace("2000", "3000"))
    importer.execute("DELETE FROM t")

    for chunk in range(4):
        importer.executemany(job.sql, job.rows(chunk, 4 * LARGE))
        assert len(calls[-1].requests) == 1
    importer.commit()


def assert_same_as_sqlite(
    connection: Connection, schema: str, sql: str, chunks: Sequence[Sequence[Any]]
) -> None:
    with closing(apsw.Connection(":memory:")) as sqlite:
        sqlite.execute(f"PRAGMA foreign_keys = ON; {schema}")
        connection.executescript(schema)

        for rows in chunks:
            before = sqlite.total_changes()
            try:
                with sqlite:
                    sqlite.executemany(sql, rows)
            except apsw.ConstraintError:
                with pytest.raises(pyrqlite.IntegrityError) as caught:
                    connection.executemany(sql, rows)
                assert not isinstance(caught.value, pyrqlite.SerializationError)
            else:
                assert connection.executemany(sql, rows).rowcount == sqlite.total_changes() - before
        connection.commit()

        query = "SELECT * FROM t ORDER BY 1"
        assert connection.execute(query).fetchall() == sqlite.execute(query).fetchall()


@pytest.mark.parametrize(
    ("column", "first", "second"),
    [
        ("INTEGER PRIMARY KEY", 7, "7.0"),
        ("TEXT PRIMARY KEY", "7", 7),
        ("TEXT COLLATE NOCASE UNIQUE", "ann", "ANN"),
        ("TEXT COLLATE RTRIM UNIQUE", "ann", "ann "),
        ("NUMERIC UNIQUE", 7.0, "7"),
        ("BLOB UNIQUE", b"7", "7"),
    ],
)
def test_duplicates_between_chunks(
    importer: Connection, column: str, first: object, second: object
) -> None:
    job = Import(f"DROP TABLE IF EXISTS t; CREATE TABLE t (k {column}, name, n)")
    for size in (LARGE // 2, 2 * LARGE):
        chunks = [job.rows(chunk, size) for chunk in range(8)]
        chunks[0].append((first, "first", 0))
        # The first error makes the later chunks run in slices.
        chunks[4].append((second, "second", 0))
        chunks[6].append((second, "third", 0))
        assert_same_as_sqlite(importer, job.schema, INSERT, chunks)


@pytest.mark.parametrize(
    "sql",
    [
        "UPDATE t SET n = 1 WHERE k = ? AND n = 0",
        "UPDATE t SET n = 1 - 2 * n WHERE k = ?",
        "UPDATE t SET k = -?1 WHERE k = ?1",
        "INSERT INTO t VALUES (?, '', 0) ON CONFLICT (k) DO UPDATE SET n = 1 - 2 * n",
    ],
)
def test_update_sees_earlier_chunks(importer: Connection, sql: str) -> None:
    rows = [(1000 + i,) for i in range(2 * LARGE)]
    assert_same_as_sqlite(importer, TABLE + FILL, sql, [rows] * 3)


def test_chunk_sees_the_parents_of_earlier_chunks(importer: Connection) -> None:
    importer.executescript(IMPORTS["foreign key"].schema)
    for first in (100, 200, 300):
        keys = range(first, first + 2 * LARGE)
        importer.executemany("INSERT INTO p VALUES (?)", [(key,) for key in keys])
        importer.executemany(INSERT, [(key, "", key) for key in keys])
    importer.commit()


@pytest.mark.parametrize("name", ["integer", "ignore", "overwrite", "increment"])
@pytest.mark.parametrize("size", [LARGE // 2, 2 * LARGE])
def test_only_a_writer_on_the_same_keys_conflicts(
    importer: Connection, rival: Connection, name: str, size: int
) -> None:
    job = IMPORTS[name]
    importer.executescript(job.schema)
    importer.execute("BEGIN")
    for chunk in range(5):
        importer.executemany(job.sql, job.rows(chunk, size))
        rival.execute(INSERT, (chunk, "rival", 0))
    importer.commit()

    for chunk in range(5, 10):
        importer.executemany(job.sql, job.rows(chunk, size))
    row = job.rows(9, size)[0]
    if not rival.execute("DELETE FROM t WHERE k = ?", row[:1]).rowcount:
        rival.execute(INSERT, row)
    with pytest.raises(pyrqlite.SerializationError):
        importer.commit()


@pytest.mark.parametrize("level", ["SERIALIZABLE", "READ COMMITTED"])
def test_error_in_a_slice_is_validated(importer: Connection, rival: Connection, level: str) -> None:
    job = IMPORTS["increment"]
    importer.isolation_level = level
    importer.executescript(job.schema)
    for chunk in range(5):
        importer.executemany(job.sql, job.rows(chunk, 2 * LARGE))

    with pytest.raises(pyrqlite.IntegrityError, match="CHECK"):
        importer.executemany(job.sql, [*job.rows(5, 2 * LARGE), (2999, "", -1)])
    rival.execute("UPDATE t SET n = 1 WHERE k = 2999")

    with pytest.raises(pyrqlite.SerializationError):
        importer.commit()


@pytest.mark.parametrize("has_rival", [False, True])
def test_only_repeated_work_causes_a_warning(
    importer: Connection, rival: Connection, has_rival: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dry_run_cost, "_MAX_REPEATED", 100)
    job = IMPORTS["integer"]
    importer.executescript(job.schema)
    importer.execute("BEGIN")

    with warnings.catch_warnings(record=True, action="always") as caught:
        for chunk in range(20):
            importer.executemany(job.sql, job.rows(chunk, 2 * LARGE))
            if has_rival:
                rival.execute(INSERT, (chunk, "rival", 0))
        importer.execute("WITH kept AS (SELECT * FROM t) SELECT count(*) FROM kept")

    assert [warning.category for warning in caught] == [PerformanceWarning] * has_rival
    assert not any("executemany" in str(warning.message) for warning in caught)


@pytest.mark.parametrize("name", ["x" * 300, "星" * 100], ids=["ASCII", "Chinese"])
def test_outgrowing_the_request_limit_warns_once(url: str, name: str) -> None:
    insert = "INSERT INTO t (name) VALUES (?)"
    rows = [(name,)] * 10
    with closing(pyrqlite.connect(url, max_request_bytes=10_000)) as connection:
        connection.executescript(TABLE)
        connection.execute("SAVEPOINT undone")
        connection.executemany(insert, rows)
        connection.execute("ROLLBACK TO undone")

        for _ in range(3):
            connection.executemany(insert, rows)
        with pytest.warns(PerformanceWarning, match="commit more often"):
            connection.executemany(insert, rows)
        connection.executemany(insert, rows)

        connection.commit()
        assert connection.execute("SELECT count(*) FROM t").fetchone() == (50,)


def test_short_import_of_related_tables_stays_on_the_server(
    importer: Connection, calls: list[events.Call]
) -> None:
    importer.execute("CREATE TABLE t0 (id INTEGER PRIMARY KEY, parent)")
    for number in range(4):
        importer.execute(
            f"CREATE TABLE t{number + 1} (id INTEGER PRIMARY KEY, parent REFERENCES t{number})"
        )
    importer.commit()

    rows = [(key, key) for key in range(3 * LARGE)]
    for number in range(5):
        calls.clear()
        importer.executemany(f"INSERT INTO t{number} VALUES (?, ?)", rows)

    [request] = calls[0].requests
    assert is_logged(request)
