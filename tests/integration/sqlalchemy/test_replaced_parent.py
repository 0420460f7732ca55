"""pandas can replace a parent table, although the new table has no key to refer to."""

from collections.abc import Iterator
from contextlib import closing

import pandas as pd
import pytest
from sqlalchemy import NullPool, create_engine

import pyrqlite
from pyrqlite import Connection

SCHEMA = """
CREATE TABLE country (id INTEGER PRIMARY KEY, name);
CREATE TABLE shop (country REFERENCES country (id));
CREATE TABLE user (id INTEGER PRIMARY KEY);
CREATE TABLE note (user REFERENCES user ON DELETE CASCADE);
INSERT INTO country VALUES (1, 'Siam');
INSERT INTO user VALUES (1);
INSERT INTO note VALUES (1);
"""
COUNTRIES = [(1, "Thailand"), (2, "Laos")]


@pytest.fixture
def database(fk_server: str) -> Iterator[Connection]:
    with closing(pyrqlite.connect(fk_server, autocommit=True)) as connection:
        connection.executescript(SCHEMA)
        yield connection


@pytest.mark.parametrize("is_tracked", [True, False])
@pytest.mark.parametrize("scheme", ["sqlite+rqlite", "rqlite"])
@pytest.mark.parametrize("level", [None, "AUTOCOMMIT"])
@pytest.mark.parametrize("query", ["?foreign_keys=on", "?foreign_keys=off", ""])
def test_replace_stores_the_new_rows(
    fk_server: str,
    database: Connection,
    is_tracked: bool,
    scheme: str,
    level: str | None,
    query: str,
) -> None:
    if is_tracked:
        database.admin.track()
    url = fk_server.replace("http", scheme) + query
    options = {"isolation_level": level} if level else {}
    engine = create_engine(url, poolclass=NullPool, **options)

    frame = pd.DataFrame(COUNTRIES, columns=["id", "name"])
    frame.to_sql("country", engine, if_exists="replace", index=False)
    frame.to_sql("country", engine, if_exists="append", index=False, chunksize=1)

    assert database.execute("SELECT * FROM country").fetchall() == COUNTRIES * 2


@pytest.mark.parametrize(
    "write", ["DELETE FROM user", "INSERT INTO note VALUES (7)", "DROP TABLE user"]
)
def test_other_foreign_keys_are_never_bypassed(database: Connection, write: str) -> None:
    database.executescript("DROP TABLE country; CREATE TABLE country (id, name)")
    database.admin.track()

    with database.transaction():
        database.executemany("INSERT INTO country VALUES (?, ?)", COUNTRIES)
        database.execute("CREATE TABLE visit (page)")
        database.execute("INSERT INTO visit VALUES ('/')")
        with pytest.raises(pyrqlite.NotSupportedError, match="commit first"):
            database.execute(write)

    with database.transaction():
        database.execute("DELETE FROM user")
        with pytest.raises(pyrqlite.DatabaseError, match="foreign key mismatch"):
            database.execute("INSERT INTO country VALUES (3, 'Peru')")

    assert database.execute("SELECT * FROM country").fetchall() == COUNTRIES
    assert database.execute("SELECT * FROM note").fetchall() == []


def test_children_can_follow_once_the_key_is_unique(database: Connection) -> None:
    database.executescript("DROP TABLE country; CREATE TABLE country (id, name)")
    database.admin.track()

    def fill(country: int) -> None:
        with database.transaction():
            database.executemany("INSERT INTO country VALUES (?, ?)", COUNTRIES)
            database.execute("CREATE UNIQUE INDEX by_id ON country (id)")
            database.execute("INSERT INTO shop VALUES (?)", [country])

    with pytest.raises(pyrqlite.IntegrityError) as raised:
        fill(7)
    assert "migration" not in str(raised.value)
    fill(2)
    assert database.execute("SELECT * FROM shop").fetchall() == [(2,)]


def test_unique_key_does_not_bring_cascades_back(database: Connection) -> None:
    database.executescript("DROP TABLE country; CREATE TABLE country (id, name)")
    database.admin.track()

    with database.transaction():
        database.executemany("INSERT INTO country VALUES (?, ?)", COUNTRIES)
        database.execute("CREATE UNIQUE INDEX by_id ON country (id)")
        with pytest.raises(pyrqlite.NotSupportedError, match="commit first"):
            database.execute("REPLACE INTO user VALUES (1)")


def test_tracked_parent_accepts_rows_with_foreign_keys_off(database: Connection) -> None:
    database.executescript("DROP TABLE country; CREATE TABLE country (id, name)")
    database.admin.track()
    database.execute("PRAGMA foreign_keys = OFF")

    database.executescript("INSERT INTO country VALUES (1, 'Thailand')")
    with database.transaction():
        database.execute("INSERT INTO country VALUES (2, 'Laos')")
        database.execute("DELETE FROM user")

    assert database.execute("SELECT * FROM country").fetchall() == COUNTRIES
    assert database.execute("SELECT * FROM note").fetchall() == [(1,)]


def test_script_leaves_no_orphans(database: Connection) -> None:
    database.executescript("DROP TABLE country; CREATE TABLE country (id, name)")
    database.admin.track()

    for write in (
        "INSERT INTO note VALUES (7)",
        "CREATE TRIGGER prune AFTER INSERT ON country BEGIN DELETE FROM user; END",
    ):
        with pytest.raises(pyrqlite.DatabaseError, match=r"(?i)foreign key"):
            database.executescript(f"{write}; INSERT INTO country VALUES (2, 'Laos')")
        assert database.execute("PRAGMA foreign_key_check(note)").fetchall() == []


def test_script_needs_a_unique_key(database: Connection) -> None:
    database.executescript("DROP TABLE country; CREATE TABLE country (id, name)")
    database.execute("INSERT INTO country VALUES (1, 'Thailand')")
    database.admin.track()
    script = "DELETE FROM user; INSERT INTO country VALUES (2, 'Laos')"

    with pytest.raises(pyrqlite.DatabaseError, match="foreign key mismatch"):
        database.executescript(script)
    assert database.execute("SELECT * FROM note").fetchall() == [(1,)]

    database.execute("CREATE UNIQUE INDEX by_id ON country (id)")
    database.executescript(script)
    assert database.execute("SELECT * FROM country").fetchall() == COUNTRIES
    assert database.execute("SELECT * FROM note").fetchall() == []
