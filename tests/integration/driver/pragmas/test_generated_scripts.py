"""Generated scripts leave SQLite's rows and settings by every route, with and without `-fk`.

A route may differ from SQLite only as the manual says:

| route | difference |
|---|---|
| all | after a refusal, only some of the statements before it have run |
| all but `execute` | a child may precede its parent, because keys are checked at a request's end |
| `connect`, `asyncio` | an error undoes the script, back to a change of `foreign_keys` |
| `shell`, `load` | a transaction that stays open is an error, and is rolled back |
| `load` | the file's PRAGMAs do not outlast it, and `defer_foreign_keys` must follow BEGIN |

`PYRQLITE_FIRST_SEED=5000 PYRQLITE_EXAMPLES=10` runs other and more scripts, and `-s` counts them.
"""

import io
import os
import sqlite3
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, redirect_stdout
from dataclasses import replace
from typing import Any

import pytest

import pyrqlite
import pyrqlite.sqlite3
from pyrqlite._cli.shell.result_formats import Printer
from pyrqlite._cli.shell.shell_runner import ShellRunner
from pyrqlite.admin._sql_files.script_reader import read_commands
from tests.support.generators.scripts import CHILD_FIRST, PAUSE, SCHEMA, Script, script
from tests.support.io_modes import ASYNCIO, SYNC
from tests.support.properties import SCALE
from tests.support.servers import reset_server

FIRST_SEED = int(os.environ.get("PYRQLITE_FIRST_SEED", "0"))
SEEDS = range(FIRST_SEED, FIRST_SEED + round(6 * SCALE))
LIKE_SQLITE = ("execute", "sqlite3")
ATOMIC = ("connect", "asyncio")
FILES = ("shell", "load")
DEFER = "PRAGMA defer_foreign_keys = ON"
SETTINGS = {
    "foreign_keys": "PRAGMA foreign_keys",
    "recursive_triggers": "PRAGMA recursive_triggers",
    "legacy_alter_table": "PRAGMA legacy_alter_table",
    "case_sensitive_like": "SELECT 'a' NOT LIKE 'A'",
}

type Outcome = dict[str, Any]


def rows_of(connection: Any, sql: str) -> list[tuple[Any, ...]]:
    return [tuple(row) for row in connection.execute(sql).fetchall()]


def contents(connection: Any) -> list[tuple[Any, ...]]:
    """Return the rows of all tables, the definitions of other objects, and `user_version`."""
    found = []
    selects = ["SELECT '', user_version, 0, 0 FROM pragma_user_version"]
    for kind, name, sql in rows_of(connection, "SELECT type, name, sql FROM sqlite_schema"):
        if name.startswith(("_pyrqlite", "sqlite_")):
            continue
        found.append((name, None if kind == "table" else sql))
        if kind == "table":
            padding = "" if "," in sql else ", 0"
            selects.append(f"SELECT '{name}', rowid, *{padding} FROM {name}")
    return sorted(found + rows_of(connection, " UNION ALL ".join(selects)), key=repr)


def kind_of(error: sqlite3.Error | None) -> str | None:
    if error is None:
        return None
    # The shell has no pending deferral, and a load does not start a file that it cannot finish.
    is_early = "requires an open transaction" in str(error) or "Nothing was sent" in str(error)
    if is_early or isinstance(error, sqlite3.NotSupportedError):
        return "refused"
    if isinstance(error, sqlite3.IntegrityError):
        return "foreign key" if "FOREIGN KEY" in str(error) else "constraint"
    return "other"


def observe(connection: Any, error: sqlite3.Error | None) -> Outcome:
    """Return what a script has left, both in its open transaction and after a rollback."""
    outcome: Outcome = {"error": kind_of(error)}
    # After a failed commit, the driver's transaction can only be rolled back.
    if outcome["error"] != "foreign key":
        outcome["is_open"] = connection.in_transaction
        outcome["defers"] = rows_of(connection, "PRAGMA defer_foreign_keys")
        outcome["uncommitted"] = contents(connection) if connection.in_transaction else None

    connection.rollback()
    outcome["settings"] = {name: rows_of(connection, sql) for name, sql in SETTINGS.items()}
    outcome["stored"] = contents(connection)
    return outcome


def in_sqlite(case: Script, has_fk: bool, stop: int | None = None) -> tuple[Outcome, int]:
    """Return the outcome of the statements before `stop`, and how many have succeeded."""
    statements = case.statements
    default = f"PRAGMA foreign_keys = {has_fk}"
    with closing(sqlite3.connect(":memory:", isolation_level=None, cached_statements=0)) as oracle:
        oracle.executescript(";".join([SCHEMA, default, *case.setup]))
        error = None
        done = 0
        is_paused = False
        try:
            for sql in statements[:stop]:
                if statements[done + 1 : done + 2] == [PAUSE] and not oracle.in_transaction:
                    oracle.execute("PRAGMA foreign_keys = OFF")
                    is_paused = True
                oracle.execute(sql).fetchall()
                done += 1
                if is_paused and not oracle.in_transaction:
                    oracle.execute(default)
                    is_paused = False
        except sqlite3.Error as raised:
            error = raised

        outcome = observe(oracle, error)
        if is_paused:
            outcome["settings"]["foreign_keys"] = [(has_fk,)]
        return outcome, done


def by_route(route: str, url: str, case: Script) -> tuple[Outcome, sqlite3.Error | None]:
    if route in LIKE_SQLITE:
        connection = pyrqlite.sqlite3.connect(url, isolation_level=None)
    else:
        connection = (ASYNCIO if route == "asyncio" else SYNC).connect(url, autocommit=True)

    with closing(connection):
        for sql in case.setup:
            connection.execute(sql)

        file = io.BytesIO(case.text.encode())
        try:
            if route == "execute":
                for sql in case.statements:
                    connection.execute(sql).fetchall()
            elif route == "shell":
                ShellRunner(connection, Printer("table")).run_file([read_commands(file, "file")])
            elif route == "load":
                connection.admin.load(file)
            else:
                connection.executescript(case.text)
        except sqlite3.Error as error:
            return observe(connection, error), error
        return observe(connection, None), None


def orders(route: str, case: Script, has_fk: bool) -> Iterator[Script]:
    """Yield the script, and then copies in which a late check has let a child precede its parent."""
    while True:
        yield case
        outcome, done = in_sqlite(case, has_fk)
        if outcome["error"] != "foreign key" or CHILD_FIRST not in case.statements[done]:
            return

        child, parent = case.statements[done : done + 2]
        if route == "execute" or (route == "sqlite3" and "INTO late" not in child):
            return
        swapped = [parent, child.replace(CHILD_FIRST, "")]
        case = replace(
            case, statements=[*case.statements[:done], *swapped, *case.statements[done + 2 :]]
        )


def is_exact(route: str, case: Script, has_fk: bool, seen: Outcome) -> bool:
    expected, _ = in_sqlite(case, has_fk)
    if route in FILES:
        if expected.get("is_open") and expected["error"] is None:
            expected["error"] = "other"
        expected = {name: expected[name] for name in ("error", "settings", "stored")}
    if route == "load":
        expected["settings"] = in_sqlite(case, has_fk, 0)[0]["settings"]
    if route in ATOMIC and not expected.get("is_open"):
        expected.pop("defers", None)  # these connections have no pending deferral
    return all(seen.get(name) == value for name, value in expected.items())


def may_stop_early(route: str, case: Script, has_fk: bool, seen: Outcome) -> bool:
    """Return whether the error is one that may come before SQLite's, or undo earlier statements."""
    error = in_sqlite(case, has_fk)[0]["error"]
    if seen["error"] in (None, "refused") or route in LIKE_SQLITE:
        return seen["error"] == "refused"
    if route == "load" and seen["error"] == "foreign key":
        for position, sql in enumerate(case.statements):
            if sql == DEFER and not in_sqlite(case, has_fk, position)[0].get("is_open"):
                return True
    if route in FILES:
        # Without a setting, a file's neighbouring statements are checked in one transaction.
        return error is not None and any(CHILD_FIRST in sql for sql in case.statements)
    excuses_orphan = seen["error"] == "foreign key" and "defer_foreign_keys = OFF" in case.text
    return error is not None or excuses_orphan


def has_stopped_cleanly(route: str, case: Script, has_fk: bool, seen: Outcome) -> bool:
    """Return whether the rows and the settings are those of some point before SQLite's error."""
    statements = case.statements
    stops = range(in_sqlite(case, has_fk)[1] + 1)
    points = [in_sqlite(case, has_fk, stop)[0] for stop in stops]
    if route == "load":
        return seen["settings"] == points[0]["settings"] and any(
            seen["stored"] == point["stored"] for point in points
        )

    for stop, point in zip(stops, points, strict=True):
        if (seen["stored"], seen["settings"]) != (point["stored"], point["settings"]):
            continue
        has_toggled = any(" foreign_keys" in sql for sql in statements[: stop + 2])
        is_unfinished = "BEGIN" in statements[: stop + 1] and "COMMIT" not in statements[stop:]
        is_undone = point["stored"] == points[0]["stored"]
        if route not in ATOMIC or is_undone or has_toggled or is_unfinished:
            return True
    return False


def verdict(route: str, case: Script, has_fk: bool, seen: Outcome) -> str:
    variants = list(orders(route, case, has_fk))
    for variant in variants:
        if is_exact(route, variant, has_fk, seen):
            return "same" if variant is case else "checked late"

    for variant in variants:
        if may_stop_early(route, variant, has_fk, seen):
            if has_stopped_cleanly(route, variant, has_fk, seen):
                return "refused" if seen["error"] == "refused" else "undone"
    return "wrong"


@pytest.mark.every_case
def test_scripts_are_as_in_sqlite(any_server: str, has_fk: bool) -> None:
    with closing(pyrqlite.connect(any_server)) as owner:
        owner.executescript(SCHEMA)
        owner.admin.backup(start := io.BytesIO())

    verdicts = Counter[tuple[str, str]]()
    wrong = []
    for seed in SEEDS:
        for route in (*LIKE_SQLITE, ATOMIC[seed % 2], *FILES):
            case = script(seed)
            if route in LIKE_SQLITE and case.foreign_keys is None:
                # These connections start with foreign keys off, and never pause them.
                statements = [sql.replace(" /* pause */", "") for sql in case.statements]
                case = replace(case, foreign_keys=False, statements=statements)

            reset_server(any_server, start.getvalue())
            with redirect_stdout(io.StringIO()):
                seen, error = by_route(route, any_server, case)
            result = verdict(route, case, has_fk, seen)
            verdicts[route, result] += 1
            if result == "wrong":
                expected, done = in_sqlite(case, has_fk)
                names = [name for name in expected if expected[name] != seen.get(name)]
                wrong.append(
                    f"seed {seed} by {route} differs in {names}: {error!r}, whereas SQLite has "
                    f"{expected['error']} after {done} of {case}"
                )

    print(", ".join(f"{route} {kind}: {n}" for (route, kind), n in sorted(verdicts.items())))
    assert not wrong, "\n".join(wrong)
    assert verdicts["sqlite3", "same"] > len(SEEDS) / 2
