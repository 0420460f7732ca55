"""Exports and scripts, as the `sqlite3` shell and its users write them, load in every way."""

import os
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from math import inf
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite import Connection
from pyrqlite._cli import main
from pyrqlite._cli.shell.result_formats import Printer
from pyrqlite._cli.shell.shell_runner import ShellRunner
from pyrqlite._cli.shell.shell_session import shell_connection
from pyrqlite.admin._sql_files import pipe_input, script_keys, script_runner
from pyrqlite.admin._sql_files.script_reader import read_commands
from tests.support.clients import query

Output = pytest.CaptureFixture[str]
Run = Callable[[str], bool]

SCHEMA = """
    CREATE TABLE player (
        id INTEGER PRIMARY KEY AUTOINCREMENT, team TEXT REFERENCES team ON DELETE CASCADE,
        coach INTEGER REFERENCES player
    );
    CREATE TABLE team (id TEXT PRIMARY KEY, name TEXT UNIQUE) WITHOUT ROWID;
    CREATE TRIGGER tidy AFTER UPDATE ON team BEGIN UPDATE team SET name = trim(name); END;
"""
PLAYERS = "INSERT INTO player VALUES(1,'a',NULL);\nINSERT INTO player VALUES(2,'b',1);\n"
TEAMS = "INSERT INTO team VALUES('a','Ants');\nINSERT INTO team VALUES('b','Bees');\n"
COACH_LAST = "INSERT INTO player VALUES(1,NULL,2);\nINSERT INTO player VALUES(2,NULL,NULL);\n"
# The shell of SQLite 3.53 ends an export like this.
SEQUENCE = """PRAGMA writable_schema=ON;
CREATE TABLE IF NOT EXISTS sqlite_sequence(name,seq);
DELETE FROM sqlite_sequence;
INSERT INTO sqlite_sequence VALUES('player',7);
PRAGMA writable_schema=OFF;
"""
STAT1 = "INSERT INTO sqlite_stat1 VALUES('team','team','2 1');\n"
STAT4 = "INSERT INTO sqlite_stat4 VALUES('team','team','1','0','0',X'020f61');\n"
TABLES = ("player", "team", "sqlite_sequence")


@pytest.fixture
def db(fk_server: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Connection]:
    monkeypatch.chdir(tmp_path)
    with closing(pyrqlite.connect(fk_server, autocommit=True)) as connection:
        connection.executescript(SCHEMA)
        yield connection


@pytest.fixture(params=["shell", "load", "executescript"])
def way(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture
def run(way: str, fk_server: str, db: Connection) -> Run:
    """Run a script, and return whether it has succeeded."""

    def run_script(script: str) -> bool:
        if way != "executescript":
            return command(way, fk_server, script) == 0
        try:
            db.executescript(script)
        except pyrqlite.IntegrityError:
            return False
        return True

    return run_script


@pytest.fixture(params=["deferred", "checked"])
def each_length(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if request.param == "checked":
        monkeypatch.setattr(script_keys, "_MAX_DEFERRED_BYTES", 0)


def command(name: str, url: str, script: str) -> int:
    Path("file.sql").write_text(script)
    return main([name, url, "--file" if name == "shell" else "--yes", "file.sql"])


def contents(connection: Connection | sqlite3.Connection) -> list[list[object]]:
    return [list(connection.execute(f"SELECT * FROM {table}")) for table in TABLES]


def in_sqlite(script: str) -> list[list[object]]:
    with closing(sqlite3.connect(":memory:")) as oracle:
        return contents(oracle.executescript(SCHEMA + script))


@pytest.mark.parametrize("analyze", ["ANALYZE sqlite_schema;\n", ""], ids=["dump", "rows only"])
def test_statistics(run: Run, db: Connection, analyze: str) -> None:
    assert run(TEAMS + analyze + STAT1 + STAT4 + PLAYERS)

    assert contents(db) == in_sqlite(TEAMS + PLAYERS)
    assert query(db, "SELECT stat FROM sqlite_stat1 WHERE tbl = 'team'") == [("2 1",)]


def test_infinity(run: Run, db: Connection) -> None:
    rows = """
        INSERT INTO bound VALUES(Inf,'(Inf)');
        INSERT INTO bound(Inf,b) VALUES('it''s',-Inf);
        INSERT INTO bound VALUES((SELECT min(Inf) FROM bound WHERE b < 0),0);
    """

    assert run(f"CREATE TABLE bound (Inf, b); {rows}")

    assert query(db, "SELECT * FROM bound") == [(inf, "(Inf)"), ("it's", -inf), ("it's", 0)]


@pytest.mark.main
@pytest.mark.usefixtures("each_length")
@pytest.mark.parametrize(
    "export",
    [
        pytest.param(PLAYERS + TEAMS, id="child first"),
        pytest.param(COACH_LAST, id="one table"),
        pytest.param(PLAYERS + TEAMS + SEQUENCE, id="sequence"),
        pytest.param(f"PRAGMA defer_foreign_keys=TRUE;\n{PLAYERS}{TEAMS}ANALYZE;", id="pragma"),
    ],
)
def test_export_of_rows(run: Run, db: Connection, export: str) -> None:
    assert run(export)

    assert contents(db) == in_sqlite(export)
    with pytest.raises(pyrqlite.IntegrityError):
        db.execute("INSERT INTO player (team) VALUES ('nobody')")


@pytest.mark.usefixtures("each_length")
def test_export_with_an_orphan_stores_nothing(run: Run, db: Connection) -> None:
    assert not run(PLAYERS + TEAMS.replace("'b'", "'c'"))

    assert contents(db) == in_sqlite("")


def test_script_that_turns_keys_on_keeps_its_order(run: Run, db: Connection) -> None:
    assert not run(f"PRAGMA foreign_keys = ON;\n{PLAYERS}{TEAMS}")

    assert contents(db) == in_sqlite("")


@pytest.mark.parametrize(
    "change", ["DELETE FROM team WHERE id = 'a';", "REPLACE INTO team VALUES ('a', 'Asps');"]
)
def test_no_cascade_is_skipped(run: Run, db: Connection, change: str) -> None:
    db.executescript(f"{TEAMS} INSERT INTO player VALUES (9, 'a', NULL)")

    has_succeeded = run(f"{COACH_LAST}{change}\nINSERT OR IGNORE INTO team VALUES ('a', 'Asps');")

    assert query(db, "SELECT count(*) FROM player WHERE id = 9") == [(int(not has_succeeded),)]


@pytest.mark.usefixtures("each_length")
@pytest.mark.parametrize("way", ["shell", "load"])
def test_older_orphan_does_not_stop_an_export(run: Run, db: Connection) -> None:
    orphan = "INSERT INTO player VALUES (0, 'nobody', NULL);"
    db.executescript(f"PRAGMA foreign_keys = OFF; {orphan} PRAGMA foreign_keys = ON")

    assert run(PLAYERS + TEAMS)

    assert contents(db) == in_sqlite(orphan + PLAYERS + TEAMS)


@pytest.mark.parametrize("way", ["shell", "load"])
@pytest.mark.parametrize(
    "start",
    [
        "INSERT INTO team VALUES ('z', 'Zebras'); INSERT INTO player VALUES (1, 'z', NULL);",
        "INSERT INTO player VALUES (1, NULL, NULL); UPDATE player SET coach = 1;",
    ],
)
def test_other_script_keeps_the_statements_before_an_error(
    run: Run, db: Connection, start: str
) -> None:
    assert not run(start + TEAMS + TEAMS)

    assert contents(db) == in_sqlite(start + TEAMS)


@pytest.mark.parametrize("way", ["shell", "load"])
def test_commands_without_effect(run: Run, db: Connection) -> None:
    head = ".dbconfig defensive off\n.bail on\n.headers on\n.mode column\n.width 10 20\n"

    assert run(f"{head}{TEAMS}.echo off\n{PLAYERS}.exit 0\nDELETE FROM team;")

    assert contents(db) == in_sqlite(TEAMS + PLAYERS)


@pytest.fixture
def loads(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Make 300 bytes count as bulk, and record the number of steps in each load of the shell."""
    seen = []
    upload = ShellRunner._upload

    def record(self, script):
        seen.append(len(script.steps))
        upload(self, script)

    monkeypatch.setattr(script_runner, "_BULK_BYTES", 300)
    monkeypatch.setattr(ShellRunner, "_upload", record)
    return seen


LARGE = f"INSERT INTO player (team) VALUES {', '.join(["('a')"] * 60)};\n"
UPDATE = "UPDATE team SET name = name || '!';\n"


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        pytest.param(TEAMS + LARGE, [3], id="export"),
        pytest.param(f"BEGIN; {TEAMS}{LARGE}{UPDATE} COMMIT;", [6], id="with other changes"),
        pytest.param(f"{TEAMS} SELECT 1; {LARGE}", [1], id="after a query"),
        pytest.param(TEAMS + UPDATE * 10, [], id="small changes"),
        pytest.param(f"BEGIN; {TEAMS} SELECT 1; {LARGE} COMMIT;", [], id="in a transaction"),
        pytest.param(
            f"CREATE TEMP TABLE ids (team); {LARGE.replace('player', 'ids')}", [], id="TEMP table"
        ),
        pytest.param(
            f"{TEAMS} SELECT 1; {LARGE} INSERT INTO team VALUES (last_insert_rowid(), '');",
            [],
            id="counter",
        ),
    ],
)
def test_shell_loads_a_large_insert(
    db: Connection, fk_server: str, loads: list[int], script: str, expected: list[int]
) -> None:
    assert command("shell", fk_server, script) == 0

    assert loads == expected
    assert contents(db) == in_sqlite(script)


def test_failed_large_insert_mentions_the_earlier_statements(
    db: Connection, fk_server: str, loads: list[int], capsys: Output
) -> None:
    assert command("shell", fk_server, f"{TEAMS}SELECT 1;\n{LARGE.replace("('a", "('x")}") == 1

    assert "the statements before file.sql, line 4 were applied" in capsys.readouterr().err
    assert contents(db) == in_sqlite(TEAMS)


def test_shell_states_the_size_of_a_large_dump(
    db: Connection, fk_server: str, loads: list[int], capsys: Output, monkeypatch
) -> None:
    monkeypatch.setattr("pyrqlite.admin._backup.raft_log.MAX_LOAD_BYTES", 1000)
    dump = "CREATE TABLE note (a);\n" + "INSERT INTO note VALUES (1);\n" * 500

    assert command("shell", fk_server, dump) == 1
    assert f"file.sql has {len(dump):,} bytes" in capsys.readouterr().err

    # Rows for existing tables can run in parts.
    assert command("shell", fk_server, TEAMS + LARGE * 5) == 0
    assert contents(db) == in_sqlite(TEAMS + LARGE * 5)


def test_shell_states_no_size_for_a_pipe(
    db: Connection, fk_server: str, loads: list[int], capsys: Output, monkeypatch
) -> None:
    monkeypatch.setattr("pyrqlite.admin._backup.raft_log.MAX_LOAD_BYTES", 1000)
    reading, writing = os.pipe()
    os.write(writing, b"CREATE TABLE note (a);\n" + b"INSERT INTO note VALUES (1);\n" * 50)
    os.close(writing)

    with open(reading) as pipe:
        monkeypatch.setattr("sys.stdin", pipe)
        assert main(["shell", fk_server]) == 1

    assert "<stdin> is too long" in capsys.readouterr().err


def test_large_dump_in_a_pipe_is_refused_by_its_beginning(monkeypatch) -> None:
    monkeypatch.setattr(pipe_input, "_HEAD_BYTES", 10_000)
    fed = []
    add = pipe_input._Part.add
    monkeypatch.setattr(pipe_input._Part, "add", lambda *args: fed.append(add(*args)))
    reading, writing = os.pipe()
    os.write(writing, b"CREATE TABLE note (a);\n" + b"INSERT INTO note VALUES (1);\n" * 1500)
    os.close(writing)

    with open(reading) as pipe, pytest.raises(pyrqlite.ProgrammingError, match="too long"):
        list(pipe_input._pipe_parts(pipe.fileno(), 40_000))
    assert len(fed) < 400


def test_load_escapes_control_characters(db: Connection, fk_server: str, capsys: Output) -> None:
    with closing(sqlite3.connect("file.db")) as file:
        file.execute('CREATE TABLE "\x1b[1mbold" (a DEFAULT CURRENT_TIMESTAMP)')

    assert main(["load", fk_server, "file.db", "--yes"]) == 0
    assert main(["load", fk_server, "file.db", "--dry-run"]) == 0

    printed = "".join(capsys.readouterr())
    assert "\x1b" not in printed
    assert printed.count(r"\x1b[1mbold") >= 2


def test_compare_after_restoring_two_sequences(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    with closing(pyrqlite.connect("file:old.db", autocommit=True)) as old:
        old.executescript("""
            CREATE TABLE a (id INTEGER PRIMARY KEY AUTOINCREMENT);
            CREATE TABLE b (id INTEGER PRIMARY KEY AUTOINCREMENT);
            INSERT INTO b VALUES (2); INSERT INTO a VALUES (3);
        """)
    assert main(["backup", "file:old.db", "copy.db"]) == 0
    assert main(["backup", "file:old.db", "copy.sql", "--format", "sql"]) == 0
    assert main(["load", "file:new.db", "copy.sql"]) == 0

    assert main(["compare", "file:new.db", "copy.db"]) == 0

    assert command("shell", "file:new.db", "UPDATE sqlite_sequence SET seq = 5 - seq") == 0
    assert main(["compare", "file:new.db", "copy.db"]) == 1


def run_parts(db, *parts, is_atomic=False):
    """Run a script in the shell, as if the writer of a pipe had paused between its parts."""
    with shell_connection(db.options) as shell:
        commands = [read_commands([part.encode()], "pipe") for part in parts]
        ShellRunner(shell, Printer("table")).run_file(commands, is_atomic=is_atomic)


def test_transaction_with_a_large_insert_can_end_in_later_input(db, loads):
    run_parts(db, f"BEGIN; {TEAMS}{LARGE}", "COMMIT;")

    assert contents(db) == in_sqlite(TEAMS + LARGE)


@pytest.mark.parametrize(
    ("dump", "players"),
    [
        ("PRAGMA foreign_keys = OFF; BEGIN; {} END;", 2),
        ("BEGIN; {} PRAGMA foreign_keys = OFF; END;", 0),
    ],
)
def test_later_input_has_the_setting_that_a_dump_leaves(db, loads, dump, players):
    db.executescript(TEAMS + PLAYERS)
    notes = "CREATE TABLE note (a);" + "INSERT INTO note VALUES (1);" * 20

    run_parts(db, dump.format(notes), "DELETE FROM team;")

    assert len(loads) == 1
    assert query(db, "SELECT count(*) FROM player") == [(players,)]


def test_single_transaction_spans_all_parts(db):
    with pytest.raises(pyrqlite.IntegrityError, match="nothing was applied"):
        run_parts(db, TEAMS, TEAMS, is_atomic=True)

    assert contents(db) == in_sqlite("")


def test_keys_stay_on_for_later_input(db):
    parts = [TEAMS + PLAYERS, "PRAGMA foreign_keys = ON;", "DROP TABLE team;"]

    run_parts(db, *parts)

    assert query(db, "SELECT * FROM player") == []


@pytest.mark.parametrize("last", [LARGE, "INSERT INTO player (team) VALUES ('a');"], ids=len)
def test_refused_input_does_not_blame_the_statement_before_it(db, loads, last):
    with pytest.raises(pyrqlite.ProgrammingError, match=r"\(the statements up to pipe, line 1 "):
        run_parts(db, f"{TEAMS} SELECT 1; {last}", "SELECT ?0;")


NOTES = "CREATE TABLE note (a);" + "INSERT INTO note VALUES (1);" * 120
TRACKED = "CREATE TABLE _pyrqlite_versions (name, n); CREATE TABLE note (a);"


@pytest.mark.parametrize(
    ("script", "count"),
    [
        pytest.param(NOTES, 1, id="dump"),
        pytest.param(TRACKED, 1, id="short dump of a cluster"),
        pytest.param(f"BEGIN; {NOTES} ALTER TABLE team ADD town; END;", 0, id="migration"),
        pytest.param(f"BEGIN; {NOTES} SELECT 1; END;", 0, id="query"),
    ],
)
def test_only_a_dump_is_sent_whole(db, loads, monkeypatch, script, count):
    monkeypatch.setattr(script_runner, "_BULK_BYTES", inf)

    run_parts(db, script)

    assert len(loads) == count
    assert query(db, "SELECT count(*) FROM note") == [(script.count("INSERT"),)]


def test_export_of_many_short_rows_is_sent_whole(db, loads):
    script = TEAMS + "INSERT INTO player (team) VALUES ('a');" * 20 + SEQUENCE

    run_parts(db, script)

    assert len(loads) == 1
    assert contents(db) == in_sqlite(script)
