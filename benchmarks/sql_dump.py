"""Load the driver's own SQL dump, and compare the node's cost with that of the `sqlite3` shell."""

import argparse
import resource
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import closing
from pathlib import Path

import apsw
import psutil

import pyrqlite
from benchmarks.servers import require_rqlited, rqlited
from pyrqlite.admin._backup.sql_dump import dump

READINGS = """
    CREATE TABLE reading (id INTEGER PRIMARY KEY, sensor TEXT NOT NULL, value REAL);
    WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ?)
    INSERT INTO reading SELECT i, 'sensor ' || (i % 1000), i / 8.0 FROM n
"""
BYTES_PER_ROW = 59
LINE = "{:>6}{:>9}{:>15}{:>12}{:>7}{:>14}"


def write_dump(folder: Path, rows: int) -> Path:
    """Write the dump that `pyrqlite backup --format sql` makes of a table with small rows."""
    database = str(folder / "original.db")
    with closing(apsw.Connection(database)) as original:
        original.execute(READINGS, (rows,))

    path = folder / "dump.sql"
    with path.open("w", encoding="utf-8") as file:
        file.writelines(f"{statement}\n" for statement in dump(database))
    return path


def shell_seconds(path: Path) -> float:
    """Return the CPU time in which the `sqlite3` shell builds a file from a dump."""
    with tempfile.TemporaryDirectory() as folder, path.open("rb") as file:
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        subprocess.run(["sqlite3", "-bail", f"{folder}/copy.db"], stdin=file, check=True)
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def load_seconds(binary: Path, path: Path, rows: int) -> tuple[float, float]:
    """Return the CPU time of a new node and of the client for a load, with its snapshot."""
    with (
        tempfile.TemporaryDirectory() as folder,
        rqlited(binary, Path(folder), foreign_keys=True) as server,
        closing(pyrqlite.connect(server.url, autocommit=True)) as connection,
    ):
        node = psutil.Process(connection.admin.status("os.pid"))
        node_before = sum(node.cpu_times()[:2])
        client_before = time.process_time()
        connection.admin.load(path)
        seconds = sum(node.cpu_times()[:2]) - node_before, time.process_time() - client_before

        if connection.execute("SELECT count(*) FROM reading").fetchall() != [(rows,)]:
            sys.exit("The load has lost rows.")
    return seconds


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add this benchmark's options."""
    parser.add_argument("--megabytes", type=float, nargs="+", default=[5, 10, 20])
    parser.add_argument("--rounds", type=int, default=3)


def run(options: argparse.Namespace) -> None:
    """Print one line for each size, with the least time of the rounds."""
    binary = require_rqlited()
    if shutil.which("sqlite3") is None:
        sys.exit("This benchmark needs the sqlite3 shell.")

    print(LINE.format("MB", "rows", "sqlite3 CPU s", "node CPU s", "ratio", "client CPU s"))
    for megabytes in options.megabytes:
        rows = int(megabytes * 1e6 / BYTES_PER_ROW)
        with tempfile.TemporaryDirectory() as folder:
            path = write_dump(Path(folder), rows)
            size = path.stat().st_size / 1e6
            shell = min(shell_seconds(path) for _ in range(options.rounds))
            node, client = min(load_seconds(binary, path, rows) for _ in range(options.rounds))

        figures = (f"{figure:.2f}" for figure in (shell, node, node / shell, client))
        print(LINE.format(f"{size:.1f}", rows, *figures), flush=True)
