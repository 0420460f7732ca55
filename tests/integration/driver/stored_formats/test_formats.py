"""Everything that each format stored opens whole, and new data still has the newest form."""

import json
import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import pyrqlite
from pyrqlite import Connection, ProgrammingError
from pyrqlite._database.system_tables.stored_format import FORMAT, format_of
from rqlite_embedded import EmbeddedServer
from tests.integration.driver.stored_formats.write_samples import (
    NAME,
    SCHEMA,
    STOCK,
    TABLES,
    VALUES,
    run_application,
    write_samples,
)
from tests.support.clients import query
from tests.support.plain_http import send_once

pytestmark = pytest.mark.main

STORED_VALUES = "SELECT value FROM item ORDER BY id"
# Releases that do not know these tables ignore them.
ADDED_TABLES = {"_pyrqlite_statistics", "_pyrqlite_term"}


def samples(number: int) -> Path:
    return Path(__file__).with_name(f"format_{number}")


@pytest.fixture(params=range(1, FORMAT + 1), ids="format_{}".format)
def number(request: pytest.FixtureRequest) -> int:
    return int(request.param)


@pytest.fixture
def folder(number: int, tmp_path: Path) -> Path:
    return shutil.copytree(samples(number), tmp_path / "samples")


@pytest.fixture
def tokens(folder: Path) -> Any:
    return json.loads((folder / "tokens.json").read_text())


@pytest.fixture(params=["embedded", pytest.param("rqlited", marks=pytest.mark.rqlited)])
def url(request: pytest.FixtureRequest, folder: Path) -> Iterator[str]:
    """A server with the sample's database."""
    if request.param == "embedded":
        with EmbeddedServer(str(folder)) as server:
            yield server.url
        return

    with closing(sqlite3.connect(folder / "db.sqlite")) as file:
        file.execute("PRAGMA journal_mode = DELETE")
    node = request.getfixturevalue("rqlited_factory")()
    assert (
        send_once(node.url, "POST", "/db/load", (folder / "db.sqlite").read_bytes()).status == 200
    )
    yield node.url


@pytest.fixture
def shop(url: str) -> Iterator[Connection]:
    with closing(pyrqlite.connect(url, name=NAME, autocommit=True)) as connection:
        yield connection


def read_file(path: Path, sql: str) -> list[tuple]:
    with closing(sqlite3.connect(f"{path.as_uri()}?mode=ro", uri=True)) as file:
        return file.execute(sql).fetchall()


def test_values_and_name(shop: Connection, url: str, tokens: Any) -> None:
    rows = shop.execute(STORED_VALUES, level="none", at_least=tokens["last_write"])
    assert repr([value for (value,) in rows]) == repr(VALUES)

    with closing(pyrqlite.connect(url, name="blog")) as other, pytest.raises(ProgrammingError):
        other.execute(STORED_VALUES)


def test_locks_and_reserved_keys(shop: Connection, tokens: Any) -> None:
    with shop.transaction():
        assert shop.lock("import", wait=False)
        key = shop.execute("INSERT INTO item (code) VALUES ('new')").lastrowid
    assert key == len(VALUES) + 1
    assert shop.last_write() > tokens["last_write"]


def test_pinned_triggers(shop: Connection) -> None:
    shown = "SELECT sql FROM sqlite_schema WHERE name IN ('touch', 'log') ORDER BY name DESC"
    assert [sql for (sql,) in query(shop, shown)] == SCHEMA[3:]

    shop.execute("INSERT INTO item (code) VALUES ('new'), ('newer')")
    count = len(VALUES) + 2
    audit = "SELECT count(DISTINCT token), count(DISTINCT salt), count(day) FROM audit"
    assert query(shop, audit) == [(count, count, count)]
    assert query(shop, "SELECT count(at) FROM item") == [(count,)]


def test_writes_keep_the_format(shop: Connection, number: int) -> None:
    """A higher number would make the release that wrote the sample read-only."""
    shop.executescript("CREATE TABLE later (a); INSERT INTO item (code) VALUES ('new')")
    assert format_of([name for (name,) in query(shop, "SELECT name FROM sqlite_schema")]) == number


@pytest.mark.parametrize("number", range(2, FORMAT + 1))
def test_trigger_with_a_stored_time(shop: Connection) -> None:
    shop.execute("INSERT INTO task (due) VALUES ('now')")
    [(stored,), (today,)] = query(shop, "SELECT day FROM task ORDER BY rowid")
    assert stored == "2020-01-02"
    assert today > stored


def test_feed_positions_and_tracking(shop: Connection, url: str, tokens: Any) -> None:
    def changes_after(position: str) -> list[pyrqlite.Change]:
        feed = shop.changes(tables=TABLES, after=position, follow=False)
        with closing(feed):
            return list(feed)

    # The first position follows the reset of `item`, so this one follows its third row.
    rest = changes_after(tokens["positions"][3])
    assert [change.key for change in rest if change.table == "item"] == [(4,), (5,), (6,), (7,)]

    send_once(url, "POST", "/db/execute", b'["DELETE FROM stock WHERE n = 0"]')
    later = changes_after(tokens["positions"][-1])
    assert [change.row for change in later] == [(*STOCK[1][:2], 3), None]


def test_replica_catches_up_without_a_download(url: str, folder: Path) -> None:
    replica = folder / "replica.sqlite"
    with closing(sqlite3.connect(replica)) as file, file:  # it belongs to its cluster's address
        address = url.removeprefix("http://")
        file.execute(
            "UPDATE _pyrqlite_origin SET origin = json_set(origin, '$[2][0]', ?)", [address]
        )
    download = "SELECT download FROM _pyrqlite_position"
    before = read_file(replica, download)

    send_once(url, "POST", "/db/execute", b'["UPDATE stock SET n = 7"]')
    with closing(pyrqlite.connect(url, replica=str(replica))) as connection:
        assert connection.replica.wait(timeout=30)
        assert query(connection, "SELECT DISTINCT n FROM stock") == [(7,)]
    assert read_file(replica, "SELECT DISTINCT n FROM stock") == [(7,)]
    assert read_file(replica, download) == before


def test_embedded_file(folder: Path) -> None:
    index = int((folder / "db.sqlite-lock").read_text())
    with closing(pyrqlite.connect(f"file:{folder}/db.sqlite", autocommit=True)) as connection:
        assert connection.execute("UPDATE stock SET n = 0").rowcount == len(STOCK)
    assert int((folder / "db.sqlite-lock").read_text()) > index


def test_placeholder_and_lease(shop: Connection, url: str, folder: Path, number: int) -> None:
    placeholder = folder / "placeholder.sqlite"
    program = (
        f"import sqlite3; sqlite3.connect({str(placeholder)!r}).executescript('DELETE FROM stock')"
    )
    run_application(url, placeholder, program)

    assert query(shop, "SELECT * FROM stock") == []
    assert placeholder.read_bytes() == (samples(number) / "placeholder.sqlite").read_bytes()


@pytest.mark.parametrize("number", [FORMAT])
def test_new_data_has_the_same_form(folder: Path, tokens: Any, tmp_path: Path) -> None:
    """If this fails, the change needs a format number or a migration: see docs/protocol.md."""
    write_samples(tmp_path)

    def compared(file: str, sql: str) -> list[set[tuple]]:
        results = (read_file(parent / file, sql) for parent in (folder, tmp_path))
        return [{row for row in rows if row[0] not in ADDED_TABLES} for rows in results]

    for file, sql in [
        ("db.sqlite", "SELECT name, sql FROM sqlite_schema"),
        ("db.sqlite", "SELECT name FROM _pyrqlite_versions"),
        ("db.sqlite", "SELECT name, reset, k0, k1 FROM _pyrqlite_changes"),
        ("replica.sqlite", "SELECT name, sql FROM sqlite_schema"),
    ]:
        old, new = compared(file, sql)
        assert new == old, sql

    placeholder = "placeholder.sqlite"
    assert (tmp_path / placeholder).read_bytes() == (folder / placeholder).read_bytes()
    positions = json.loads((tmp_path / "tokens.json").read_text())["positions"]
    assert [position[:2] for position in positions] == ["1."] * len(tokens["positions"])
