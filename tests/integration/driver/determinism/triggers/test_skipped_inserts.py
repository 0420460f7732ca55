"""After an INSERT that adds no row, a trigger reads the last rowid of the application's connection."""

from contextlib import closing

import apsw
import pytest

from pyrqlite import Connection, NotSupportedError
from tests.integration.driver.determinism.triggers.shapes import TABLES, send, trigger
from tests.support.clients import query
from tests.support.twin import Twin

TAGS = "CREATE TABLE tag (id INTEGER PRIMARY KEY, name UNIQUE);"
STORE = "UPDATE part SET at = last_insert_rowid()"
ADD = "INSERT INTO tag (name) VALUES ('news')"
ADD_IF_NEW = ADD.replace("INSERT", "INSERT OR IGNORE")
FIRST = "INSERT INTO tag VALUES (5, 'news')"
UPSERT = "INSERT INTO item (id) VALUES (1) ON CONFLICT DO UPDATE SET n = 2"


@pytest.mark.parametrize("mode", ["autocommit", "returning", "script", "transaction", "locked"])
@pytest.mark.parametrize(
    ("insert", "write"),
    [
        (ADD_IF_NEW, "UPDATE item SET n = 2"),
        (f"{ADD} ON CONFLICT DO NOTHING", UPSERT),
        (ADD, "UPDATE OR IGNORE item SET n = 2"),
    ],
)
def test_result_is_sqlites(db: Connection, twin: Twin, mode: str, insert: str, write: str) -> None:
    ddl = TAGS + trigger(f"{insert}; {STORE}")
    db.executescript(ddl)
    db.execute(FIRST)

    send(db, twin, mode, "SELECT 1", [write])

    with closing(apsw.Connection(":memory:")) as plain:
        plain.execute(f"{TABLES} {ddl} {FIRST}; {write}")
        assert query(db, "SELECT at FROM part") == plain.execute("SELECT at FROM part").fetchall()
    assert not twin.differing_tables()


def test_rowid_that_only_the_server_knows_yet(db: Connection, twin: Twin) -> None:
    ddl = TAGS + trigger(f"{ADD_IF_NEW}; {STORE}")
    writes = [FIRST, "INSERT INTO part (uuid) VALUES ('new')", "UPDATE item SET n = 2"]

    send(db, twin, "transaction", ddl, writes)

    assert query(db, "SELECT DISTINCT at FROM part") == [(4,)]


def test_unknown_rowid_is_refused_unless_the_trigger_tests_changes(db: Connection) -> None:
    db.executescript(TAGS + trigger(f"{ADD_IF_NEW}; {STORE}"))
    db.execute(FIRST)
    db.execute("CREATE VIRTUAL TABLE search USING fts5(a)")  # it inserts rows of its own

    with pytest.raises(NotSupportedError, match=r"trigger g calls last_insert_rowid"):
        db.execute("UPDATE item SET n = 2")

    db.executescript("DROP TRIGGER g;" + trigger(f"{ADD_IF_NEW}; {STORE} WHERE changes()"))
    assert db.execute("UPDATE item SET n = 2").rowcount == 2
    assert query(db, "SELECT DISTINCT at FROM part") == [(None,)]
