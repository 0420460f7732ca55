"""A transaction keeps little of what it has read, and its commit needs little more."""

from __future__ import annotations

import subprocess
import sys
from contextlib import closing

import pytest

import pyrqlite

# In a process of its own, since the embedded server would count too.
CLIENT = """
import sys, tracemalloc, pyrqlite
connection, sql, reads = pyrqlite.connect(sys.argv[1]), sys.argv[2], int(sys.argv[3])
connection.execute("UPDATE total SET n = 0")
connection.commit()
tracemalloc.start()
for key in range(reads):
    connection.execute(sql, [key]).fetchall()
connection.execute("UPDATE total SET n = 1")
kept = tracemalloc.get_traced_memory()[0]
tracemalloc.reset_peak()
connection.commit()
print(kept, tracemalloc.get_traced_memory()[1] - kept)
"""


@pytest.mark.parametrize(
    ("rows", "condition", "reads"),
    [
        (60, "id = ?", 60),
        (60, "id >= ?", 1),
        pytest.param(6000, "id = ?", 6000, marks=pytest.mark.slow),
    ],
    ids=["large rows", "one result", "small rows"],
)
def test_after_reading_30_megabytes(url: str, rows: int, condition: str, reads: int) -> None:
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        connection.executescript(f"""
            CREATE TABLE total AS SELECT 0 AS n;
            CREATE TABLE file (id INTEGER PRIMARY KEY, body BLOB);
            WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i + 1 < {rows})
            INSERT INTO file SELECT i, zeroblob({30_000_000 // rows}) FROM n ORDER BY i
        """)
    command = [
        sys.executable,
        "-c",
        CLIENT,
        url,
        f"SELECT * FROM file WHERE {condition}",
        str(reads),
    ]
    kept, for_commit = map(int, subprocess.check_output(command, timeout=120).split())
    assert kept < 20_000_000
    assert for_commit < 20_000_000
