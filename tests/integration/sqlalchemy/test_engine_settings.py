"""An engine's transaction settings and connect hooks mean the same as on SQLite."""

import asyncio
import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from sqlalchemy import Engine, create_engine, event, exc
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.util import greenlet_spawn

import pyrqlite
from sqlalchemy_rqlite import run_transaction

SCHEMA = "CREATE TABLE stock (sold INTEGER NOT NULL); INSERT INTO stock VALUES (0)"
SOLD = "SELECT sold FROM stock"
SELL = "UPDATE stock SET sold = sold + 10"


class Behaviour(NamedTuple):
    has_foreign_keys: bool
    rolls_back: bool
    writers_wait: bool
    protects_reads: bool


LEGACY = Behaviour(has_foreign_keys=True, rolls_back=True, writers_wait=True, protects_reads=False)
AUTOCOMMIT = LEGACY._replace(rolls_back=False, writers_wait=False)
PROTECTED = LEGACY._replace(protects_reads=True)
IGNORES_PRAGMA = PROTECTED._replace(has_foreign_keys=False)


def pragma(connection: Any, record: object) -> None:
    connection.execute("PRAGMA foreign_keys = ON")


def pragma_in_autocommit(connection: Any, record: object) -> None:
    before = connection.autocommit
    connection.autocommit = True
    pragma(connection, record)
    connection.autocommit = before


def pragma_without_level(connection: Any, record: object) -> None:
    before = connection.isolation_level
    connection.isolation_level = None
    pragma(connection, record)
    connection.isolation_level = before


def own_begin(connection: Any, record: object) -> None:
    connection.isolation_level = None
    pragma(connection, record)


class Settings(NamedTuple):
    expected: Behaviour
    arguments: dict[str, Any]
    level: str | None = None
    hook: Callable[[Any, object], None] = pragma


MANUAL = {"autocommit": False}
SETTINGS = {
    "default": Settings(LEGACY, {}),
    "immediate": Settings(LEGACY, {"isolation_level": "IMMEDIATE"}),
    "serializable": Settings(LEGACY, {}, "SERIALIZABLE"),
    "restored level": Settings(LEGACY, {}, hook=pragma_without_level),
    "own begin": Settings(PROTECTED, {}, hook=own_begin),
    "autocommit level": Settings(AUTOCOMMIT, {}, "AUTOCOMMIT"),
    "autocommit": Settings(AUTOCOMMIT, {"autocommit": True}),
    "manual": Settings(IGNORES_PRAGMA, MANUAL),
    "manual serializable": Settings(IGNORES_PRAGMA, MANUAL, "SERIALIZABLE"),
    "manual without level": Settings(IGNORES_PRAGMA, {**MANUAL, "isolation_level": None}),
    "manual restored level": Settings(IGNORES_PRAGMA, MANUAL, hook=pragma_without_level),
    "manual restored autocommit": Settings(PROTECTED, MANUAL, hook=pragma_in_autocommit),
}
pytestmark = pytest.mark.parametrize("is_async", [False, True], ids=["sync", "asyncio"])


def is_refused(write: Callable[[], object]) -> bool:
    try:
        write()
    except exc.OperationalError, sqlite3.OperationalError:
        return True
    return False


def observe(engine: Engine, rival: Any) -> Behaviour:
    with engine.connect() as connection:
        execute = connection.exec_driver_sql
        has_foreign_keys = bool(execute("PRAGMA foreign_keys").scalar())

        before = rival.execute(SOLD).fetchall()
        execute(SELL)
        writers_wait = is_refused(lambda: rival.execute("UPDATE stock SET sold = sold"))
        connection.rollback()
        rolls_back = rival.execute(SOLD).fetchall() == before

        def read_and_write() -> None:
            sold = execute(SOLD).scalar_one()
            rival.execute(SELL)
            execute("UPDATE stock SET sold = ?", (sold + 1,))
            connection.commit()

        return Behaviour(has_foreign_keys, rolls_back, writers_wait, is_refused(read_and_write))


def check(url: str, rival: Any, settings: Settings, is_async: bool) -> None:
    """Check a new connection, and the same connection after an AUTOCOMMIT checkout."""
    rival.executescript(SCHEMA)
    options: dict[str, Any] = {
        "connect_args": settings.arguments,
        "isolation_level": settings.level,
    }
    if is_async:
        engine = create_async_engine(url, **options).sync_engine
    else:
        engine = create_engine(url, **options)

    event.listen(engine, "connect", settings.hook)
    if settings.hook is own_begin:
        event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))

    def observe_twice() -> None:
        try:
            assert observe(engine, rival) == settings.expected
            engine.execution_options(isolation_level="AUTOCOMMIT").connect().close()
            assert observe(engine, rival) == settings.expected

            if "rqlite" in url and settings.arguments.get("autocommit") is False:
                run_transaction(engine, lambda connection: connection.exec_driver_sql(SELL))
        finally:
            engine.dispose()

    asyncio.run(greenlet_spawn(observe_twice))


@pytest.mark.parametrize("name", SETTINGS)
def test_expectations_hold_on_sqlite(name: str, is_async: bool, tmp_path: Path) -> None:
    settings = SETTINGS[name]
    if is_async and settings.hook is pragma_in_autocommit:
        pytest.skip("aiosqlite has no autocommit attribute")

    scheme = "sqlite+aiosqlite" if is_async else "sqlite"
    with closing(sqlite3.connect(tmp_path / "a.db", isolation_level=None, timeout=0)) as rival:
        rival.execute("PRAGMA journal_mode = WAL")
        check(f"{scheme}:///{tmp_path}/a.db", rival, settings, is_async)


@pytest.mark.parametrize("name", SETTINGS)
def test_settings(name: str, is_async: bool, fk_server: str) -> None:
    with closing(pyrqlite.connect(fk_server, autocommit=True, lock_timeout=0)) as rival:
        check(fk_server.replace("http", "sqlite+rqlite"), rival, SETTINGS[name], is_async)


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("autocommit=false", IGNORES_PRAGMA),
        ("autocommit=false&foreign_keys=on", PROTECTED),
        ("autocommit=false&transaction_mode=IMMEDIATE", IGNORES_PRAGMA),
        ("isolation_level=IMMEDIATE", LEGACY),
    ],
)
def test_url_options(query: str, expected: Behaviour, is_async: bool, fk_server: str) -> None:
    url = fk_server.replace("http", "sqlite+rqlite") + f"/?{query}"
    with closing(pyrqlite.connect(fk_server, autocommit=True, lock_timeout=0)) as rival:
        check(url, rival, Settings(expected, {}), is_async)
