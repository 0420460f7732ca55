"""Follow the advice to load, repair or rename a database, and compare the rows on every node."""

import re
import sqlite3
import subprocess
import sys
from contextlib import closing
from dataclasses import replace
from importlib import import_module
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite._cli import main
from pyrqlite.admin import verify
from tests.support.advice import (
    BOOKS,
    LIBRARY,
    assert_library_is_intact,
    assert_rows,
    cascading_writer,
    connect,
    remedy,
    replace_node,
    run_command,
)
from tests.support.node_contents import rows
from tests.support.rqlited import NodeOptions, RqlitedCluster, RqlitedError, running_cluster
from tests.support.servers import ClusterFactory

pytestmark = [pytest.mark.slow, pytest.mark.cluster]

WITH_FK = NodeOptions(foreign_keys=True, raft_timeout="1s")
REPLACE_THE_PLACEHOLDER = """
import shutil
import sqlite3

sqlite3.connect("app.db").close()
shutil.{function}("local.db", "app.db")
sqlite3.connect("app.db").close()
"""
CRASH_IN_A_TRANSACTION = """
import os
import sqlite3
import sys

database = sqlite3.connect("app.db?old", isolation_level=None)
database.execute(f"PRAGMA journal_mode = {sys.argv[1]}")
database.executescript(sys.argv[2])
database.execute("PRAGMA cache_size = 1")
database.execute("BEGIN")
database.execute("DELETE FROM book")
database.execute("SELECT length(hex(data)) FROM photo").fetchall()
os._exit(0)
"""


def create_file(script: str = "") -> None:
    with closing(sqlite3.connect("app.db")) as database:
        database.create_function("vec_length", 1, len, deterministic=True)
        database.executescript(LIBRARY + script)


def damage_the_books() -> None:
    with closing(sqlite3.connect("app.db")) as database:
        [(size,)] = database.execute("PRAGMA page_size")
        [(page,)] = database.execute("SELECT rootpage FROM sqlite_schema WHERE name = 'book'")

    with Path("app.db").open("r+b") as file:
        file.seek((page - 1) * size)
        file.write(bytes(size))


def vector_extension() -> str:
    [path] = Path(import_module("sqlite_vec").loadable_path()).parent.glob("vec0.*")
    return str(path)


def test_force_a_large_load(cluster_factory: ClusterFactory, tmp_path: Path) -> None:
    cluster = cluster_factory(3, WITH_FK)
    create_file("CREATE TABLE photo AS SELECT zeroblob(106000000) AS data")

    run_command(f"pyrqlite load {cluster.leader().url} app.db --yes --force")

    with cascading_writer(cluster, tmp_path):
        assert_library_is_intact(cluster)
    assert_rows(cluster, "SELECT length(data) FROM photo", [(106_000_000,)])


def test_allow_a_missing_function(cluster: RqlitedCluster, tmp_path: Path) -> None:
    create_file("CREATE TRIGGER measure AFTER DELETE ON book BEGIN SELECT vec_length('[1]'); END")

    run_command(f"pyrqlite load {cluster.leader().url} app.db --yes --allow-missing")

    with (
        cascading_writer(cluster, tmp_path),
        connect(cluster) as connection,
        pytest.raises(pyrqlite.Error, match="vec_length"),
    ):
        connection.execute("DELETE FROM author")
    assert_library_is_intact(cluster)


def test_check_a_file_that_needs_an_extension(
    cluster_factory: ClusterFactory, tmp_path: Path
) -> None:
    extension = vector_extension()
    cluster = cluster_factory(3, replace(WITH_FK, extra=("-extensions-path", extension)))
    create_file("CREATE TABLE point (vector, size AS (vec_length(vector)) NOT NULL)")

    with connect(cluster) as connection, pytest.raises(pyrqlite.Error, match="no-check"):
        connection.admin.load(tmp_path / "app.db")
    run_command(f"pyrqlite load {cluster.leader().url} app.db --yes --no-check")
    with cascading_writer(cluster, tmp_path):
        assert_library_is_intact(cluster)

    # A damaged file gets the same message, but the command finds the damage when it reads the rows.
    damage_the_books()
    with connect(cluster) as connection, pytest.raises(pyrqlite.Error, match="no-check"):
        connection.admin.load(tmp_path / "app.db")
    assert main(["load", cluster.leader().url, "app.db", "--yes", "--no-check"]) != 0
    assert_library_is_intact(cluster)

    # The method does not read them, so only the check that the message recommends protects it.
    with closing(sqlite3.connect("app.db")) as database:
        database.create_function("vec_length", 1, len, deterministic=True)
        with pytest.raises(sqlite3.DatabaseError, match="malformed"):
            database.execute("PRAGMA quick_check").fetchall()

    with connect(cluster) as connection:
        connection.admin.load(tmp_path / "app.db", check=False)
    with pytest.raises(RqlitedError, match="malformed"):
        rows(cluster.leader(), "SELECT * FROM book")


def test_extensions_and_schema_differ(rqlited_binary: Path, tmp_path: Path) -> None:
    """Only one follower has the extension, so the majority has lost a table."""
    flags = {2: ("-extensions-path", vector_extension())}
    with running_cluster(rqlited_binary, tmp_path, 3, WITH_FK, per_node=flags) as cluster:
        *damaged, intact = cluster.nodes
        run_command(f"pyrqlite step-down {cluster.leader().url} --to {intact.raft_address}")
        with connect(cluster) as connection:
            connection.executescript(LIBRARY)
            connection.execute("CREATE VIRTUAL TABLE point USING vec0(vector float[1])")
            connection.execute("INSERT INTO point (rowid, vector) VALUES (1, '[1]')")
        run_command(f"pyrqlite step-down {intact.url} --to {damaged[0].raft_address}")
        assert "pyrqlite verify" in remedy(cluster, "extensions")
        assert "pyrqlite verify" in remedy(cluster, "schema")

        # The first report moves the leadership, and the second one rebuilds the nodes.
        for name in ("first", "second"):
            report = str(verify(cluster.leader().url))
            report = report.replace(" node-", f" {name}-")
            for step in report.splitlines():
                if step.startswith("    pyrqlite "):
                    run_command(step)
                elif step.startswith("    curl "):
                    subprocess.run(step, shell=True, check=True)
                elif "remove its data directory" in step:
                    [node] = [node for node in damaged if f"on {node.raft_address}:" in step]
                    node.options = intact.options
                    node.kill()
                    replace_node(cluster, node)

        with cascading_writer(cluster, tmp_path):
            assert_library_is_intact(cluster)
        assert_rows(cluster, "SELECT rowid FROM point", [(1,)])


@pytest.mark.parametrize("function", ["copy", "move"])
def test_load_a_file_written_while_redirected(
    cluster: RqlitedCluster, tmp_path: Path, function: str
) -> None:
    route = f"app.db={cluster.leader().url}"
    command = [sys.executable, "-m", "pyrqlite", "run", "--database", route, "--"]
    command += [sys.executable, "-c", REPLACE_THE_PLACEHOLDER.format(function=function)]
    with closing(sqlite3.connect("local.db")) as database:
        database.execute("CREATE TABLE note (text)")

    with cascading_writer(cluster, tmp_path):
        error = subprocess.run(command, capture_output=True, text=True, check=False).stderr
    assert "run `pyrqlite backup` first" in error

    run_command(f"pyrqlite backup {cluster.leader().url} backup.db")
    [load] = re.findall("pyrqlite load http.*", error)
    run_command(f"{load} --yes")
    assert_rows(
        cluster, "SELECT name FROM sqlite_schema WHERE name IN ('book', 'note')", [("note",)]
    )

    run_command(f"pyrqlite load {cluster.leader().url} backup.db --yes")
    assert_library_is_intact(cluster)


def test_drop_the_tables_to_start_over(cluster: RqlitedCluster, tmp_path: Path) -> None:
    with cascading_writer(cluster, tmp_path), connect(cluster) as connection:
        connection.execute("DROP TABLE author")
        connection.execute("DROP TABLE book")
        connection.executescript(LIBRARY)

    assert_library_is_intact(cluster)


@pytest.mark.parametrize("journal_mode", ["wal", "delete"])
def test_rename_a_file_after_a_crash(journal_mode: str) -> None:
    script = LIBRARY + "CREATE TABLE photo AS SELECT zeroblob(1000000) AS data"
    subprocess.run([sys.executable, "-c", CRASH_IN_A_TRANSACTION, journal_mode, script], check=True)
    with pytest.raises(pyrqlite.InterfaceError, match="rename the file") as raised:
        pyrqlite.connect("file:app.db?old")

    for suffix in ["", *re.findall(r" (-\w+)", str(raised.value))]:
        path = Path(f"app.db?old{suffix}")
        if path.exists():
            path.rename(f"app.db{suffix}")

    with closing(pyrqlite.connect("file:app.db")) as connection:
        assert connection.execute("SELECT * FROM book").fetchall() == BOOKS
