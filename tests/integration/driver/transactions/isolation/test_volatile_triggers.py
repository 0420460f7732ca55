"""A commit rechecks reads of every table that a trigger's time or random value cannot reach."""

import json
from collections.abc import Iterator
from contextlib import closing

import pytest

import pyrqlite
from pyrqlite import Connection, SerializationError
from tests.support.clients import query
from tests.support.fake_clock import FakeClock
from tests.support.io_modes import sync_only
from tests.support.plain_http import PlainClient

io_mode = sync_only  # these tests do not depend on the I/O mode
pytestmark = [
    # The sandbox rechecks the rows that it fetched, so only results of dry runs can be exempt.
    pytest.mark.usefixtures("without_sandbox"),
    pytest.mark.filterwarnings("ignore::pyrqlite.DeterminismWarning"),
]

SCHEMA = """
    CREATE TABLE account (id INTEGER PRIMARY KEY, balance INT, at);
    CREATE TABLE audit (account_id INT, at DEFAULT CURRENT_TIMESTAMP, token DEFAULT (random()));
    CREATE TABLE item (id INTEGER PRIMARY KEY, x, half AS (x / 2), n DEFAULT 0);
    CREATE TABLE part (item_id REFERENCES item ON DELETE CASCADE ON UPDATE CASCADE);
    CREATE TABLE copy (y);
    CREATE VIEW dice AS SELECT unixepoch('subsec') AS r;
    CREATE VIEW items AS SELECT id, x FROM item;
    CREATE VIEW accounts AS SELECT id, balance FROM account;
    CREATE TRIGGER edit INSTEAD OF UPDATE ON accounts BEGIN
        UPDATE account SET balance = new.balance WHERE id = old.id;
    END;
    INSERT INTO account (id, balance) VALUES (1, 100), (2, 100);
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 64)
    INSERT INTO item (id) SELECT i FROM n;
    INSERT INTO part SELECT id FROM item;
"""
CHARGE = "UPDATE account SET balance = balance - 5 WHERE id = 2"
AUDIT = "INSERT INTO audit (account_id) VALUES (new.id)"
# True for other IDs in each millisecond. A trigger cannot use random() in a condition.
IS_PICKED = "% 31 = unixepoch('subsec') * 1000 % 31"
THIN = f"DELETE FROM item WHERE id {IS_PICKED}"
STAMP = "UPDATE item SET x = random()"
TOUCH = "UPDATE item SET n = 1"
COPY_ID = "INSERT INTO copy VALUES (old.id)"
COPY_IDS = "INSERT INTO copy SELECT group_concat(id) FROM item"
SKIP = f"SELECT RAISE(IGNORE) WHERE old.id {IS_PICKED}"


def trigger(event: str, body: str) -> str:
    return f'CREATE TRIGGER "{event}" {event} BEGIN {body}; END;'


def on_charge(body: str) -> str:
    return trigger("AFTER UPDATE OF balance ON account", body)


@pytest.fixture
def db(fk_server: str, fake_clock: FakeClock) -> Iterator[Connection]:
    with closing(pyrqlite.connect(fk_server)) as connection:
        connection.executescript(SCHEMA)
        fake_clock.be_slow()
        yield connection


def assert_deposit_is_noticed(db: Connection, url: str) -> None:
    deposit = "UPDATE account SET balance = balance + 50 WHERE id = 1"
    with PlainClient(url) as shell:
        assert "error" not in shell.send("POST", "/db/execute", json.dumps([deposit]).encode()).text

    with pytest.raises(SerializationError), db:
        db.execute("UPDATE account SET balance = 90 WHERE id = 1")
    assert query(db, "SELECT balance FROM account WHERE id = 1") == [(150,)]


# The definitions, and the table that they make volatile.
REACHED = {
    "default": (on_charge(AUDIT), "audit"),
    "default for null": (
        "CREATE TABLE tag (v NOT NULL DEFAULT (random()));"
        + on_charge("REPLACE INTO tag VALUES (NULL)"),
        "tag",
    ),
    "copied default": (
        on_charge(AUDIT) + trigger("AFTER INSERT ON audit", "INSERT INTO copy VALUES (new.token)"),
        "copy",
    ),
    "delete cascade": (on_charge(THIN), "part"),
    "update cascade": (on_charge(f"UPDATE item SET id = -id WHERE id {IS_PICKED}"), "part"),
    "random parent": (
        on_charge(
            "INSERT OR IGNORE INTO item (id) VALUES (1); "
            f"UPDATE part SET item_id = 1 + (rowid {IS_PICKED}); DELETE FROM item WHERE id = 1"
        )
        + trigger("AFTER DELETE ON part", "INSERT INTO copy VALUES (old.rowid)"),
        "copy",
    ),
    "random pick": (
        on_charge(f"{TOUCH} WHERE id {IS_PICKED}") + trigger("AFTER UPDATE ON item", COPY_ID),
        "copy",
    ),
    "second step": (on_charge(f"{THIN}; {COPY_IDS}"), "copy"),
    "filter": (on_charge(f"{STAMP}; {COPY_IDS} WHERE x > 0"), "copy"),
    "generated column": (on_charge(f"{STAMP}; {COPY_IDS} WHERE half > 0"), "copy"),
    "star": (
        "CREATE TABLE archive (a, b, c);"
        + on_charge(f"{AUDIT}; INSERT INTO archive SELECT * FROM audit"),
        "archive",
    ),
    "when": (
        on_charge(TOUCH) + trigger(f"AFTER UPDATE ON item WHEN old.id {IS_PICKED}", COPY_ID),
        "copy",
    ),
    "skipped row": (on_charge("DELETE FROM item") + trigger("BEFORE DELETE ON item", SKIP), "part"),
    "skipped step": (
        on_charge(TOUCH) + trigger("AFTER UPDATE ON item", f"{SKIP}; {COPY_ID}"),
        "copy",
    ),
    "ignored check": (
        "CREATE TABLE tag (id UNIQUE, v CHECK (v > 0)); INSERT INTO tag SELECT id, 1 FROM item;"
        + on_charge("UPDATE OR IGNORE tag SET v = random()")
        + trigger("AFTER UPDATE ON tag", COPY_ID),
        "copy",
    ),
    "view of a value": (on_charge(f"{STAMP}; INSERT INTO copy SELECT x FROM items"), "copy"),
    "instead of": (
        on_charge("INSERT INTO items VALUES (1, random())")
        + trigger("INSTEAD OF INSERT ON items", "INSERT INTO copy VALUES (new.x)"),
        "copy",
    ),
    "view as target": (
        on_charge(f"{THIN}; DELETE FROM items") + trigger("INSTEAD OF DELETE ON items", COPY_ID),
        "copy",
    ),
    "fts5": (
        "CREATE VIRTUAL TABLE word USING fts5(x);"
        + on_charge("INSERT INTO word VALUES (random())"),
        "word",
    ),
    "fts5 content": (
        "CREATE VIRTUAL TABLE word USING fts5(x, content='item');"
        + on_charge(f"{STAMP}; INSERT INTO copy SELECT x FROM word"),
        "copy",
    ),
}


@pytest.mark.parametrize(("definitions", "table"), REACHED.values(), ids=list(REACHED))
def test_only_reached_tables_are_exempt(
    definitions: str, table: str, db: Connection, fk_server: str
) -> None:
    db.executescript(definitions)
    with db:  # a lone client has no conflict
        db.execute(f"{CHARGE} RETURNING *").fetchall()
        assert query(db, f"SELECT * FROM {table}")

    db.execute(f"{CHARGE} AND id NOT IN (SELECT value FROM json_each('[7]'))")
    assert query(db, "SELECT balance FROM account WHERE id = 1") == [(100,)]
    assert_deposit_is_noticed(db, fk_server)


@pytest.mark.parametrize(
    ("later", "table"),
    [
        (COPY_IDS, "copy"),
        ("INSERT INTO copy SELECT group_concat(id) FROM items RETURNING y", "copy"),
        ("INSERT INTO copy VALUES (1) RETURNING (SELECT r FROM dice)", "copy"),
        ("UPDATE accounts SET balance = (SELECT r FROM dice) RETURNING balance", "account"),
        ("INSERT INTO account (id) VALUES (3)", "copy"),
        ("CREATE TABLE kept AS SELECT id FROM item", "kept"),
        ("ALTER TABLE part RENAME TO kept", "kept"),
    ],
)
def test_lone_client_commits_a_later_copy(later: str, table: str, db: Connection) -> None:
    db.executescript(
        trigger("AFTER DELETE ON account", THIN) + trigger("AFTER INSERT ON account", COPY_IDS)
    )
    with db:
        db.execute("DELETE FROM account WHERE id = 2")
        db.execute(later)
        assert query(db, f"SELECT * FROM {table}")

    assert query(db, "SELECT id FROM account WHERE id = 2") == []


def test_lone_client_commits_after_returning_a_stamp(db: Connection) -> None:
    db.executescript(on_charge("UPDATE account SET at = random()"))
    with db:
        for _ in range(2):
            db.execute(f"{CHARGE} RETURNING *").fetchall()
        query(db, "SELECT * FROM account")

    assert query(db, "SELECT balance FROM account WHERE id = 2") == [(90,)]


# The definitions, and a write that changes `account` without making it volatile.
UNREACHED = {
    "subquery": (on_charge(AUDIT), f"{CHARGE} AND id IN (SELECT id FROM item)"),
    "view in a subquery": (on_charge(AUDIT), f"{CHARGE} AND id IN (SELECT id FROM accounts)"),
    "view as target": (on_charge(AUDIT), "UPDATE accounts SET balance = 5 WHERE id = 2"),
    "view in the trigger": (
        on_charge("INSERT INTO audit (account_id) SELECT id FROM accounts WHERE id = 1"),
        CHARGE,
    ),
    "other audit column": (
        on_charge(AUDIT),
        f"{CHARGE} AND id NOT IN (SELECT account_id FROM audit)",
    ),
    "frozen time": (on_charge(AUDIT), "UPDATE account SET balance = unixepoch() WHERE id = 2"),
    "other step": (trigger("AFTER UPDATE ON item", f"{AUDIT}; {CHARGE}"), TOUCH),
    "beside a stamp": (trigger("AFTER UPDATE OF n ON item", f"{STAMP}; {CHARGE} AND new.n"), TOUCH),
    "skipped audit": (on_charge(f"{SKIP}; {AUDIT}"), CHARGE),
}


@pytest.mark.parametrize(("definitions", "write"), UNREACHED.values(), ids=list(UNREACHED))
def test_unreached_table_is_rechecked(
    definitions: str, write: str, db: Connection, fk_server: str
) -> None:
    db.executescript(definitions)
    for _ in range(2):
        db.commit()  # the trigger's values alone cause no conflict
        db.execute(write)
        assert query(db, "SELECT balance FROM account WHERE id = 1") == [(100,)]

    assert_deposit_is_noticed(db, fk_server)


def test_returned_rows_of_an_unreached_table_are_rechecked(db: Connection, fk_server: str) -> None:
    db.executescript(on_charge(AUDIT))
    write = "UPDATE account SET balance = balance - 5 WHERE id IN (SELECT id FROM items)"
    assert query(db, f"{write} RETURNING balance") == [(95,), (95,)]
    assert_deposit_is_noticed(db, fk_server)
