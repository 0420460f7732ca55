"""After a load, queries find every row through indexes that another SQLite has built."""

import asyncio
import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

import pyrqlite
import pyrqlite.aio
from pyrqlite._cli import main
from pyrqlite.admin._backup.load_source import open_source
from tests.support.clients import Connect
from tests.support.rqlited import NodeOptions, User
from tests.support.servers import NodeFactory, RunningServer

NAMES = "('cy'), ('bob'), ('anna'), ('x')"
FILM = """
    CREATE TABLE film (id INTEGER PRIMARY KEY, rating REAL, stars AS (round(rating, 1)));
    INSERT INTO film VALUES (1, 4.34);
"""
SCHEMAS = [
    f"{FILM} CREATE INDEX nocase ON film (round(rating, 1))",
    f"{FILM} CREATE INDEX by_stars ON film (stars)",
    f"{FILM} CREATE INDEX bad ON film (id) WHERE round(rating, 1) < 4.4",
    f"CREATE TABLE person (name COLLATE NOCASE UNIQUE); INSERT INTO person VALUES {NAMES}",
    f"""CREATE TABLE "a tag" (name); CREATE INDEX "a name" ON "a tag" (name COLLATE NOCASE DESC);
        INSERT INTO "a tag" VALUES {NAMES}""",
]
KEYED = f"""
    CREATE TABLE tag (name COLLATE NOCASE PRIMARY KEY) WITHOUT ROWID; INSERT INTO tag VALUES {NAMES}
"""
# The two values differ only under the redefined collation.
DUPLICATES = "CREATE TABLE tag (name COLLATE NOCASE UNIQUE); INSERT INTO tag VALUES ('a'), ('A')"


def by_length(a: str, b: str) -> int:
    return len(a) - len(b) or (a > b) - (a < b)


def foreign_file(folder: Path, schema: str) -> str:
    path = str(folder / "old.db")
    with closing(sqlite3.connect(path)) as old:
        old.create_function("round", 2, lambda *_: 4.4, deterministic=True)
        old.create_function("twice", 1, lambda n: n * 2, deterministic=True)
        old.create_collation("NOCASE", by_length)
        old.create_collation("by_length", by_length)
        old.executescript(schema)
    return path


def by_command(command: str) -> Callable[[str, str], None]:
    def run(url: str, path: str) -> None:
        assert main([command, url, path, "--yes"]) == 0

    return run


def by_method(method: str) -> Callable[[str, str], None]:
    def run(url: str, path: str) -> None:
        with closing(pyrqlite.connect(url)) as connection:
            getattr(connection.admin, method)(path)

    return run


def by_coroutine(url: str, path: str) -> None:
    async def run() -> None:
        async with await pyrqlite.aio.connect(url) as connection:
            await connection.admin.load(path)

    asyncio.run(run())


WAYS = {
    "load": by_command("load"),
    "boot": by_command("boot"),
    "admin.load": by_method("load"),
    "admin.boot": by_method("boot"),
    "asyncio": by_coroutine,
}


@pytest.mark.main
@pytest.mark.every_case
@pytest.mark.parametrize(("way", "schema"), list(zip(WAYS, SCHEMAS, strict=True)), ids=WAYS)
def test_index_is_rebuilt(
    server: RunningServer, connect_autocommit: Connect, tmp_path: Path, way: str, schema: str
) -> None:
    path = foreign_file(tmp_path, schema)
    with closing(sqlite3.connect(path)) as file:
        assert file.execute("PRAGMA integrity_check").fetchall() != [("ok",)]

    WAYS[way](server.url, path)

    connection = connect_autocommit(server.url)
    assert connection.execute("PRAGMA integrity_check").fetchall() == [("ok",)]


@pytest.mark.rqlited  # the embedded server refuses the file
def test_missing_extension_spares_only_its_own_indexes(
    rqlited_factory: NodeFactory, connect_autocommit: Connect, tmp_path: Path
) -> None:
    schema = f"""
        CREATE TABLE person (name);
        CREATE INDEX stale ON person (name COLLATE NOCASE);
        CREATE INDEX short ON person (name COLLATE by_length);
        CREATE INDEX doubled ON person (twice(name));
        INSERT INTO person VALUES {NAMES};
    """
    server = rqlited_factory()
    assert main(["load", server.url, foreign_file(tmp_path, schema), "--allow-missing"]) == 0

    query = "SELECT name FROM person INDEXED BY stale WHERE name = 'ANNA' COLLATE NOCASE"
    assert connect_autocommit(server.url).execute(query).fetchall() == [("anna",)]


def test_load_fails_if_an_index_cannot_be_rebuilt(
    server: RunningServer, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = foreign_file(tmp_path, DUPLICATES)
    with pytest.raises(pyrqlite.IntegrityError, match=r"was loaded, but REINDEX.*tag\.name"):
        WAYS["admin.load"](server.url, path)

    assert main(["load", server.url, path, "--yes"]) != 0
    assert "indexes were not rebuilt" in capsys.readouterr().err


@pytest.mark.rqlited
def test_load_fails_without_the_permission_to_rebuild(
    rqlited_factory: NodeFactory, tmp_path: Path
) -> None:
    node = rqlited_factory(
        NodeOptions(users=(User("root", "x", ("all",)), User("restore", "secret", ("load",))))
    )
    url = node.url.replace("://", "://restore:secret@")
    with pytest.raises(pyrqlite.AccessDeniedError, match="queries can miss rows"):
        WAYS["admin.boot"](url, foreign_file(tmp_path, SCHEMAS[0]))


@pytest.mark.rqlited
def test_primary_key_in_another_order(rqlited_factory: NodeFactory, tmp_path: Path) -> None:
    path = foreign_file(tmp_path, KEYED)
    with closing(pyrqlite.connect(rqlited_factory().url, autocommit=True)) as connection:
        with pytest.raises(pyrqlite.ProgrammingError, match=r"redefined collation.*check=False"):
            connection.admin.load(path)

        connection.admin.load(path, check=False)
        assert connection.execute("PRAGMA integrity_check").fetchall() == [("ok",)]


def test_ordinary_indexes_are_left_alone(tmp_path: Path) -> None:
    schema = f"{FILM} CREATE INDEX by_rating ON film (rating COLLATE binary DESC, id)"
    with open_source(foreign_file(tmp_path, schema)) as source:
        assert source.reindex == []
