"""Follow the advice for values that an older SQLite has computed differently."""

import re
import shlex
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

import pyrqlite
from tests.support.advice import assert_rows, cascading_writer, connect, run_command
from tests.support.node_contents import integrity_of
from tests.support.pages import DOCS, blocks
from tests.support.rqlited import RqlitedCluster

SCHEMA = """
    CREATE TABLE place (id INTEGER PRIMARY KEY, lat decimal UNIQUE);
    CREATE TABLE film (id INTEGER PRIMARY KEY, title, rating, stars AS (round(rating, 1)) STORED);
    CREATE INDEX film_stars ON film (stars);
    CREATE TABLE scene (
        film REFERENCES film ON DELETE CASCADE ON UPDATE SET NULL,
        lat decimal REFERENCES place (lat) ON DELETE CASCADE ON UPDATE CASCADE
    );
    CREATE VIRTUAL TABLE search USING fts5(score, content=review);
    CREATE TABLE review (id INTEGER PRIMARY KEY, score REAL);

    INSERT INTO film VALUES (1, 'Up', 4.35);
    INSERT INTO review VALUES (1, 0.1 + 0.2);
    INSERT INTO search (rowid, score) VALUES (1, '0.3');
"""
TRIGGERS = """
    CREATE TRIGGER moved AFTER UPDATE ON place BEGIN DELETE FROM scene WHERE lat = NEW.lat; END;
    CREATE TRIGGER rated AFTER UPDATE OF rating ON film BEGIN DELETE FROM review; END;
"""
ONE_BIT_OFF = 95.92978600000001
OTHER_VALUES = [None, "", "NaN", 1.5, 1.23456789, 123456789012.12346, 123456789012345678]


def test_rebuild_a_full_text_index_before_loading() -> None:
    # An older SQLite indexes this float as '0.3'.
    with closing(sqlite3.connect("old.db")) as database:
        database.executescript("""
            CREATE VIRTUAL TABLE search USING fts5(title, score);
            INSERT INTO search (rowid, title, score) VALUES (7, 'Up', '0.3');
            UPDATE search_content SET c1 = 0.1 + 0.2;
        """)

    with closing(pyrqlite.connect(":memory:", autocommit=True)) as connection:
        with pytest.raises(pyrqlite.ProgrammingError, match='table "search"') as raised:
            connection.admin.load(Path("old.db"))
        assert ".recover" not in str(raised.value)

        [command] = re.findall(r'python (-m apsw COPY ".*")', str(raised.value))
        command = command.replace("COPY", "old.db").replace("name", "search")
        subprocess.run([sys.executable, *shlex.split(command)], check=True)
        connection.admin.load(Path("old.db"))

        found = connection.execute("SELECT rowid, * FROM search('up')").fetchall()
        assert found == [(7, "Up", 0.1 + 0.2)]


@pytest.mark.every_case
@pytest.mark.parametrize("content", ["", "review"], ids=["contentless", "external"])
def test_no_rebuild_is_advised_for_an_index_without_its_own_rows(content: str) -> None:
    """A rebuild would fail, or would add the row that was left out."""
    with closing(sqlite3.connect("old.db")) as database:
        database.executescript(f"""
            CREATE TABLE review (score);
            INSERT INTO review VALUES (0.1 + 0.2), ('hidden');
            CREATE VIRTUAL TABLE search USING fts5(score, content='{content}');
            INSERT INTO search (rowid, score) VALUES (1, '0.3');
        """)

    with closing(pyrqlite.connect(":memory:", autocommit=True)) as connection:
        connection.admin.load(Path("old.db"))

        assert connection.execute("SELECT rowid FROM search('3 OR hidden')").fetchall() == [(1,)]


@pytest.mark.slow
@pytest.mark.cluster
def test_repair_computed_values(cluster: RqlitedCluster, tmp_path: Path) -> None:
    with closing(sqlite3.connect("old.db")) as database, database:
        # Round as SQLite 3.40 does.
        database.create_function("round", 2, lambda x, n: round(x + 1e-12, n), deterministic=True)
        database.executescript(SCHEMA + TRIGGERS)
        database.executemany(
            "INSERT INTO place VALUES (?, ?)", enumerate([ONE_BIT_OFF, *OTHER_VALUES])
        )
        database.execute("INSERT INTO scene VALUES (1, ?)", [ONE_BIT_OFF])
    run_command(f"pyrqlite load {cluster.leader().url} old.db --yes")
    [repairs] = blocks(DOCS / "backups.md", "sql")

    with cascading_writer(cluster, tmp_path), connect(cluster) as connection:
        connection.executescript("DROP TRIGGER moved; DROP TRIGGER rated")
        connection.executescript(repairs)
        connection.executescript(TRIGGERS)
        connection.execute("UPDATE film SET title = 'Down'")

    places = list(enumerate([95.929786, *OTHER_VALUES]))
    assert_rows(cluster, "SELECT id, +lat FROM place ORDER BY id", places)
    assert_rows(cluster, "SELECT * FROM scene", [(1, 95.929786)])
    assert_rows(cluster, "SELECT * FROM film WHERE stars = 4.3", [(1, "Down", 4.35, 4.3)])
    assert_rows(cluster, "SELECT * FROM review", [(1, 0.1 + 0.2)])
    assert_rows(cluster, "SELECT rowid FROM search('30000000000000004')", [(1,)])
    assert [integrity_of(node) for node in cluster.nodes] == ["ok"] * len(cluster.nodes)


@pytest.mark.slow
@pytest.mark.cluster
@pytest.mark.parametrize("foreign_keys", ["ON", "OFF"])
def test_repair_an_export(cluster: RqlitedCluster, tmp_path: Path, foreign_keys: str) -> None:
    """With SQLite's default of OFF, a child row does not follow its repaired parent."""
    with closing(sqlite3.connect(":memory:")) as database:
        [(local_value,)] = database.execute("SELECT CAST('95.929786' AS REAL)")
    stored_value = 95.929786 if local_value == ONE_BIT_OFF else ONE_BIT_OFF

    with cascading_writer(cluster, tmp_path), connect(cluster) as connection:
        connection.executescript(SCHEMA)
        connection.execute("INSERT INTO place VALUES (1, ?)", [stored_value])
        connection.execute("INSERT INTO scene VALUES (1, ?)", [stored_value])
    run_command(f"pyrqlite export {cluster.leader().url} moved.db")
    [repairs] = blocks(DOCS / "backups.md", "sql")

    with closing(sqlite3.connect("moved.db")) as database:
        database.execute(f"PRAGMA foreign_keys = {foreign_keys}")
        database.execute("REINDEX")
        database.executescript(repairs)

        assert database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        assert database.execute("SELECT lat FROM place").fetchall() == [(local_value,)]
        scenes = database.execute("SELECT film FROM scene JOIN place USING (lat)").fetchall()

    assert scenes == ([(1,)] if foreign_keys == "ON" else [])
