"""Follow the advice to rewrite a statement, and compare the rows on every node."""

from pathlib import Path

import pytest

import pyrqlite
from tests.support.advice import (
    BOOKS,
    assert_library_is_intact,
    assert_rows,
    cascading_writer,
    connect,
    run_command,
)
from tests.support.node_contents import execute
from tests.support.rqlited import RqlitedCluster

pytestmark = [pytest.mark.slow, pytest.mark.cluster]


@pytest.mark.filterwarnings("ignore:UPDATE shelf shifts values")
@pytest.mark.parametrize("in_transaction", [False, True])
def test_move_unique_values(cluster: RqlitedCluster, tmp_path: Path, in_transaction: bool) -> None:
    """Outside a transaction, another client can store a temporary value."""
    execute(
        cluster,
        "CREATE TABLE shelf (id INTEGER PRIMARY KEY, position INTEGER UNIQUE)",
        "CREATE TABLE sign (position REFERENCES shelf (position) ON UPDATE CASCADE)",
        "INSERT INTO shelf VALUES (1, 1), (2, 2)",
        "INSERT INTO sign VALUES (1), (2)",
    )

    with cascading_writer(cluster, tmp_path), connect(cluster) as mover, connect(cluster) as other:
        if in_transaction:
            mover.execute("BEGIN IMMEDIATE")
        mover.execute("UPDATE shelf SET position = position + 1000")
        [(last,)] = other.execute("SELECT max(position) FROM shelf").fetchall()
        mover.execute("UPDATE shelf SET position = position - 999")
        if in_transaction:
            mover.execute("COMMIT")
        other.execute("INSERT INTO shelf VALUES (3, ?)", [last + 10])

    appended = 12 if in_transaction else 1012
    assert_rows(cluster, "SELECT position FROM shelf ORDER BY id", [(2,), (3,), (appended,)])
    assert_rows(cluster, "SELECT position FROM sign", [(2,), (3,)])


@pytest.mark.parametrize("add_index", [False, True])
def test_parent_key_is_not_unique(cluster: RqlitedCluster, tmp_path: Path, add_index: bool) -> None:
    with connect(cluster, foreign_keys=False) as connection:
        connection.executescript("""
            CREATE TABLE tag (name TEXT);
            CREATE TABLE label (tag REFERENCES tag (name) ON DELETE CASCADE);
            INSERT INTO tag VALUES ('old');
            INSERT INTO label VALUES ('old');
        """)
    run_command(f"pyrqlite track {cluster.leader().url}")

    with cascading_writer(cluster, tmp_path), connect(cluster) as connection:
        connection.execute("BEGIN")
        connection.execute("INSERT INTO tag VALUES ('new')")
        with pytest.raises(pyrqlite.NotSupportedError, match="add a unique index"):
            connection.execute("DELETE FROM author WHERE id = 1")

        if add_index:
            connection.execute("ROLLBACK")
            connection.execute("CREATE UNIQUE INDEX tag_name ON tag (name)")
            connection.execute("INSERT INTO tag VALUES ('new')")
        else:
            connection.execute("COMMIT")
        connection.execute("DELETE FROM author WHERE id = 1")

    assert_rows(cluster, "SELECT * FROM book", BOOKS[1:])
    assert_rows(cluster, "SELECT * FROM label", [("old",)])
    assert_rows(cluster, "SELECT * FROM tag ORDER BY name", [("new",), ("old",)])


def test_case_sensitive_like(cluster: RqlitedCluster, tmp_path: Path) -> None:
    trigger = "CREATE TRIGGER purge AFTER INSERT ON job BEGIN DELETE FROM author WHERE name {}; END"
    execute(cluster, "CREATE TABLE job (id)", trigger.format("LIKE 'A%'"))

    with cascading_writer(cluster, tmp_path), connect(cluster) as connection:
        connection.execute("INSERT INTO author VALUES (3, 'Amy')")
        connection.execute("PRAGMA case_sensitive_like = ON")
        with pytest.raises(pyrqlite.NotSupportedError, match="use GLOB"):
            connection.execute("INSERT INTO job VALUES (1)")

        connection.execute("DROP TRIGGER purge")
        connection.execute(trigger.format("GLOB 'A*'"))
        connection.execute("INSERT INTO job VALUES (1)")
        assert_library_is_intact(cluster)

        # Turning the setting off instead deletes an author that did not match before.
        connection.execute("PRAGMA case_sensitive_like = OFF")
        connection.execute("DROP TRIGGER purge")
        connection.execute(trigger.format("LIKE 'A%'"))
        connection.execute("INSERT INTO job VALUES (2)")

    assert_rows(cluster, "SELECT * FROM book", BOOKS[1:])
