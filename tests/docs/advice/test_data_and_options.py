"""Follow the advice to change stored data or an option, and compare the rows on every node."""

import re
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

import pyrqlite
from tests.support.advice import (
    BOOKS,
    REPLACE_AUTHOR,
    assert_library_is_intact,
    assert_rows,
    cascading_writer,
    connect,
    remedy,
    run_command,
)
from tests.support.node_contents import execute, rows
from tests.support.rqlited import RqlitedCluster

pytestmark = [pytest.mark.slow, pytest.mark.cluster]

LARGEST_KEY = 2**63 - 1
OLD_APPLICATION = f"""
import logging
import sys
from pyrqlite import sqlite3

logging.basicConfig()
with sqlite3.connect(sys.argv[1]) as connection:
    connection.execute("{REPLACE_AUTHOR}")
"""


@pytest.mark.parametrize("statement", ["REINDEX author", "PRAGMA optimize", "ANALYZE", "VACUUM"])
def test_maintenance_statement(cluster: RqlitedCluster, tmp_path: Path, statement: str) -> None:
    with cascading_writer(cluster, tmp_path), connect(cluster) as connection:
        connection.execute("PRAGMA analysis_limit = 1000")
        connection.execute(statement)

    assert_library_is_intact(cluster)


@pytest.mark.parametrize("command", ["track URL", "snapshot URL --trailing-logs 1"])
def test_maintenance_command(cluster: RqlitedCluster, tmp_path: Path, command: str) -> None:
    with cascading_writer(cluster, tmp_path):
        run_command("pyrqlite " + command.replace("URL", cluster.leader().url))

    assert_library_is_intact(cluster)


def test_renumber_the_largest_key(cluster: RqlitedCluster, tmp_path: Path) -> None:
    with connect(cluster) as connection:
        connection.execute("INSERT INTO author VALUES (?, 'eve')", [LARGEST_KEY])
        connection.execute("INSERT INTO book VALUES (30, ?)", [LARGEST_KEY])
    assert "key and the references to it" in remedy(cluster, "largest-key")

    with cascading_writer(cluster, tmp_path), connect(cluster, foreign_keys=False) as connection:
        connection.execute("BEGIN")
        connection.execute("UPDATE author SET id = 3 WHERE id = ?", [LARGEST_KEY])
        connection.execute("UPDATE book SET author = 3 WHERE author = ?", [LARGEST_KEY])
        connection.execute("COMMIT")
        connection.execute("INSERT INTO author (name) VALUES ('dan')")

    assert_rows(cluster, "SELECT id FROM author ORDER BY id", [(1,), (2,), (3,), (4,)])
    assert_rows(cluster, "SELECT * FROM book", [*BOOKS, (30, 3)])


def test_rowid_warning_advises_a_migration_block(cluster: RqlitedCluster) -> None:
    with connect(cluster) as connection:
        connection.execute("CREATE TABLE keyless (name TEXT)")
        with pytest.warns(pyrqlite.DeterminismWarning, match=r"only in a migration\(\) block"):
            connection.execute("DELETE FROM keyless WHERE rowid = 1")


def test_warning_that_foreign_keys_are_off(cluster: RqlitedCluster, tmp_path: Path) -> None:
    def run_application(options: str) -> str:
        command = [sys.executable, "-c", OLD_APPLICATION, cluster.leader().url + options]
        return subprocess.check_output(command, stderr=subprocess.STDOUT, text=True)

    with cascading_writer(cluster, tmp_path):
        warning = run_application("")
        assert "Otherwise, add foreign_keys=off" in warning
        assert "foreign_keys" not in run_application("?foreign_keys=off")
    assert_library_is_intact(cluster)

    assert "can then delete child rows" in warning
    run_application("?foreign_keys=on")
    assert_rows(cluster, "SELECT * FROM book", BOOKS[1:])


def test_queued_write_with_foreign_keys_off(cluster: RqlitedCluster, tmp_path: Path) -> None:
    with cascading_writer(cluster, tmp_path), connect(cluster, foreign_keys=False) as connection:
        connection.execute(REPLACE_AUTHOR, queue=True)

    assert_library_is_intact(cluster)


def test_queued_write_with_recursive_triggers(cluster: RqlitedCluster, tmp_path: Path) -> None:
    """REPLACE fires a DELETE trigger only while recursive triggers are on."""
    execute(
        cluster,
        "CREATE TABLE archive (name)",
        "CREATE TRIGGER keep AFTER DELETE ON author BEGIN INSERT INTO archive VALUES (OLD.name); END",
    )

    with cascading_writer(cluster, tmp_path), connect(cluster) as connection:
        connection.execute("PRAGMA recursive_triggers = ON")
        connection.execute(REPLACE_AUTHOR, queue=True)

        connection.execute("PRAGMA recursive_triggers = OFF")
        connection.execute("REPLACE INTO author VALUES (2, 'eve')", queue=True, wait=True)

    assert_rows(cluster, "SELECT name FROM archive", [("ann",)])


def test_delete_orphans(cluster: RqlitedCluster, tmp_path: Path) -> None:
    with connect(cluster, foreign_keys=False) as connection:
        connection.execute("INSERT INTO book VALUES (30, 99)")

    with cascading_writer(cluster, tmp_path), connect(cluster) as connection:
        for table, rowid, _, _ in connection.execute("PRAGMA foreign_key_check").fetchall():
            connection.execute(f"DELETE FROM {table} WHERE rowid = ?", [rowid])

    assert_library_is_intact(cluster)


def redefine_the_drivers_tables(cluster: RqlitedCluster) -> None:
    """Copy the driver's tables without their constraints, as some conversion tools do."""
    with connect(cluster) as connection:
        connection.execute("UPDATE author SET name = name")

    query = "SELECT name FROM sqlite_schema WHERE type = 'table' AND name GLOB '_pyrqlite_*'"
    for (name,) in rows(cluster.leader(), query):
        execute(
            cluster,
            f"CREATE TABLE copy AS SELECT * FROM {name}",
            f"DROP TABLE {name}",
            f"CREATE TABLE {name} AS SELECT * FROM copy",
            "DROP TABLE copy",
        )


def test_redefined_tables_in_the_cluster(cluster: RqlitedCluster, tmp_path: Path) -> None:
    redefine_the_drivers_tables(cluster)
    advice = remedy(cluster, "redefined").replace("URL", cluster.leader().url)

    export, load = re.findall("`(.*?)`", advice)
    run_command(export)
    run_command(f"{load} --yes")

    with cascading_writer(cluster, tmp_path):
        assert_library_is_intact(cluster)


def test_redefined_tables_in_a_file(cluster: RqlitedCluster, tmp_path: Path) -> None:
    redefine_the_drivers_tables(cluster)
    run_command(f"pyrqlite backup {cluster.leader().url} copy.db")
    with connect(cluster) as connection, pytest.raises(pyrqlite.Error, match="export file:FILE"):
        connection.admin.load(tmp_path / "copy.db")

    run_command("pyrqlite export file:copy.db clean.db")
    run_command(f"pyrqlite load {cluster.leader().url} clean.db --yes")

    with cascading_writer(cluster, tmp_path):
        assert_library_is_intact(cluster)


def test_repair_of_latin_1_text_through_a_follower(cluster: RqlitedCluster) -> None:
    query = "SELECT name FROM author WHERE id = 2"
    latin_1 = "zoë".encode("latin-1")

    with connect(cluster) as direct:
        direct.execute("UPDATE author SET name = CAST(? AS TEXT) WHERE id = 2", [latin_1])
        direct.text_factory = bytes
        assert direct.execute(query).fetchall() == [(latin_1,)]

    follower = cluster.followers()[0]
    with closing(pyrqlite.connect(follower.url, discovery=False, autocommit=True)) as forwarded:
        with pytest.raises(pyrqlite.OperationalError, match="not valid UTF-8"):
            forwarded.execute(query)

        update = "UPDATE author SET name = name || '!' WHERE id = 2 RETURNING name"
        with (
            pytest.raises(pyrqlite.OperationalError, match="not valid UTF-8"),
            forwarded.transaction(),
        ):
            forwarded.execute(update)
        with pytest.raises(pyrqlite.OutcomeUnknownError) as caught:
            forwarded.execute(update)
        assert "nothing was applied" not in str(caught.value)

        stored = forwarded.execute("SELECT id, CAST(name AS BLOB) FROM author").fetchall()
        decoded = [(name.decode("latin-1"), key) for key, name in stored]
        forwarded.executemany("UPDATE author SET name = ? WHERE id = ?", decoded)
        assert forwarded.execute(query).fetchall() == [("zoë!",)]

    assert_rows(cluster, "SELECT * FROM author", [(1, "ann"), (2, "zoë!")])
    assert_rows(cluster, "SELECT * FROM book", BOOKS)
