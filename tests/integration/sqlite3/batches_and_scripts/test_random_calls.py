"""Random batches and scripts leave the same rows, settings and transaction as on a file."""

import sqlite3
from contextlib import closing
from random import Random
from typing import Any

import pytest

import pyrqlite
import pyrqlite.sqlite3
from pyrqlite.hooks import sqlite3_hooks, transaction_hooks
from pyrqlite.options import LEGACY_TRANSACTION_CONTROL
from tests.support.generators import failing_calls
from tests.support.generators.failing_calls import Batch, Script
from tests.support.properties import SCALE
from tests.support.servers import RunningServer

EXAMPLES = round(30 * SCALE)
MODES: dict[str, dict[str, Any]] = {
    "default": {},
    "immediate": {"isolation_level": "IMMEDIATE"},
    "no_level": {"isolation_level": None},
    "autocommit": {"autocommit": True},
    "always_open": {"autocommit": False},
    "limits": {},
    "asyncio_dialect": {},
    "django": {"isolation_level": None},
}
TABLES = ("item", "line", "ticket", "audit", "note", "extra", "basket")
LIMITS = (sqlite3.SQLITE_LIMIT_LENGTH, sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER)
BINDING_ERRORS = (sqlite3.ProgrammingError, OverflowError)
PRAGMAS = ("foreign_keys", "user_version", "recursive_triggers", "busy_timeout")


def open_file(mode: str) -> sqlite3.Connection:
    if mode == "always_open":  # `compare` begins its transactions
        return sqlite3.connect(":memory:", autocommit=True)
    return sqlite3.connect(":memory:", **MODES[mode])


def open_cluster(url: str, mode: str) -> Any:
    if mode == "django":
        connection = pyrqlite.connect(url, autocommit=True)
        sqlite3_hooks.keep_earlier_work(connection)
        transaction_hooks.set_gapless_keys(connection, True)
    elif mode == "asyncio_dialect":
        connection = pyrqlite.connect(
            url, isolation_level="", autocommit=LEGACY_TRANSACTION_CONTROL
        )
        sqlite3_hooks.use_sqlite3_interface(connection)
    elif mode == "always_open":
        connection = pyrqlite.sqlite3.connect(url, autocommit=True)  # until it is set up
    else:
        connection = pyrqlite.sqlite3.connect(url, **MODES[mode])
    return connection


def state_of(connection: Any) -> dict[str, Any]:
    state = {}
    for name in TABLES:
        try:
            state[name] = connection.execute(f"SELECT * FROM {name} ORDER BY rowid").fetchall()
        except sqlite3.OperationalError as error:
            state[name] = str(error)
    for name in PRAGMAS:
        state[name] = connection.execute(f"PRAGMA {name}").fetchall()
    return state


def outcome_of(call: Batch | Script, connection: Any) -> str:
    try:
        call.run(connection)
    except pyrqlite.OutcomeUnknownError:
        raise  # it would pass for a file's OperationalError
    except (sqlite3.Error, ValueError, OverflowError) as error:
        # With SQLite 3.54, `sqlite3` repeats its previous error if it cannot bind a value, and
        # chains the actual one.
        if type(error).__module__ == "sqlite3" and isinstance(error.__context__, BINDING_ERRORS):
            return type(error.__context__).__name__
        return next(c for c in type(error).__mro__ if "pyrqlite" not in c.__module__).__name__
    return "success"


def assert_same(seen: object, expected: object) -> None:
    assert seen == expected, f"the cluster has {seen}, and the file {expected}"


def compare(url: str, mode: str, seed: int) -> None:
    random = Random(f"{mode} {seed}")
    is_always_open = mode == "always_open"
    setup = ["PRAGMA busy_timeout = 5000", f"PRAGMA foreign_keys = {random.randrange(2)}"]
    if random.random() < 0.5:
        setup.append(failing_calls.TEMP_TABLE)

    with closing(pyrqlite.connect(url, autocommit=True)) as owner:
        owner.executescript(failing_calls.SCHEMA)
    with closing(open_file(mode)) as file, closing(open_cluster(url, mode)) as cluster:
        file.executescript(failing_calls.SCHEMA)
        for connection in file, cluster:
            connection.create_function("inverse", 1, lambda number: 100 // number)
            for statement in setup:
                connection.execute(statement)
        if mode == "limits":
            cluster.setlimit(random.choice(LIMITS), 1000)
        if is_always_open:
            file.execute("BEGIN")
            cluster.autocommit = False

        calls: list[Batch | Script] = []
        try:
            for _ in range(random.randint(1, 3)):
                if random.random() < 0.5:
                    calls.append(failing_calls.batch(random))
                else:
                    calls.append(failing_calls.script(random, has_control=not is_always_open))

                assert_same(outcome_of(calls[-1], cluster), outcome_of(calls[-1], file))
                if not is_always_open:
                    assert cluster.in_transaction == file.in_transaction
                elif (
                    not file.in_transaction
                ):  # `sqlite3` begins no other after a conflict's ROLLBACK
                    file.execute("BEGIN")

            if random.random() < 0.3:
                assert_same(state_of(cluster), state_of(file))
            end = random.choice(["COMMIT", "COMMIT", "ROLLBACK"])
            if file.in_transaction:
                file.execute(end)
                cluster.execute(end)
            assert_same(state_of(cluster), state_of(file))
        except BaseException as error:
            error.add_note(f"seed {seed}: {setup} {calls}")
            raise
        finally:
            cluster.rollback()


@pytest.mark.every_case
@pytest.mark.parametrize("mode", MODES)
def test_calls_match_a_file(server: RunningServer, mode: str) -> None:
    for seed in range(EXAMPLES):
        compare(server.url, mode, seed)


@pytest.mark.slow
@pytest.mark.parametrize("mode", MODES)
def test_calls_match_a_file_on_nodes_with_foreign_keys(fk_server: str, mode: str) -> None:
    for seed in range(EXAMPLES):
        compare(fk_server, mode, -seed - 1)
