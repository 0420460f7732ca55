"""Enforcement returns after a transaction that turns foreign keys off and on."""

from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any

import pytest
from sqlalchemy import create_engine

import pyrqlite
from pyrqlite import Connection, IntegrityError, SerializationError
from pyrqlite.hooks.sqlite3_hooks import default_to_foreign_keys
from tests.support.clients import query

OFF = "PRAGMA foreign_keys = OFF"
ON = "PRAGMA foreign_keys = ON"
ORPHAN = "INSERT INTO till VALUES (9)"
REPLACE = "REPLACE INTO shop (id) VALUES (1)"
REBUILD = """
    CREATE TABLE next (id INTEGER PRIMARY KEY, name);
    INSERT INTO next SELECT * FROM shop;
    DROP TABLE shop;
    ALTER TABLE next RENAME TO shop
"""
Run = Callable[[Connection, str], object]


def one_by_one(connection: Connection, script: str) -> None:
    for sql in script.split(";"):
        connection.execute(sql)


each_way = pytest.mark.parametrize("run", [one_by_one, Connection.executescript])


@pytest.fixture
def connection(any_server: str, has_fk: bool) -> Iterator[Connection]:
    """A connection with foreign keys on by default. The only child row must survive the test."""
    with closing(pyrqlite.connect(any_server, autocommit=True)) as opened:
        if not has_fk:
            default_to_foreign_keys(opened)
        opened.executescript("""
            CREATE TABLE shop (id INTEGER PRIMARY KEY, name);
            CREATE TABLE till (shop REFERENCES shop ON DELETE CASCADE);
            INSERT INTO shop VALUES (1, 'a');
            INSERT INTO till VALUES (1)
        """)
        yield opened
        assert query(opened, "SELECT * FROM till") == [(1,)]


def assert_enforced(connection: Connection) -> None:
    with pytest.raises(IntegrityError, match="FOREIGN KEY"):
        connection.execute(ORPHAN)


@each_way
def test_series_of_migrations(connection: Connection, run: Run) -> None:
    for migration in (
        f"BEGIN; {OFF}; {REBUILD}; {ON}; {REPLACE}; COMMIT",
        f"BEGIN; {OFF}; {REPLACE}; {ON}; COMMIT",
        f"BEGIN; {REBUILD}; COMMIT",
        REBUILD,
        f"BEGIN; {OFF}; ROLLBACK",
    ):
        run(connection, migration)
        assert_enforced(connection)


@each_way
def test_on_in_a_later_transaction(connection: Connection, run: Run) -> None:
    run(connection, f"BEGIN; {OFF}; COMMIT")
    run(connection, f"BEGIN; {OFF}; {REPLACE}; ROLLBACK")
    run(connection, f"BEGIN; {ON}; {OFF}; COMMIT")
    run(connection, f"BEGIN; {REPLACE}; {ON}; COMMIT")
    assert_enforced(connection)


@each_way
def test_failure_between_off_and_on(connection: Connection, run: Run) -> None:
    with pytest.raises(IntegrityError, match="UNIQUE"):
        run(connection, f"BEGIN; {OFF}; INSERT INTO shop VALUES (1, 'b'); {ON}; COMMIT")
    connection.rollback()
    assert_enforced(connection)


@pytest.mark.parametrize("start", [OFF, "SELECT 1"])
def test_retry_of_an_implicit_transaction(connection: Connection, start: str) -> None:
    connection.autocommit = False
    with pytest.raises(IntegrityError, match="UNIQUE"):
        one_by_one(connection, f"{OFF}; {REBUILD}; INSERT INTO shop VALUES (1, 'b'); {ON}")
    connection.rollback()

    one_by_one(connection, f"{start}; {REPLACE}; {REBUILD}; {ON}; COMMIT")
    assert_enforced(connection)


def test_rest_of_a_script_is_checked(connection: Connection) -> None:
    with pytest.raises(IntegrityError, match="FOREIGN KEY"):
        connection.executescript(f"BEGIN; {OFF}; {REBUILD}; {ON}; COMMIT; {ORPHAN}")


def fail_with_conflict(connection: Connection, url: str) -> None:
    """Change the shops from another connection, so that the open transaction cannot commit."""
    with closing(pyrqlite.connect(url, autocommit=True)) as rival:
        rival.execute("UPDATE shop SET name = 'b'")
    with pytest.raises(SerializationError):
        connection.commit()
    connection.rollback()


def test_retry_starts_with_the_same_setting(connection: Connection, any_server: str) -> None:
    attempt = f"BEGIN; SELECT name FROM shop; {REPLACE}; {ON}"
    one_by_one(connection, f"BEGIN; {OFF}; COMMIT; {attempt}")
    fail_with_conflict(connection, any_server)

    one_by_one(connection, f"{attempt}; COMMIT")
    assert_enforced(connection)


def test_conflict_of_an_implicit_transaction(connection: Connection, any_server: str) -> None:
    connection.autocommit = False
    one_by_one(connection, f"{OFF}; SELECT name FROM shop; {REPLACE}; {ON}")
    fail_with_conflict(connection, any_server)

    assert_enforced(connection)
    connection.rollback()


def test_rollback_to_a_savepoint(connection: Connection) -> None:
    one_by_one(connection, f"BEGIN; SAVEPOINT s; {OFF}; {REPLACE}; ROLLBACK TO s; COMMIT")
    assert_enforced(connection)

    one_by_one(connection, f"BEGIN; {OFF}; SAVEPOINT s; ROLLBACK TO s; COMMIT")
    one_by_one(connection, f"BEGIN; {REPLACE}; {ON}; COMMIT")
    assert_enforced(connection)


@each_way
@pytest.mark.usefixtures("connection")
def test_chosen_setting_stays_off(any_server: str, run: Run) -> None:
    choices: list[tuple[dict[str, Any], str]] = [
        ({"autocommit": True}, OFF),
        ({}, OFF),
        ({}, f"{OFF}; {OFF}; {REPLACE}; {ON}; COMMIT"),
        ({}, f"{OFF}; {REPLACE}; ROLLBACK; {REPLACE}; {ON}; COMMIT"),
        ({}, f"{OFF}; {REBUILD}; COMMIT"),
        ({}, f"{OFF}; BEGIN; {REPLACE}; {ON}; COMMIT"),
        ({"foreign_keys": False}, "SELECT 1"),
        ({"isolation_level": "DEFERRED"}, "SELECT 1"),
    ]
    for options, setup in choices:
        with closing(pyrqlite.connect(any_server, **options)) as chosen:
            one_by_one(chosen, setup)
            run(chosen, f"BEGIN; {OFF}; {REPLACE}; {ON}; COMMIT; {REPLACE}")
            chosen.commit()


@pytest.mark.every_case
@pytest.mark.parametrize(("option", "hook"), [(True, "SELECT 1"), (None, ON)])
@pytest.mark.usefixtures("connection")
def test_chosen_on_returns(any_server: str, option: bool | None, hook: str) -> None:
    with closing(pyrqlite.connect(any_server, foreign_keys=option)) as chosen:
        one_by_one(chosen, f"{hook}; {OFF}; {REPLACE}; {ON}; COMMIT")
        assert_enforced(chosen)
        chosen.rollback()


@pytest.mark.usefixtures("connection")
def test_pooled_connection(any_server: str, has_fk: bool) -> None:
    option = None if has_fk else True
    engine = create_engine(
        "rqlite://", creator=lambda: pyrqlite.connect(any_server, foreign_keys=option)
    )
    for end in ("commit", "rollback", "commit"):
        with engine.connect() as pooled:
            for sql in f"{OFF}; {REBUILD}; {ON}".split(";"):
                pooled.exec_driver_sql(sql)
            getattr(pooled, end)()

        with engine.connect() as pooled:
            assert pooled.exec_driver_sql("PRAGMA foreign_keys").scalar() == 1
    engine.dispose()
