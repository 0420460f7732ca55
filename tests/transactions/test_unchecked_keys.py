"""Writes in which SQLite before 3.55 does not check a foreign key with SET NULL."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing

import pytest

import pyrqlite
from pyrqlite import Connection, IntegrityError, NotSupportedError
from tests.transactions.clients import counting

SCHEMA = """
CREATE TABLE Staff (id TEXT PRIMARY KEY, boss TEXT REFERENCES staff ON DELETE SET NULL);
CREATE TABLE tag (id INT PRIMARY KEY ON CONFLICT REPLACE, up TEXT REFERENCES tag ON DELETE SET NULL);
CREATE TABLE part (id TEXT PRIMARY KEY, code UNIQUE, whole TEXT REFERENCES part ON UPDATE SET NULL);
CREATE TABLE desk (id INTEGER PRIMARY KEY, owner TEXT REFERENCES staff ON DELETE SET NULL);
CREATE TABLE move (leaves TEXT, comes TEXT);
CREATE TRIGGER moved AFTER INSERT ON move BEGIN
    DELETE FROM staff WHERE id = new.leaves;
    INSERT INTO desk (owner) VALUES (new.comes);
END;
INSERT INTO staff VALUES ('1', NULL), ('2', '1');
INSERT INTO tag VALUES (1, NULL);
INSERT INTO part VALUES ('1', 'a', NULL)
"""
# Each is right for the parent '1'.
WRITES = [
    "REPLACE INTO staff VALUES ('3', ?)",
    "REPLACE INTO staff VALUES ('3', ?) RETURNING id",
    "UPDATE OR REPLACE staff SET boss = ? WHERE id = '2'",
    "INSERT INTO tag VALUES (2, ?)",
    "INSERT INTO part VALUES (hex(randomblob(8)), NULL, ?) ON CONFLICT (code) DO UPDATE SET id = 'x'",
    "INSERT INTO move VALUES ('nobody', ?)",
]
REPLACE = WRITES[0].replace("?", "'9'")


def in_transaction(connection: Connection, sql: str, parent: str) -> None:
    with connection.transaction():
        connection.execute(sql, (parent,))


def in_pipeline(connection: Connection, sql: str, parent: str) -> None:
    with connection.transaction(), connection.pipeline():
        connection.execute(sql, (parent,))


WAYS: list[Callable[[Connection, str, str], object]] = [
    lambda connection, sql, parent: connection.execute(sql, (parent,)),
    lambda connection, sql, parent: connection.executemany(sql, [(parent,), (parent,)]),
    lambda connection, sql, parent: connection.executescript(sql.replace("?", f"'{parent}'")),
    in_transaction,
    in_pipeline,
]


def test_no_way_in_stores_an_orphan(enforcing: str) -> None:
    with closing(pyrqlite.connect(enforcing, autocommit=True)) as connection:
        connection.executescript(SCHEMA)
        for sql in WRITES:
            for way in WAYS:
                with pytest.raises(IntegrityError, match="FOREIGN KEY constraint failed"):
                    way(connection, sql, "9")
                way(connection, sql, "1")
        with pytest.raises(IntegrityError):
            connection.executescript(f"{REPLACE}; ALTER TABLE staff RENAME TO crew")
        with pytest.raises(NotSupportedError, match="upsert"):
            connection.execute(REPLACE, queue=True)
        assert connection.execute("PRAGMA foreign_key_check").fetchall() == []

        cursor = connection.execute("INSERT INTO tag VALUES (7, 1)")
        stored = connection.execute("SELECT rowid FROM tag WHERE id = 7").fetchone()
        assert (cursor.rowcount, (cursor.lastrowid,)) == (1, stored)
        connection.executescript("INSERT INTO tag VALUES (3, 1); DROP TABLE tag")


def test_other_writes_do_not_look_at_old_orphans(enforcing: str) -> None:
    with closing(pyrqlite.connect(enforcing, autocommit=True)) as connection:
        connection.executescript(SCHEMA)
        connection.execute("PRAGMA foreign_keys = OFF")
        connection.execute("INSERT INTO desk VALUES (1, '9')")
        for way in WAYS:
            way(connection, WRITES[0], "9")
        connection.execute("PRAGMA foreign_keys = ON")

        for sql in [
            "INSERT INTO staff VALUES ('4', '1')",
            "INSERT INTO staff VALUES ('4', '1') ON CONFLICT DO UPDATE SET boss = '2'",
            "UPDATE staff SET boss = '1' WHERE id = '4'",
            "REPLACE INTO desk VALUES (2, '4')",
            "DELETE FROM staff WHERE id = '4'",
        ]:
            assert connection.execute(sql).rowcount == 1


@pytest.mark.usefixtures("without_workspace")
def test_the_statement_fails_and_its_transaction_goes_on(enforcing: str) -> None:
    with closing(pyrqlite.connect(enforcing)) as connection:
        connection.executescript(SCHEMA)
        for sql in WRITES:
            with pytest.raises(IntegrityError, match="FOREIGN KEY constraint failed"):
                connection.execute(sql, ("9",))
            connection.execute(sql, ("1",))
            connection.commit()
        assert connection.execute("PRAGMA foreign_key_check").fetchall() == []


@pytest.mark.usefixtures("without_workspace")
def test_a_deferred_key_may_wait_for_its_parent(enforcing: str) -> None:
    with closing(pyrqlite.connect(enforcing)) as connection:
        connection.execute(
            "CREATE TABLE post (id TEXT PRIMARY KEY, reply REFERENCES post ON DELETE SET NULL, "
            "quote REFERENCES post ON DELETE SET NULL DEFERRABLE INITIALLY DEFERRED)"
        )
        connection.commit()
        connection.execute("REPLACE INTO post VALUES ('a', NULL, 'b')")
        with pytest.raises(IntegrityError):
            connection.execute("REPLACE INTO post VALUES ('b', 'c', NULL)")
        connection.execute("PRAGMA defer_foreign_keys = ON")
        connection.execute("REPLACE INTO post VALUES ('b', 'c', NULL)")
        connection.execute("REPLACE INTO post VALUES ('c', NULL, NULL)")
        connection.commit()
        assert connection.execute("SELECT count(*) FROM post").fetchall() == [(3,)]


@pytest.mark.parametrize(
    "script",
    [
        "ALTER TABLE part ADD COLUMN whole REFERENCES part ON DELETE SET NULL; "
        "UPDATE OR REPLACE part SET name = 'b', whole = 9",
        "ALTER TABLE part ADD COLUMN whole REFERENCES part ON DELETE SET NULL; DELETE FROM inbox; "
        "CREATE INDEX i ON inbox (n); UPDATE OR REPLACE part SET name = 'b', whole = 9",
        "CREATE TABLE box (part REFERENCES part ON DELETE SET NULL); CREATE TRIGGER sorted AFTER DELETE ON inbox "
        "BEGIN DELETE FROM part WHERE id = old.n; INSERT INTO box VALUES (old.n); END; DELETE FROM inbox",
    ],
)
def test_the_same_after_the_definitions_of_a_script(enforcing: str, script: str) -> None:
    with closing(pyrqlite.connect(enforcing, autocommit=True)) as connection:
        connection.executescript(
            "CREATE TABLE part (id INTEGER PRIMARY KEY, name UNIQUE); INSERT INTO part VALUES (1, 'a'); "
            "CREATE TABLE inbox (n); INSERT INTO inbox VALUES (9)"
        )
        # A later SQLite on the server finds the orphan itself.
        with pytest.raises(IntegrityError, match="FOREIGN KEY"):
            connection.executescript(script)
        assert connection.execute("PRAGMA foreign_key_check").fetchall() == []


def test_a_script_adds_the_parent_or_drops_the_trigger(enforcing: str) -> None:
    with closing(pyrqlite.connect(enforcing, autocommit=True)) as connection:
        connection.executescript(
            """
            CREATE TABLE box (part REFERENCES part ON DELETE SET NULL);
            CREATE TABLE inbox (n);
            INSERT INTO inbox VALUES (7);
            CREATE TRIGGER sorted AFTER DELETE ON inbox BEGIN
                DELETE FROM part WHERE id = old.n;
                INSERT INTO box VALUES (old.n);
            END
            """
        )
        parent = "CREATE TABLE part (id INTEGER PRIMARY KEY)"
        with pytest.raises(IntegrityError, match="FOREIGN KEY"):
            connection.executescript(f"{parent}; DELETE FROM inbox")
        connection.executescript(f"PRAGMA foreign_keys = OFF; {parent}; INSERT INTO box VALUES (9)")
        connection.execute("PRAGMA foreign_keys = ON")
        connection.executescript(
            "DROP TRIGGER sorted; DELETE FROM inbox"
        )  # the orphan is not its own


def test_other_definitions_cost_a_script_no_dry_run(enforcing: str) -> None:
    with closing(pyrqlite.connect(enforcing, autocommit=True)) as connection:
        connection.executescript(
            "CREATE TABLE part (id INTEGER PRIMARY KEY, whole REFERENCES part ON DELETE SET NULL)"
        )
        sent = counting(connection)
        steps = (f"ALTER TABLE part ADD COLUMN c{n}; UPDATE part SET c{n} = 1" for n in range(5))
        connection.executescript(";".join(steps))
        assert sent.paths == ["/db/query", "/db/execute"]
