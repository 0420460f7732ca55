"""`load` runs an SQL file alike on all nodes, or refuses it before anything is sent."""

import io

import pytest

from pyrqlite import Connection, NotSupportedError
from tests.integration.driver.determinism.triggers.shapes import AUDIT, BUMP, TOUCH, stamp, trigger
from tests.support.clients import query
from tests.support.twin import Twin

LARGEST = 2**63 - 1
NOTE = "CREATE TABLE note (id INTEGER PRIMARY KEY, body, at NOT NULL DEFAULT CURRENT_TIMESTAMP);"
PLAIN_NOTE = "CREATE TABLE note (body);"
ADD_NOTE = "INSERT INTO note (body) VALUES (1)"
ON_CHILD = trigger("INSERT INTO trail (what) VALUES (1)", "AFTER DELETE ON part")


def load(db: Connection, sql: str) -> None:
    db.admin.load(io.BytesIO(sql.encode()))


@pytest.mark.parametrize(
    ("stored", "file"),
    [
        ("", "INSERT INTO item (name) VALUES (hex(randomblob(8)))"),
        ("", "INSERT INTO item (due) VALUES ('a'); INSERT INTO item (due) VALUES (date('now'))"),
        ("", "UPDATE item SET at = date(due)"),
        ("", "CREATE TABLE copy AS SELECT random()"),
        ("", "INSERT INTO trail (what) VALUES (1)"),
        ("", f"{NOTE} INSERT INTO note (body) VALUES ('a')"),
        ("", f"{NOTE} REPLACE INTO note VALUES (1, 'a', 1), (2, 'b', NULL)"),
        ("", f"{AUDIT} {BUMP}"),
        ("", f"PRAGMA foreign_keys = ON; {ON_CHILD} DROP TABLE item"),
        ("", f"{NOTE} BEGIN; DROP TABLE note; {PLAIN_NOTE} ROLLBACK; {ADD_NOTE}"),
        ("", f"{BUMP} WHERE id = 1; {AUDIT} {BUMP} WHERE id = 2"),
        ("", "UPDATE item SET at = 'a' WHERE n = 1; UPDATE item SET at = date() WHERE n = 1"),
        pytest.param(
            "", f"INSERT INTO item (n) VALUES {'(1), ' * 2000}(abs(random()))", id="last row"
        ),
        (TOUCH, BUMP),
        (stamp("date(new.due)"), BUMP),
        (ON_CHILD, "DELETE FROM item"),
    ],
)
def test_volatile_write_is_refused(db: Connection, stored: str, file: str) -> None:
    db.executescript(stored)

    with pytest.raises(
        NotSupportedError, match=r"not loaded.*executescript.*The statement begins: "
    ):
        load(db, f"DELETE FROM tally; {file};")

    assert query(db, "SELECT count(*) FROM tally") == [(2,)]
    db.executescript(file)


@pytest.mark.parametrize(
    ("stored", "file"),
    [
        ("", "CREATE TABLE t (a CHECK (a < CURRENT_DATE)); INSERT INTO t VALUES (1)"),
        ("", "UPDATE item SET n = total_changes()"),
        ("", "INSERT INTO item (n) SELECT page_count FROM pragma_page_count"),
        ("", f"{NOTE} INSERT INTO note VALUES ({LARGEST}, 1, 1); INSERT INTO note (at) VALUES (1)"),
        ("", f"INSERT INTO item (id) VALUES ('{LARGEST}'); INSERT INTO item (n) VALUES (1)"),
        (f"INSERT INTO item (id) VALUES ({LARGEST})", "INSERT INTO item (id) VALUES (7), (NULL)"),
    ],
)
def test_other_refusals_apply(db: Connection, stored: str, file: str) -> None:
    db.executescript(stored)

    with pytest.raises(
        NotSupportedError, match=r"CHECK|total_changes|pragma_page_count|largest key"
    ):
        load(db, f"DELETE FROM tally; {file};")

    assert query(db, "SELECT count(*) FROM tally") == [(2,)]


@pytest.mark.parametrize(
    ("stored", "file"),
    [
        ("", f"{NOTE} INSERT INTO note VALUES (NULL, 'random() at date(''now'')', 'now')"),
        ("", f"{NOTE} INSERT INTO note (at) VALUES (date('2020-01-01')); {AUDIT}"),
        ("", f"{NOTE} INSERT INTO note VALUES (1, NULL, 1), ({LARGEST}, NULL, 1)"),
        ("", "CREATE TABLE t (a CHECK (a IS date(a))); INSERT INTO t VALUES ('2020-01-01')"),
        (
            "",
            "INSERT OR IGNORE INTO item (id) VALUES (1); UPDATE part SET at = last_insert_rowid()",
        ),
        (TOUCH, "INSERT INTO item (name) VALUES ('c')"),
        (ON_CHILD, "PRAGMA foreign_keys = OFF; DELETE FROM item; DROP TABLE item"),
    ],
)
def test_plain_file_loads(db: Connection, twin: Twin, stored: str, file: str) -> None:
    db.executescript(stored)

    load(db, f"DELETE FROM tally; {file};")

    assert query(db, "SELECT count(*) FROM tally") == [(0,)]
    assert not twin.differing_tables()
