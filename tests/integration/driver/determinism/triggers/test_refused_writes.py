"""A refused write stores nothing, is predicted by `check`, and works after the advised change."""

from contextlib import closing

import pytest

import pyrqlite
from pyrqlite import Connection, NotSupportedError
from pyrqlite.admin import check
from tests.integration.driver.determinism.triggers.shapes import (
    AUDIT,
    BUMP,
    RANDOM_SHAPES,
    TABLE_NAMES,
    TOKEN,
    TOUCH,
    send,
    stamp,
    trigger,
)
from tests.support.clients import query
from tests.support.twin import Twin

AGED = "CREATE VIEW aged AS SELECT id, unixepoch() - n AS age FROM item;"
# A part of the error, the refused statement of a trigger, and the statement after the advised change.
REFUSED = {
    "filter": (
        "needs a random value",
        "DELETE FROM part WHERE random() > 0",
        "DELETE FROM part WHERE item % 2",
    ),
    "size": (
        "a fixed size",
        "UPDATE part SET at = randomblob(new.n)",
        "UPDATE part SET at = substr(randomblob(9), 1, new.n)",
    ),
    "distinct": (
        "needs a random value",
        "INSERT INTO outbox (what) SELECT DISTINCT item FROM part",
        "INSERT INTO outbox (what) SELECT item FROM part GROUP BY item",
    ),
    "no rowids": (
        "several rows",
        "INSERT INTO outbox (what) SELECT * FROM (SELECT item FROM part)",
        "INSERT INTO outbox (what) SELECT item FROM part",
    ),
    "counter": (
        "NEW or OLD",
        "UPDATE part SET at = last_insert_rowid()",
        "UPDATE part SET at = new.id",
    ),
    "view": (
        "view aged",
        "INSERT INTO trail (what) SELECT age FROM aged",
        "INSERT INTO trail (what) SELECT unixepoch() - n FROM item",
    ),
    "null": (
        "trail.at",
        "INSERT INTO trail (at) VALUES (new.at)",
        "INSERT INTO trail (at) VALUES (coalesce(new.at, CURRENT_TIMESTAMP))",
    ),
    "computed null": (
        "trail.at",
        "INSERT INTO trail (at) VALUES (nullif(new.id, 1))",
        "INSERT INTO trail (at) VALUES (new.id + 1)",
    ),
    "null beside a clock": (
        "trail.at",
        "INSERT INTO trail (at) VALUES (CASE WHEN new.n > 5 THEN CURRENT_TIMESTAMP END)",
        "INSERT INTO trail (at) VALUES (CASE WHEN new.n > 5 THEN date('now') ELSE 0 END)",
    ),
    "selected null": (
        "trail.at",
        "INSERT INTO trail (at) SELECT at FROM part",
        "INSERT INTO trail (at) SELECT coalesce(at, CURRENT_TIMESTAMP) FROM part",
    ),
}
WRITE = "UPDATE OR REPLACE item SET n = 2 WHERE id = 1"


def problems(twin: Twin) -> str:
    findings = check(twin.server_url, probes=False, discovery=False).findings
    return " ".join(
        f"{item.problem} {item.remedy}" for item in findings if item.kind in ("trigger", "function")
    )


@pytest.mark.main
@pytest.mark.parametrize("mode", ["autocommit", "imported script", "transaction", "locked"])
@pytest.mark.parametrize("name", REFUSED)
def test_trigger(db: Connection, twin: Twin, name: str, mode: str) -> None:
    text, refused, accepted = REFUSED[name]
    before = [query(db, f"SELECT * FROM {table}") for table in TABLE_NAMES]

    with pytest.raises(NotSupportedError, match=text) as caught:
        send(db, twin, mode, AGED + trigger(refused), [WRITE])
    db.rollback()

    assert "trigger g" in str(caught.value)
    assert before == [query(db, f"SELECT * FROM {table}") for table in TABLE_NAMES]
    assert text in problems(twin)

    send(db, twin, mode, f"DROP TRIGGER g; {trigger(accepted)}", [WRITE])

    assert query(db, "SELECT n FROM item WHERE id = 1") == [(2,)]
    assert twin.differing_tables() == set()
    assert problems(twin) == ""


def test_queued_write_with_random_values(db: Connection) -> None:
    db.executescript(stamp(TOKEN))

    with pytest.raises(NotSupportedError, match=r"trigger touch.*without `queue`"):
        db.execute(BUMP, queue=True)

    assert db.execute(BUMP).rowcount == 2


def test_update_of_a_view_with_a_clock(db: Connection, twin: Twin) -> None:
    db.executescript(AGED + trigger("UPDATE item SET at = old.age", "INSTEAD OF UPDATE ON aged"))

    with pytest.raises(NotSupportedError, match="view aged"):
        db.execute("UPDATE aged SET id = 1")

    assert "an UPDATE or DELETE of aged" in problems(twin)


def test_rowid_of_a_skipped_insert_is_the_same_everywhere(db: Connection, twin: Twin) -> None:
    db.executescript(
        trigger("INSERT INTO part (uuid) VALUES ('f3'); UPDATE tally SET at = last_insert_rowid()")
    )

    connection = pyrqlite.connect(twin.url, autocommit=True, discovery=False, exactly_once=False)
    with closing(connection):
        connection.execute("UPDATE OR IGNORE item SET n = 2")

    assert twin.differing_tables() == set()


@pytest.mark.parametrize(
    "ddl",
    [
        TOUCH + AUDIT,
        RANDOM_SHAPES["composite key"],
        trigger("INSERT INTO trail (what) SELECT a.uuid FROM part a JOIN part b USING (item)"),
        trigger("UPDATE part SET at = 1; SELECT RAISE(ABORT, 'none') WHERE changes() = 0"),
    ],
)
def test_check_accepts_harmless_triggers(db: Connection, twin: Twin, ddl: str) -> None:
    twin.run_without_driver(ddl)

    assert problems(twin) == ""


def test_trigger_that_calls_a_python_function(db: Connection, twin: Twin) -> None:
    db.executescript(stamp("current_user_id()"))
    db.create_function("current_user_id", 0, lambda: 7)

    with pytest.raises(NotSupportedError, match="trigger touch runs on the server"):
        db.execute(BUMP)

    assert "no function current_user_id, so writes that fire trigger touch fail" in problems(twin)
