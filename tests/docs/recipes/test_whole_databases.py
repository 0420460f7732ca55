"""Recipes that move, back up or restore a whole database."""

import gzip
import json
from contextlib import closing
from pathlib import Path
from urllib.request import urlopen

import pytest

import pyrqlite
from tests.support.awkward_database import (
    APPLICATION_ID,
    NEXT_WRITES,
    assert_nodes_have,
    contents_of,
    contents_of_node,
    copy_with_wal,
    opened_copy,
)
from tests.support.pages import commands, follow, inline_code, paste, section
from tests.support.plain_http import send_once
from tests.support.servers import reset_server

pytestmark = pytest.mark.every_case

BACKUPS = "backups.md"
MISTAKE = "DELETE FROM note"
SECRET = "zzyzxerased"
FILL_REPLICA = """
import sys
import pyrqlite

connection = pyrqlite.connect(sys.argv[1], replica="replica.db")
assert connection.replica.wait(timeout=60)
"""


def execute(url: str, *statements: str) -> None:
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        for sql in statements:
            connection.execute(sql)


@pytest.mark.parametrize(
    ("page", "heading", "file"),
    [
        (BACKUPS, "Import the data", "db.sqlite3"),
        ("tutorial.md", "Move a SQLAlchemy application", "shop.db"),
        ("tutorial.md", "Move a `sqlite3` script", "stock.db"),
    ],
    ids=["guide", "sqlalchemy", "sqlite3"],
)
def test_move_in(
    empty_nodes: list[str], original: Path, page: str, heading: str, file: str
) -> None:
    copy_with_wal(original, Path(file))

    load = next(each for each in commands(section(page, heading)) if "pyrqlite load" in each)
    follow(load, empty_nodes[0])

    assert_nodes_have(empty_nodes, original)


def test_move_back_to_sqlite(nodes: list[str], original: Path) -> None:
    follow(commands(section(BACKUPS, "Move back to SQLite"))[0], nodes[0])

    # The comparison below overlooks the driver's tables and pinned triggers.
    with opened_copy(Path("moved.sqlite3")) as database:
        query = "SELECT name FROM sqlite_schema WHERE sql LIKE '%pyrqlite%'"
        assert database.execute(query).fetchall() == []
    for writes in ((), NEXT_WRITES):
        assert contents_of(Path("moved.sqlite3"), writes) == contents_of(original, writes)


def test_back_up_and_restore(nodes: list[str], original: Path) -> None:
    follow(commands(section(BACKUPS, "Back up"))[0], nodes[0])
    execute(nodes[0], MISTAKE)

    [restore] = commands(section(BACKUPS, "Restore"))
    follow(restore, nodes[0])

    assert_nodes_have(nodes, original)
    assert contents_of(Path("before-restore.db")) == contents_of(original, [MISTAKE])


def test_undo_a_mistake(nodes: list[str], original: Path) -> None:
    with urlopen(f"{nodes[0]}/db/backup") as automatic_backup:
        Path("earlier.db.gz").write_bytes(gzip.compress(automatic_backup.read()))
    execute(nodes[0], MISTAKE)

    follow(commands(section(BACKUPS, "Undo a mistake"))[-1], nodes[0])

    assert_nodes_have(nodes, original)
    assert contents_of(Path("before-restore.db")) == contents_of(original, [MISTAKE])


@pytest.mark.parametrize("heading", ["Restore", "Undo a mistake"])
def test_restore_stops_without_its_backup(nodes: list[str], original: Path, heading: str) -> None:
    follow("pyrqlite backup URL backup.db && gzip < backup.db > earlier.db.gz", nodes[0])
    execute(nodes[0], MISTAKE)
    Path("before-restore.db").write_text("from an earlier restore")

    assert paste(commands(section(BACKUPS, heading))[-1], nodes[0]).returncode != 0

    assert_nodes_have(nodes, original, [MISTAKE])


@pytest.mark.parametrize("builds_file", [False, True], ids=["load", "sqlite3"])
def test_sql_dump(nodes: list[str], original: Path, builds_file: bool) -> None:
    follow("pyrqlite backup URL dump.sql --format sql", nodes[0])
    reset_server(nodes[0])

    if builds_file:
        steps = section(BACKUPS, "Restore a database of any size")
        follow(inline_code(steps, "sqlite3 "), nodes[0])
        follow("pyrqlite load URL backup.db", nodes[0])
    else:
        follow("pyrqlite load URL dump.sql", nodes[0])

    assert_nodes_have(nodes, original)


def test_reload_after_the_shells_restore(nodes: list[str], original: Path) -> None:
    steps = commands(section(BACKUPS, "Avoid `.restore` in rqlite's shell"))
    assert len(steps) == 3
    accepted_orphans = accepts_orphans(nodes[0])

    # The shell sends a dump as it is, and a dump begins with this statement.
    assert send_once(nodes[0], "POST", "/db/load", b"PRAGMA foreign_keys=OFF;").status == 200
    assert accepts_orphans(nodes[0])

    for command in steps:
        follow(command, nodes[0])

    assert accepts_orphans(nodes[0]) == accepted_orphans
    assert_nodes_have(nodes, original)


def accepts_orphans(url: str) -> bool:
    orphan = ["INSERT INTO sale (id, customer) VALUES (99, 99)", "DELETE FROM sale WHERE id = 99"]
    response = send_once(url, "POST", "/db/execute", json.dumps(orphan).encode())
    return "FOREIGN KEY constraint failed" not in response.text


def test_restore_after_a_statement_that_does_not_end(nodes: list[str], original: Path) -> None:
    back_up = commands(section("recover.md", "Repair a node"))[0]
    steps = section("recover.md", "Recover from a statement that does not end")
    [restore] = [command for command in commands(steps) if "node-1.db" in command]
    follow(back_up.splitlines()[0], nodes[-1])
    reset_server(nodes[0])

    follow(restore, nodes[0])

    assert_nodes_have(nodes, original)


def test_restore_from_a_replica(nodes: list[str], original: Path) -> None:
    """The guide names what must be created again: virtual tables and triggers."""
    follow(f"python -c '{FILL_REPLICA}' URL", nodes[0])
    execute(nodes[0], MISTAKE)

    export, set_id = commands(section(BACKUPS, "Restore from a replica"))
    refusal = paste("pyrqlite load URL replica.db --yes", nodes[0]).stdout
    assert export.replace("replica.db", "FILE") in refusal

    follow(export, nodes[0])
    follow(set_id.replace("= 0", f"= {APPLICATION_ID}"), nodes[0])
    follow("pyrqlite load URL clean.db", nodes[0])

    with opened_copy(original) as database:
        query = "SELECT sql FROM sqlite_schema WHERE type = 'trigger' OR sql GLOB 'CREATE VIRTUAL*'"
        definitions = [str(sql) for (sql,) in database.execute(query)]
    execute(
        nodes[0],
        *definitions,
        "INSERT INTO note_search (note_search) VALUES ('rebuild')",
        "INSERT INTO page_search (page_search) VALUES ('rebuild')",
        "INSERT INTO area VALUES (7, 0.5, 1.5)",
    )

    assert_nodes_have(nodes, original)


def test_purge_the_drivers_data(nodes: list[str], original: Path) -> None:
    secret_writes = [
        f"INSERT INTO page VALUES ('{SECRET}', '')",
        f"DELETE FROM page WHERE slug = '{SECRET}' RETURNING slug",
    ]
    execute(nodes[0], *secret_writes)
    assert tables_with_secret(nodes[0])

    export, load, _ = commands(section(BACKUPS, "What the driver stores"))
    follow(export, nodes[0])
    assert b"_pyrqlite" not in Path("clean.db").read_bytes()
    follow(load, nodes[0])
    assert not tables_with_secret(nodes[0])
    assert_nodes_have(nodes, original, secret_writes)

    # The step for those who stop using the driver.
    assert send_once(nodes[0], "POST", "/db/load", Path("clean.db").read_bytes()).status == 200
    assert b"_pyrqlite" not in send_once(nodes[0], "GET", "/db/backup?fmt=sql").body
    assert contents_of_node(nodes[0]) == contents_of(original, secret_writes)


def tables_with_secret(url: str) -> list[str]:
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        query = "SELECT name FROM sqlite_schema WHERE type = 'table' AND name GLOB '_pyrqlite_*'"
        return [
            name
            for (name,) in connection.execute(query).fetchall()
            if SECRET in str(connection.execute(f"SELECT * FROM {name}").fetchall())
        ]


def test_erase_deleted_data(nodes: list[str], original: Path) -> None:
    secret_writes = [
        f"INSERT INTO note VALUES ('{SECRET}', '{SECRET}')",
        f"DELETE FROM note WHERE title = '{SECRET}' RETURNING body",
    ]
    execute(nodes[0], *secret_writes)

    export, _, erase = commands(section(BACKUPS, "What the driver stores"))
    follow(export, nodes[0])
    assert SECRET.encode() in Path("clean.db").read_bytes()
    reset_server(nodes[0])
    follow(erase.replace("search", "note_search"), nodes[0])

    assert SECRET.encode() not in Path("erased.db").read_bytes()
    assert Path("erased.db").stat().st_mode & 0o077 == 0
    assert_nodes_have(nodes, original, secret_writes)
