"""A user who cannot read the schema may write only where the driver would have nothing to rewrite."""

import io
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import apsw.sqlite_extra
import pytest

import pyrqlite
from pyrqlite import Connection, NotSupportedError
from rqlite_embedded import EmbeddedServer, Options
from tests.support.clients import query
from tests.support.rqlited import NodeOptions, User, write_users

USERS = (User("owner", "o", ("all",)), User("sensor", "s", ("execute", "load", "status")))
EVAL = apsw.sqlite_extra.path("eval")
SCHEMA = f"""
    CREATE TABLE reading (
        id INTEGER PRIMARY KEY, value CHECK (value >= 0), unit DEFAULT 'n/a (none)',
        at NOT NULL DEFAULT CURRENT_TIMESTAMP
    );
    CREATE TRIGGER touch AFTER UPDATE ON reading BEGIN INSERT INTO log VALUES (date()); END;
    CREATE TABLE log (a);
    CREATE VIEW recent AS SELECT * FROM log WHERE a > date();
    CREATE TABLE pair (a, b, PRIMARY KEY (a, b)) WITHOUT ROWID;
    CREATE TABLE offer (ends CHECK (ends >= CURRENT_DATE), made DEFAULT CURRENT_DATE);
    CREATE TABLE parent (id INTEGER PRIMARY KEY, name UNIQUE ON CONFLICT REPLACE);
    CREATE TABLE child (id INTEGER PRIMARY KEY, parent REFERENCES parent ON DELETE CASCADE);
    CREATE TABLE grandchild (child REFERENCES child ON DELETE CASCADE);
    CREATE TRIGGER gone AFTER DELETE ON grandchild BEGIN INSERT INTO log VALUES (1); END;
    CREATE VIRTUAL TABLE search USING fts5(body, filename, recent);
    CREATE VIRTUAL TABLE latest USING fts5(a, content=recent);
    CREATE TABLE full (id INTEGER PRIMARY KEY);
    INSERT INTO full VALUES ({2**63 - 1});
"""
Run = Callable[[Connection, str], object]
WAYS: dict[str, Run] = {
    "execute": lambda connection, sql: connection.execute(sql),
    "script": lambda connection, sql: connection.executescript(f"DELETE FROM log WHERE 0; {sql}"),
    "load": lambda connection, sql: connection.admin.load(io.BytesIO(f"{sql};".encode())),
}


@pytest.fixture(params=["embedded", pytest.param("rqlited", marks=pytest.mark.rqlited)])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    with ExitStack() as stack:
        if request.param == "embedded":
            options = Options(auth=str(write_users(USERS, tmp_path)), extensions_path=EVAL)
            yield stack.enter_context(EmbeddedServer(None, options)).url
        else:
            flags = NodeOptions(users=USERS, extra=("-extensions-path", EVAL))
            yield request.getfixturevalue("rqlited_factory")(flags).url


@pytest.fixture
def owner(url: str) -> Iterator[Connection]:
    with closing(pyrqlite.connect(url, user="owner", password="o", autocommit=True)) as opened:
        opened.executescript(SCHEMA)
        yield opened


@pytest.fixture
def sensor(url: str, owner: Connection) -> Iterator[Connection]:
    opened = pyrqlite.connect(url, user="sensor", password="s", autocommit=True, foreign_keys=True)
    with closing(opened):
        yield opened


REFUSED = {
    "INSERT INTO reading (value) VALUES (1)": "a computed DEFAULT",
    "INSERT INTO reading DEFAULT VALUES": "a computed DEFAULT",
    "UPDATE OR REPLACE reading SET at = NULL": "a trigger",
    "INSERT INTO reading (id, at) VALUES (1, 1) ON CONFLICT DO UPDATE SET at = 2": "a trigger",
    "INSERT INTO offer VALUES ('2999', 1)": "a CHECK constraint",
    "ALTER TABLE offer ADD n CHECK (n)": "a CHECK constraint",
    "DELETE FROM parent": "a trigger",
    "DROP TABLE parent": "a trigger",
    "INSERT INTO parent VALUES (1, 'a')": "a trigger",
    "INSERT INTO log SELECT * FROM recent": "a view",
    "CREATE TABLE copy AS SELECT * FROM recent": "a view",
    "INSERT INTO latest (latest) VALUES ('rebuild')": "a view or virtual table",
    "INSERT INTO log SELECT * FROM pragma_page_count": "pragma_page_count|a virtual table",
    "INSERT INTO log VALUES (eval('SELECT 1'))": "an extension function",
    "INSERT INTO full DEFAULT VALUES": "largest key",
}


@pytest.mark.parametrize("way", WAYS)
def test_refused_writes(owner: Connection, sensor: Connection, way: str) -> None:
    for sql, reason in REFUSED.items():
        if (way, sql) == ("load", "DROP TABLE parent"):  # by default, a file keeps the child rows
            sql = f"PRAGMA foreign_keys = ON; {sql}"
        with pytest.raises(NotSupportedError, match=reason):
            WAYS[way](sensor, sql)

    assert query(owner, "SELECT 1 FROM reading UNION ALL SELECT 1 FROM log") == []


@pytest.mark.parametrize("way", WAYS)
def test_plain_writes(owner: Connection, sensor: Connection, way: str) -> None:
    for sql in (
        "INSERT INTO reading (value, at) VALUES (7, '2020')",
        "INSERT INTO pair VALUES (1, 2)",
        "INSERT INTO child VALUES (1, NULL)",
        "INSERT INTO search (body) SELECT value FROM json_each('[1]')",
        "INSERT INTO log SELECT value FROM reading",
        "UPDATE log SET a = a + 1",
        "DELETE FROM reading",
        "DELETE FROM offer",
        "ALTER TABLE reading ADD n CHECK (n)",
    ):
        WAYS[way](sensor, sql)

    assert query(owner, "SELECT * FROM log, pair") == [(8, 1, 2)]


def test_trigger_of_the_same_script(sensor: Connection) -> None:
    with pytest.raises(NotSupportedError, match=r"a trigger.*grant this user the query permission"):
        sensor.executescript("""
            CREATE TRIGGER new AFTER INSERT ON pair BEGIN SELECT 1; END;
            INSERT INTO pair VALUES (1, 2)
        """)


def test_delete_without_foreign_keys_reaches_no_child(
    owner: Connection, sensor: Connection
) -> None:
    owner.execute("INSERT INTO parent VALUES (1, 'a')")
    sensor.execute("PRAGMA foreign_keys = OFF")

    assert sensor.execute("DELETE FROM parent").rowcount == 1


def test_tracking_triggers_do_not_count(owner: Connection, sensor: Connection) -> None:
    owner.admin.track()

    assert sensor.executemany("INSERT INTO pair VALUES (?, ?)", [(1, 2), (3, 4)]).rowcount == 2


def test_transaction_needs_more_permissions(owner: Connection, sensor: Connection) -> None:
    with pytest.raises(pyrqlite.AccessDeniedError), sensor.transaction():
        sensor.execute("INSERT INTO pair VALUES (1, 1)")

    with sensor.transaction(), sensor.migration():  # it needs no dry run
        sensor.execute("CREATE TABLE more (x)")
    assert query(owner, "SELECT * FROM more") == []
