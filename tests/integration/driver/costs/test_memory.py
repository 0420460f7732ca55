"""Transactions and their commits use little memory, even after large reads."""

import gc
import subprocess
import sys
from contextlib import closing, nullcontext

import pytest

import pyrqlite

# Runs in a separate process, so that the embedded server's memory is not counted.
CLIENT = """
import sys, tracemalloc, apsw, pyrqlite
connection, sql, reads = pyrqlite.connect(sys.argv[1]), sys.argv[2], int(sys.argv[3])
connection.execute("UPDATE total SET n = 0")
connection.commit()
tracemalloc.start()
for key in range(reads):
    connection.execute(sql, [key]).fetchall()
connection.execute("UPDATE total SET n = 1")
kept = tracemalloc.get_traced_memory()[0]
in_sandbox = apsw.memory_used()
tracemalloc.reset_peak()
connection.commit()
print(kept + in_sandbox, tracemalloc.get_traced_memory()[1] - kept)
"""


@pytest.mark.parametrize(
    ("rows", "sql", "reads"),
    [
        (60, "SELECT * FROM file WHERE id = ?", 60),
        (60, "SELECT * FROM file WHERE id >= ?", 1),
        (60, "UPDATE file SET n = n + 1 WHERE id = ? RETURNING n", 60),
        pytest.param(6000, "SELECT * FROM file WHERE id = ?", 6000, marks=pytest.mark.slow),
    ],
    ids=["large rows", "one result", "changed rows", "small rows"],
)
@pytest.mark.slow
@pytest.mark.own_process
def test_after_reading_30_megabytes(url: str, rows: int, sql: str, reads: int) -> None:
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        connection.executescript(f"""
            CREATE TABLE total AS SELECT 0 AS n;
            CREATE TABLE file (id INTEGER PRIMARY KEY, n INTEGER, body BLOB);
            WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i + 1 < {rows})
            INSERT INTO file SELECT i, 0, zeroblob({30_000_000 // rows}) FROM n ORDER BY i
        """)
    command = [sys.executable, "-c", CLIENT, url, sql, str(reads)]
    kept, for_commit = map(int, subprocess.check_output(command, timeout=600).split())
    assert kept < 20_000_000
    assert for_commit < 20_000_000


@pytest.mark.parametrize(("changed", "conflicts"), [("body", False), ("body || 'y'", True)])
def test_rows_in_a_file_are_validated(url: str, changed: str, conflicts: bool) -> None:
    with (
        closing(pyrqlite.connect(url)) as one,
        closing(pyrqlite.connect(url, autocommit=True)) as other,
    ):
        other.executescript("""
            CREATE TABLE file (name TEXT PRIMARY KEY, n INTEGER, body TEXT);
            WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i < 11)
            INSERT INTO file SELECT 'f' || i, 0, printf('%.500000c', 'x') FROM n ORDER BY i
        """)
        sql = "UPDATE file SET n = n + 1 WHERE name = ? RETURNING n, length(body)"
        for key in range(6):
            one.execute(sql, [f"f{key}"])
        one.execute("SAVEPOINT s")
        one.execute("DELETE FROM file WHERE name IN ('f0', 'f6')")
        one.execute("ROLLBACK TO s")
        results = [one.execute(sql, [f"f{key}"]).fetchone() for key in range(12)]
        assert results == [(2, 500_000)] * 6 + [(1, 500_000)] * 6
        other.execute(f"UPDATE file SET body = {changed} WHERE name = 'f7'")
        with pytest.raises(pyrqlite.SerializationError) if conflicts else nullcontext():
            one.commit()
        total = other.execute("SELECT sum(n) FROM file").fetchone()
        assert total == (0 if conflicts else 18,)


@pytest.mark.parametrize("method", ["execute", "stream"])
def test_failed_query_conflicts_with_a_large_result(url: str, method: str) -> None:
    with (
        closing(pyrqlite.connect(url)) as one,
        closing(pyrqlite.connect(url, autocommit=True)) as other,
    ):
        other.executescript("CREATE TABLE note (data, body); CREATE TABLE seen (n)")
        other.executemany("INSERT INTO note VALUES ('{', ?)", [("\U0001f600" * 500,)] * 1000)
        one.execute("BEGIN")
        with pytest.raises(pyrqlite.OperationalError, match="malformed JSON"):
            list(getattr(one.cursor(), method)("SELECT json(data), body FROM note ORDER BY body"))
        one.execute("INSERT INTO seen VALUES (1)")
        other.execute("UPDATE note SET data = '{}'")

        with pytest.raises(pyrqlite.SerializationError):
            one.commit()


IMPORT = """
import sys, tracemalloc, pyrqlite
connection = pyrqlite.connect(sys.argv[1])
connection.executescript("CREATE TABLE item (id INTEGER PRIMARY KEY, code TEXT UNIQUE, n)")
for start in range(0, 30_000, 1000):
    if start == 20_000:
        tracemalloc.start()
    rows = [(f"code {n}", n) for n in range(start, start + 1000)]
    connection.executemany("INSERT INTO item (code, n) VALUES (?, ?)", rows)
print(tracemalloc.get_traced_memory()[0] // 10_000)
"""


@pytest.mark.own_process
def test_import_keeps_no_objects_for_each_row(url: str) -> None:
    bytes_per_row = int(subprocess.check_output([sys.executable, "-c", IMPORT, url], timeout=600))

    assert bytes_per_row < 450


@pytest.mark.parametrize("has_written", [False, True])
def test_planning_a_join_leaves_no_reference_cycle(url, has_written):
    with closing(pyrqlite.connect(url)) as connection:
        connection.executescript("""
            CREATE TABLE author (id TEXT PRIMARY KEY);
            CREATE TABLE book (id INTEGER PRIMARY KEY, author TEXT REFERENCES author);
            INSERT INTO author VALUES ('a');
            INSERT INTO book VALUES (1, 'a')
        """)
        if has_written:
            connection.execute("INSERT INTO author VALUES ('b')")

        gc.collect()
        gc.set_debug(gc.DEBUG_SAVEALL)
        try:
            join = "SELECT book.id FROM book JOIN author ON author = author.id WHERE book.id = 1"
            rows = connection.execute(join).fetchall()
            gc.collect()
            modules = {type(garbage).__module__ for garbage in gc.garbage}
        finally:
            gc.set_debug(0)
            gc.garbage.clear()
        connection.rollback()

    assert rows == [(1,)]
    assert not [module for module in modules if module.startswith("pyrqlite.")]
