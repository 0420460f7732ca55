"""`pyrqlite load` accepts a dump with child rows before their parents, even with `-fk`."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite._cli import main
from pyrqlite.admin._backup.load_source import FileUpload
from tests.support.rqlited import NodeOptions, running_node
from tests.support.servers import RunningServer

Output = pytest.CaptureFixture[str]
SHOP = """
    CREATE TABLE "a ""line" (sale TEXT REFERENCES sale ON DELETE CASCADE, note);
    CREATE TABLE sale (id TEXT PRIMARY KEY, next REFERENCES sale);
    INSERT INTO sale VALUES ('a', 'b'), ('b', NULL);
    INSERT INTO "a ""line" VALUES ('a', 'no conflict; COMMIT;'), ('b', 'café');
"""
ORPHAN = "INSERT INTO sale VALUES ('c', 'nobody');"
ROWS = 'SELECT * FROM "a ""line" JOIN sale ON id = sale ORDER BY id'


@pytest.fixture
def url(fk_server: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """A server with -fk. It must still enforce foreign keys after the test."""
    monkeypatch.chdir(tmp_path)
    yield fk_server
    with closing(pyrqlite.connect(fk_server, autocommit=True)) as connection:
        connection.execute("CREATE TABLE tree (id INTEGER PRIMARY KEY, up REFERENCES tree)")
        with pytest.raises(pyrqlite.IntegrityError):
            connection.execute("INSERT INTO tree VALUES (1, 2)")


def dump(script: str) -> list[str]:
    with closing(sqlite3.connect(":memory:")) as database:
        database.executescript(script)
        return [line for line in database.iterdump() if not line.startswith("PRAGMA")]


def load(url: str, lines: list[str]) -> int:
    Path("dump.sql").write_text("\n".join(lines), "utf-8")
    return main(["load", url, "dump.sql", "--yes"])


def fetch_all(url: str, query: str) -> list[object]:
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        return list(connection.execute(query))


def tables(url: str) -> list[object]:
    return fetch_all(url, "SELECT name FROM sqlite_schema WHERE name NOT GLOB '*_pyrqlite*'")


@pytest.mark.parametrize("end", ["", "-- the end", "/* the end"])
@pytest.mark.parametrize("part", [slice(None), slice(1, -1)], ids=["transaction", "none"])
def test_children_before_parents(url: str, part: slice, end: str) -> None:
    assert load(url, [*dump(SHOP)[part], end]) == 0
    with closing(sqlite3.connect(":memory:")) as oracle:
        assert fetch_all(url, ROWS) == oracle.executescript(SHOP).execute(ROWS).fetchall()


@pytest.mark.parametrize("part", [slice(None), slice(1, -1)], ids=["transaction", "none"])
def test_an_orphan_row_aborts_the_load(url: str, capsys: Output, part: slice) -> None:
    assert load(url, dump(SHOP + ORPHAN)[part]) == 1
    message = capsys.readouterr().err
    assert "a row of sale refers to a missing row of sale" in message
    assert "(nothing was applied)" in message
    assert not tables(url)


def test_a_failing_statement_aborts_the_load(url: str, capsys: Output) -> None:
    assert load(url, [*dump(SHOP)[:-1], "INSERT INTO sale VALUES ('a', NULL); COMMIT;"]) == 1
    assert "UNIQUE constraint failed: sale.id (nothing was applied)" in capsys.readouterr().err
    assert not tables(url)


@pytest.mark.rqlited
@pytest.mark.parametrize("head", ["", "PRAGMA foreign_keys=OFF;"])
def test_a_replay_of_the_load_keeps_a_new_fk(
    rqlited_binary: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, head: str
) -> None:
    monkeypatch.chdir(tmp_path)
    with running_node(rqlited_binary, tmp_path / "node", NodeOptions()) as node:
        assert load(node.url, [head, *dump(SHOP)]) == 0
        node.kill()
        node.options = NodeOptions(foreign_keys=True)
        node.restart()
        node.wait_ready()
        with pytest.raises(pyrqlite.IntegrityError):
            fetch_all(node.url, "INSERT INTO sale VALUES ('d', 'nobody') RETURNING id")
        assert len(tables(node.url)) == 3  # with an index


def test_ctrl_c_before_the_last_chunk(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    original = FileUpload.read

    def read(self: FileUpload, *maximum: int) -> bytes:
        chunk = original(self, *maximum)
        if not self.left:
            raise KeyboardInterrupt
        return chunk

    monkeypatch.setattr(FileUpload, "read", read)
    assert load(url, dump(SHOP)) == 130
    assert not tables(url)


@pytest.mark.parametrize(
    "change",
    [
        "DELETE FROM sale;",
        "INSERT OR REPLACE INTO sale VALUES ('a', NULL);",
        "INSERT INTO sale VALUES ('a', NULL) ON CONFLICT DO UPDATE SET id = 'b';",
    ],
)
def test_ordinary_scripts_run_foreign_key_actions(url: str, change: str) -> None:
    script = [
        "CREATE TABLE line (sale REFERENCES sale ON DELETE SET NULL ON UPDATE SET NULL);",
        "CREATE TABLE sale (id TEXT PRIMARY KEY, next REFERENCES sale);",
        "INSERT INTO sale VALUES ('a', NULL); INSERT INTO sale VALUES ('z', NULL);",
        "INSERT INTO line VALUES ('a');",
    ]
    assert load(url, [*script, change]) == 0
    assert fetch_all(url, "SELECT * FROM line") == [(None,)]


def test_sqlite_shell_dump_with_a_full_text_index(url: str) -> None:
    """The shell writes a virtual table into `sqlite_schema`."""
    create = "CREATE VIRTUAL TABLE words USING fts5(note)"
    with closing(sqlite3.connect(":memory:")) as database:
        database.executescript(f"{SHOP} {create}; INSERT INTO words VALUES ('green tea')")
        lines = [statement for statement in database.iterdump() if "words_" in statement]
    schema = f"INSERT INTO sqlite_schema VALUES('table','words','words',0,'{create}');"
    begin, *shop, commit = dump(SHOP)
    head = ["PRAGMA foreign_keys=OFF;", begin, *shop, "PRAGMA writable_schema=ON;", schema]
    assert load(url, [*head, *lines, "PRAGMA writable_schema=OFF;", commit]) == 0
    assert fetch_all(url, "SELECT note FROM words('tea')") == [("green tea",)]


def test_without_fk_an_orphan_is_loaded(
    server: RunningServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    assert load(server.url, dump(SHOP + ORPHAN)) == 0
    assert fetch_all(server.url, "SELECT count(*) FROM sale") == [(3,)]
