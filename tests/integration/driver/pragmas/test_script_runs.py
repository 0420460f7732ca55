"""Statements that share a script's request have the effect that `execute` would give them."""

import io
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

import pyrqlite
import pyrqlite.sqlite3
from pyrqlite._cli import main
from pyrqlite.hooks.sqlite3_hooks import default_to_foreign_keys
from tests.support.meter import measure

SCHEMA = """
CREATE TABLE parent (id INTEGER PRIMARY KEY, name);
CREATE TABLE child (id REFERENCES parent);
CREATE TABLE guard (id REFERENCES parent ON DELETE RESTRICT);
CREATE TABLE fan (id REFERENCES parent ON DELETE CASCADE);
CREATE TABLE log (id);
CREATE TRIGGER gone AFTER DELETE ON parent BEGIN INSERT INTO log VALUES (old.id); END;
INSERT INTO parent VALUES (1, 'a'), (2, 'b'), (3, 'c');
INSERT INTO guard VALUES (1); INSERT INTO fan VALUES (2);
"""
DEFER = "PRAGMA defer_foreign_keys = ON"
STOP = "PRAGMA defer_foreign_keys = OFF"
ORPHAN = "INSERT INTO child VALUES (9)"
REPAIR = "INSERT INTO parent VALUES (9, 'i')"
RESTRICTED = "REPLACE INTO parent VALUES (1, 'new')"
PINNED = (
    "CREATE TABLE tag (id PRIMARY KEY ON CONFLICT REPLACE);"
    "CREATE TABLE pin (id REFERENCES tag ON DELETE RESTRICT)"
)
DUPLICATE = "INSERT INTO parent VALUES (1, 'twice')"


@pytest.fixture
def own(any_server: str, has_fk: bool) -> Iterator[pyrqlite.Connection]:
    with closing(pyrqlite.connect(any_server, autocommit=True)) as connection:
        if not has_fk:
            default_to_foreign_keys(connection)
        connection.executescript(SCHEMA)
        yield connection


def rows(connection: Any) -> list[Any]:
    names = ("parent", "child", "guard", "fan", "log")
    return [list(connection.execute(f"SELECT * FROM {name}").fetchall()) for name in names]


def outcome(connection: Any, script: str) -> list[Any]:
    connection.execute("PRAGMA foreign_keys = ON")
    seen: list[Any] = []
    try:
        connection.executescript(script)
    except sqlite3.Error as error:
        seen.append(str(error))
        connection.rollback()

    for name in ("defer_foreign_keys", "recursive_triggers"):
        seen += connection.execute(f"PRAGMA {name}").fetchall()
    connection.rollback()
    return seen + rows(connection)


@pytest.mark.parametrize(
    "script",
    [
        f"BEGIN; {DEFER}; {ORPHAN}; COMMIT; {STOP}",
        f"BEGIN; {DEFER}; {ORPHAN}; COMMIT; BEGIN; {DEFER}; {STOP}; COMMIT",
        f"BEGIN; {DEFER}; {ORPHAN}; {REPAIR}; COMMIT; {RESTRICTED}",
        f"BEGIN; {DEFER}; {ORPHAN}; {STOP}; COMMIT",
        f"BEGIN; {DEFER}; {REPAIR}; {STOP}; {RESTRICTED}; COMMIT",
        f"BEGIN; SAVEPOINT a; {DEFER}; ROLLBACK TO a; {ORPHAN}; {REPAIR}; COMMIT",
        f"BEGIN; {DEFER}; SAVEPOINT a; {STOP}; ROLLBACK TO a; {RESTRICTED}; COMMIT",
        f"BEGIN; {REPAIR}; SAVEPOINT a; {DEFER}; {STOP}; ROLLBACK TO a; {RESTRICTED}; COMMIT",
        f"{DEFER}; {ORPHAN}; {REPAIR}",
        f"{DEFER}; {RESTRICTED}; {RESTRICTED}",
        f"{DEFER}; BEGIN; {ORPHAN}",
        f"{REPAIR}; {DEFER}",
    ],
    ids=range(12),
)
@pytest.mark.usefixtures("own")
def test_deferral_is_as_in_sqlite(any_server: str, script: str) -> None:
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as oracle:
        oracle.executescript(SCHEMA)
        expected = outcome(oracle, script)
    with closing(pyrqlite.sqlite3.connect(any_server, isolation_level=None)) as ours:
        assert outcome(ours, script) == expected


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("script", "error"),
    [
        (f"BEGIN; {DEFER}; {ORPHAN}; COMMIT; {STOP}", pyrqlite.IntegrityError),
        (f"BEGIN; {DEFER}; {REPAIR}; COMMIT; {DUPLICATE}", pyrqlite.IntegrityError),
        (f"BEGIN; {DEFER}; {REPAIR}; COMMIT; {RESTRICTED}", pyrqlite.NotSupportedError),
        (
            f"CREATE TABLE pin (id REFERENCES log ON DELETE RESTRICT); {DEFER}; {REPAIR};"
            "DELETE FROM log",
            pyrqlite.NotSupportedError,
        ),
        (
            f"CREATE TABLE pin (id REFERENCES log ON UPDATE RESTRICT); {DEFER}; {REPAIR};"
            "UPDATE log SET id = 1",
            pyrqlite.NotSupportedError,
        ),
        (f"{PINNED}; {DEFER}; {REPAIR}; UPDATE tag SET id = 1", pyrqlite.NotSupportedError),
        (f"{DUPLICATE}; PRAGMA recursive_triggers = ON", pyrqlite.IntegrityError),
        (f"{REPAIR}; COMMIT", pyrqlite.OperationalError),
        (f"BEGIN; {REPAIR}; COMMIT; BEGIN; BEGIN", pyrqlite.OperationalError),
    ],
    ids=range(9),
)
def test_failed_script_leaves_nothing(
    own: pyrqlite.Connection, script: str, error: type[Exception]
) -> None:
    before = outcome(own, "")
    with pytest.raises(error):
        own.executescript(script)
    assert outcome(own, "") == before


@pytest.mark.every_case
@pytest.mark.parametrize(
    "script",
    [
        f"CREATE TABLE pin (id REFERENCES parent ON DELETE RESTRICT); BEGIN; {DEFER}; {ORPHAN};"
        f"{REPAIR}; COMMIT; UPDATE parent SET name = 'z'",
        f"CREATE TABLE pin (id REFERENCES parent ON UPDATE RESTRICT); {DEFER}; {REPAIR};"
        "DELETE FROM log; INSERT INTO parent VALUES (8, 'h')",
        f"BEGIN; {DEFER}; DELETE FROM parent; DELETE FROM guard; {STOP}; COMMIT",
    ],
    ids=["update", "insert", "remedy"],
)
def test_script_that_bypasses_no_restrict_runs(own: pyrqlite.Connection, script: str) -> None:
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as oracle:
        oracle.executescript(SCHEMA)
        assert outcome(own, script) == outcome(oracle, script)


def test_deferred_transaction_takes_one_entry(own: pyrqlite.Connection) -> None:
    script = f"BEGIN; {DEFER}; {ORPHAN}; {REPAIR}; {STOP}; COMMIT; UPDATE parent SET name = 'z'"
    assert measure(lambda: own.executescript(script)).entries == 1


@pytest.mark.every_case
@pytest.mark.parametrize("start", ["{}; BEGIN", "BEGIN; {}"])
def test_delete_before_a_pause_cascades(own: pyrqlite.Connection, start: str) -> None:
    own.executescript(f"""
        {start.format("DELETE FROM parent WHERE id = 2")};
        PRAGMA foreign_keys = OFF; DELETE FROM log; PRAGMA foreign_keys = ON; COMMIT;
    """)
    assert own.execute("SELECT * FROM fan").fetchall() == []


def test_insert_before_a_pause_shares_its_request(own: pyrqlite.Connection) -> None:
    script = f"BEGIN; {REPAIR}; PRAGMA foreign_keys = OFF; DELETE FROM parent; COMMIT"
    assert measure(lambda: own.executescript(script)).entries == 1


def test_load_refuses_only_what_a_switch_may_affect(own: pyrqlite.Connection) -> None:
    own.execute("PRAGMA legacy_alter_table = ON")
    own.admin.load(io.BytesIO(f"{REPAIR};".encode()))

    own.execute("PRAGMA recursive_triggers = ON")
    with pytest.raises(pyrqlite.NotSupportedError, match="recursive_triggers"):
        own.admin.load(io.BytesIO(b"REPLACE INTO parent VALUES (3, 'new');"))


def test_load_keeps_the_connections_keys_in_a_transaction(own: pyrqlite.Connection) -> None:
    own.execute("PRAGMA foreign_keys = ON")
    with pytest.raises(pyrqlite.IntegrityError):
        own.admin.load(io.BytesIO(f"BEGIN; PRAGMA foreign_keys = OFF; {ORPHAN}; COMMIT;".encode()))
    assert own.execute("SELECT * FROM child").fetchall() == []


def test_undone_off_cannot_erase_an_earlier_violation(own: pyrqlite.Connection) -> None:
    for sql in ("BEGIN", DEFER, ORPHAN, "SAVEPOINT a", STOP):
        own.execute(sql)

    with pytest.raises(pyrqlite.NotSupportedError, match="deferred again"):
        own.execute("ROLLBACK TO a")
    with pytest.raises(pyrqlite.IntegrityError):
        own.commit()
    own.rollback()


@pytest.mark.every_case
@pytest.mark.parametrize("reads_setting", [True, False])
def test_deferral_outlasts_a_nested_block(own: pyrqlite.Connection, reads_setting: bool) -> None:
    with own.transaction():
        with own.transaction(force_rollback=True):
            own.execute(DEFER)
        if reads_setting:
            assert own.execute("PRAGMA defer_foreign_keys").fetchall() == [(1,)]
        own.execute(ORPHAN)
        own.execute(REPAIR)

    assert own.execute("SELECT * FROM child").fetchall() == [(9,)]


@pytest.mark.usefixtures("own")
def test_invalid_write_leaves_a_deferral_pending(any_server: str) -> None:
    with closing(pyrqlite.sqlite3.connect(any_server, foreign_keys=True)) as ours:
        ours.execute(DEFER)
        with pytest.raises(sqlite3.OperationalError, match="no such table"):
            ours.execute("INSERT INTO missing VALUES (1)")

        ours.execute(ORPHAN)
        ours.execute(REPAIR)
        ours.commit()
        assert ours.execute("SELECT * FROM child").fetchall() == [(9,)]


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("switch", "sql"),
    [
        ("legacy_alter_table", "ALTER TABLE log RENAME TO old"),
        ("case_sensitive_like", "DELETE FROM parent WHERE name LIKE 'C'"),
    ],
)
def test_load_is_refused_for_a_switch(own: pyrqlite.Connection, switch: str, sql: str) -> None:
    before = rows(own)
    own.execute(f"PRAGMA {switch} = ON")

    with pytest.raises(pyrqlite.NotSupportedError, match=switch):
        own.admin.load(io.BytesIO(f"{REPAIR}; {sql};".encode()))
    assert rows(own) == before


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("script", "message"),
    [
        (f"BEGIN; {DEFER}; {ORPHAN}; COMMIT; {STOP}", "FOREIGN KEY"),
        (f"{DEFER}; {ORPHAN}; {STOP}", "FOREIGN KEY"),
        (f"BEGIN; {DEFER}; {REPAIR}; COMMIT; {RESTRICTED}", "bypass RESTRICT"),
        (f"{DEFER}; {REPAIR}; {STOP}; {RESTRICTED}", "bypass RESTRICT"),
        (f"BEGIN; {REPAIR}; COMMIT; {DEFER}; {STOP}; {DEFER}; {RESTRICTED}", ""),
    ],
    ids=range(5),
)
def test_single_transaction_of_the_shell(
    own: pyrqlite.Connection,
    any_server: str,
    script: str,
    message: str,
    capsys: pytest.CaptureFixture[str],
) -> None:
    before = rows(own)
    status = main(["shell", any_server, "-1", f"PRAGMA foreign_keys = ON; {script}"])

    assert message in capsys.readouterr().err
    assert (status != 0, rows(own) == before) == (bool(message), bool(message))
