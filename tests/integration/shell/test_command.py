"""`pyrqlite shell` with arguments, files and pipes."""

import csv
import io
import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite import Connection
from pyrqlite._cli import main
from tests.support.clients import query
from tests.support.rqlited import wait_until
from tests.support.servers import RunningServer

Output = pytest.CaptureFixture[str]
STAR = "CREATE TABLE star (name TEXT UNIQUE, magnitude)"
VALUES = "SELECT NULL AS a, '' AS b, x'ff' AS c, 'NULL' AS d, 'X''FF''' AS e, 1.5 AS f"


@pytest.fixture
def db(
    server: RunningServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Connection]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("RQLITE_URL", server.url)
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.executescript(
            f"{STAR}; INSERT INTO star VALUES ('Sirius', -1.46), ('北極星', 2)"
        )
        yield connection


def printed(capsys: Output, *arguments: str) -> str:
    assert main(["shell", *arguments]) == 0
    return capsys.readouterr().out


@pytest.mark.main
def test_table(db: Connection, capsys: Output, server: RunningServer) -> None:
    assert printed(capsys, server.url, "SELECT * FROM star").splitlines() == [
        "name   | magnitude",
        "-------+----------",
        "Sirius |     -1.46",
        "北極星 |         2",
    ]


def test_unknown_pragma_prints_nothing(capsys: Output, server: RunningServer) -> None:
    assert printed(capsys, server.url, "PRAGMA integrty_check") == ""


@pytest.mark.parametrize(
    ("mode", "row"),
    [
        ("table", "NULL | '' | X'FF' | 'NULL' | 'X''FF''' | 1.5"),
        ("csv", ""","",X'FF',"NULL","X'FF'",1.5"""),
        ("list", "||X'FF'|NULL|X'FF'|1.5"),
    ],
)
def test_special_values(db: Connection, capsys: Output, mode: str, row: str) -> None:
    assert printed(capsys, f".mode {mode}", VALUES).splitlines()[-1] == row


def test_formats_of_the_sqlite3_shell(db: Connection, capsys: Output) -> None:
    sql = "SELECT 'a|b' AS a, NULL AS second UNION ALL SELECT 12345, 2"

    assert (
        printed(capsys, ".mode line", sql)
        == "     a = a|b\nsecond = \n\n     a = 12345\nsecond = 2\n"
    )
    assert printed(capsys, "--mode=markdown", ".nullvalue -", sql).splitlines() == [
        "|   a   | second |",
        "|-------|--------|",
        r"| a\|b  | -      |",
        "| 12345 | 2      |",
    ]
    assert printed(capsys, ".mode tabs", ".header on", sql) == "a\tsecond\na|b\t\n12345\t2\n"
    assert printed(capsys, "--csv", ".headers off", ".nullvalue N", sql) == '"a|b",N\n12345,2\n'
    assert printed(capsys, ".mode box", ".mode insert t", ".mode", ".print a b") == "table\na b\n"


def test_once_and_output(db: Connection, capsys: Output) -> None:
    Path("all.txt").write_text("old")
    once = [".once one.txt", "SELECT 1", "SELECT 2", ".once none.txt", "DELETE FROM star"]
    output = ["SELECT 3", ".output all.txt", "SELECT 4", ".tables", ".output", "SELECT 5"]

    assert printed(capsys, "--mode=list", *once, *output) == "2\n3\n5\n"

    assert Path("one.txt").read_text() == "1\n"
    assert Path("none.txt").read_text() == ""
    assert Path("all.txt").read_text() == "4\nstar\n"


def test_timer(db: Connection, capsys: Output) -> None:
    commands = ["-c", ".timer on", "-c", "SELECT 1", "-c", ".timer off", "-c", "SELECT 2"]

    output = printed(capsys, "--mode=list", *commands)

    assert re.fullmatch(r"1\nRun Time: real [\d.]+ user [\d.]+ sys [\d.]+\n2\n", output)


def test_query_plan(db: Connection, capsys: Output) -> None:
    sql = "EXPLAIN QUERY PLAN SELECT * FROM star ORDER BY magnitude"

    assert printed(capsys, sql) == "QUERY PLAN\n|--SCAN star\n`--USE TEMP B-TREE FOR ORDER BY\n"
    assert json.loads(printed(capsys, "--json", sql))[0]["detail"] == "SCAN star"


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("command", "advice"),
    [
        (".dump", "pyrqlite backup URL FILE --format sql"),
        (".nodes", "pyrqlite nodes URL"),
        (".timer maybe", "usage: .timer on|off"),
        (".once", "usage: .once FILE"),
        (".once |less", "without a pipe"),
        (".once missing/out.txt", "cannot write missing/out.txt"),
        ("VACUUM INTO 'copy.db'", "use `pyrqlite backup URL FILE`"),
        ("ATTACH 'other.db' AS other", "for each database"),
        ("SELECT nope()", "no such function"),
        ("SELECT :name", "the shell has no parameters"),
    ],
)
def test_errors_fit_the_shell(db: Connection, capsys: Output, command: str, advice: str) -> None:
    assert main(["shell", command]) == 1

    message = capsys.readouterr().err
    assert advice in message
    assert not re.search(r"Python|pyrqlite\.|\w\(\)", message)


@pytest.mark.parametrize(("name", "advice"), [("app.db", "file:app.db"), ("a.sql", "--file a.sql")])
def test_file_in_place_of_the_url(db: Connection, capsys: Output, name: str, advice: str) -> None:
    Path("a.sql").touch()

    with pytest.raises(SystemExit, match="2"):
        main(["shell", name])
    assert advice in capsys.readouterr().err


def test_check_escapes_table_names(db: Connection, capsys: Output) -> None:
    db.execute('CREATE TABLE "a\x1b[2J" (day CHECK (day < CURRENT_DATE))')

    main(["check", "--read-only"])

    output = capsys.readouterr().out
    assert r"a\x1b[2J" in output
    assert "\x1b" not in output


def test_json(db: Connection, capsys: Output) -> None:
    row = {"a": None, "b": "", "c": {"base64": "/w=="}, "d": "NULL", "e": "X'FF'", "f": 1.5}

    assert json.loads(printed(capsys, "--json", f"{VALUES} FROM star")) == [row, row]
    assert json.loads(printed(capsys, "--json", f"{VALUES} WHERE 0")) == []


def test_csv_keeps_text_exactly(db: Connection, capsys: Output) -> None:
    text = 'a,"b"\r\n\x1b[2J 12:00'
    db.execute("UPDATE star SET magnitude = ?", (text,))

    output = printed(capsys, "SELECT magnitude AS 'at 12:00' FROM star LIMIT 1", "--csv")

    assert list(csv.reader(io.StringIO(output, newline=""))) == [["at 12:00"], [text]]


def test_long_result(db: Connection, capsys: Output) -> None:
    numbers = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 12000) SELECT i FROM n"

    lines = printed(capsys, numbers).splitlines()

    assert list(map(int, lines[2:])) == list(range(1, 12001))


def test_dot_commands_hide_the_drivers_objects(db: Connection, capsys: Output) -> None:
    index = "CREATE INDEX bright ON star (magnitude)"
    db.executescript(f"{index}; CREATE VIEW names AS SELECT name FROM star")
    db.admin.track("star")

    assert printed(capsys, ".tables") == "names\nstar\n"
    assert printed(capsys, ".indexes") == "bright\n"
    assert printed(capsys, ".schema st%") == f"{STAR};\n{index};\n"
    assert ".read FILE" in printed(capsys, ".help")


def test_read(db: Connection, capsys: Output) -> None:
    Path("my stars.sql").write_text("DELETE FROM star RETURNING 1;\n.quit\nSELECT 2;")
    Path("loop.sql").write_text(".read loop.sql")

    assert printed(capsys, "--mode=list", '.read "my stars.sql"', "SELECT 3") == "1\n1\n3\n"
    assert main(["shell", "-f", "loop.sql"]) == 1
    assert "reads itself" in capsys.readouterr().err


@pytest.mark.parametrize("own", ["{}", "BEGIN; {} COMMIT;"])
def test_single_transaction(db: Connection, capsys: Output, own: str) -> None:
    add = own.format("INSERT INTO star VALUES ('Vega', 0);")

    assert main(["shell", "--single-transaction", f"{add}\n{add}"]) == 1
    assert "line 2: UNIQUE constraint failed: star.name (nothing" in capsys.readouterr().err
    assert query(db, "SELECT count(*) FROM star") == [(2,)]

    assert main(["shell", "-1", add]) == 0
    assert query(db, "SELECT count(*) FROM star") == [(3,)]


def test_missing_commit(db: Connection, capsys: Output) -> None:
    assert main(["shell", "UPDATE star SET magnitude = 0;\nBEGIN; DELETE FROM star"]) == 1

    assert "line 2 was rolled back; the statements before it were" in capsys.readouterr().err
    assert query(db, "SELECT magnitude FROM star") == [(0,), (0,)]


def dump_of(count: int) -> str:
    rows = "".join(f"REPLACE INTO star VALUES ('star {n}', {n});\n" for n in range(count))
    return f"BEGIN; CREATE TABLE IF NOT EXISTS star (name TEXT UNIQUE, magnitude);\n{rows}COMMIT;"


def test_dump_respects_the_database_lock(
    db: Connection, server: RunningServer, capsys: Output
) -> None:
    command = ["shell", f"{server.url}?lock_timeout=0", dump_of(100)]
    db.execute("BEGIN IMMEDIATE")
    assert main(command) == 1
    assert "database is locked" in capsys.readouterr().err

    db.execute("COMMIT")
    assert main(command) == 0
    assert query(db, "SELECT count(*) FROM star") == [(102,)]


@pytest.mark.main
def test_large_dump_is_refused_before_its_end_is_read(
    db: Connection, capsys: Output, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("pyrqlite.admin._backup.raft_log.MAX_LOAD_BYTES", 10_000)
    Path("dump.sql").write_text(dump_of(1000) + "\n\0")
    assert main(["shell", "--file", "dump.sql"]) == 1
    assert "Split the script" in capsys.readouterr().err
    assert main(["shell", ".read dump.sql"]) == 1
    assert "Split the script" in capsys.readouterr().err
    assert query(db, "SELECT count(*) FROM star") == [(2,)]

    Path("updates.sql").write_text(f"UPDATE star SET magnitude = magnitude + 1 {' ' * 3000};\n" * 9)
    assert main(["shell", "--file", "updates.sql"]) == 0
    assert query(db, "SELECT max(magnitude) FROM star") == [(11,)]


def test_pipe_runs_statements_while_its_writer_waits(db: Connection) -> None:
    with subprocess.Popen(
        [sys.executable, "-m", "pyrqlite", "shell", "--mode", "list"],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env={**os.environ, "PYTHONIOENCODING": "cp1252"},
        bufsize=0,
    ) as shell:
        assert shell.stdin is not None
        assert shell.stdout is not None

        dump = b"CREATE TABLE t (a);" + b"INSERT INTO t VALUES (1);" * 100
        shell.stdin.write(b"BEGIN;" + dump + "SELECT 'Ælfræd';\n".encode())
        assert shell.stdout.readline().decode() == "Ælfræd\n"

        shell.stdin.write(b"DELETE FROM star; COMMIT;\n")
        wait_until(lambda: not query(db, "SELECT * FROM star"), what="the commit", seconds=120)
        shell.stdin.write(b".quit\n")
        assert shell.wait(120) == 0


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("commands", "output"),
    [
        ([".print #1 C:\\new"], "#1 C:\\new\n"),
        ([".mode list", ".separator ;", ".mode list", "SELECT 1, 2"], "1|2\n"),
        ([".mode list", ".separator ;", "SELECT 'a', 2"], "a;2\n"),
        ([".separator ;", ".headers on", "SELECT 1 AS a, 2 AS b"], "a | b\n--+--\n1 | 2\n"),
        ([".mode json", ".nullvalue -", "SELECT NULL AS a"], '[{"a": null}]\n'),
        ([".mode list", ".once out.txt", ".print a", ".print b"], "b\n"),
        ([".mode list", "PRAGMA user_version"], "0\n"),
        ([".mode list", "SELECT 1 id, 0 parent, 0 notused, 'a' detail"], "1|0|0|a\n"),
    ],
)
def test_settings(capsys, tmp_path, monkeypatch, commands, output):
    monkeypatch.chdir(tmp_path)

    assert printed(capsys, ":memory:", *commands) == output


def test_explain_prints_a_program(capsys):
    assert printed(capsys, ":memory:", "EXPLAIN SELECT 1").split()[:3] == ["addr", "|", "opcode"]


def test_last_branch_of_a_plan_has_no_line_beside_it(capsys):
    plan = printed(capsys, ":memory:", "EXPLAIN QUERY PLAN SELECT 1 UNION ALL SELECT 2")

    assert plan.splitlines()[1:3] == ["`--COMPOUND QUERY", "   |--LEFT-MOST SUBQUERY"]


def test_mode_that_is_missing_is_a_warning(capsys):
    assert main(["shell", ":memory:", ".mode html"]) == 0
    assert "the mode html is not supported, so it stays table" in capsys.readouterr().err


@pytest.mark.parametrize("separator", ["ab", "'\"'"])
def test_separator_that_csv_cannot_have(capsys, separator):
    assert main(["shell", ":memory:", "--csv", f".separator {separator}", "SELECT 1"]) == 1
    assert "choose one character" in capsys.readouterr().err


@pytest.mark.parametrize("command", [".import in.csv", ".unknown"])
def test_wrong_command_is_named_before_anything_runs(capsys, command):
    assert main(["shell", ":memory:", "SELECT 1", command]) == 1

    output, message = capsys.readouterr()
    assert output == ""
    assert "argument 2, line 1: " in message


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ([":memory:", "SELECT 1", "-c", "SELECT 2"], "give -c before each statement"),
        ([":memory:", "SELECT 1", "-f", "script.sql"], "give either SQL or a file"),
        (["store"], "For a local file, write: pyrqlite shell file:store"),
    ],
)
def test_usage_errors(capsys, tmp_path, monkeypatch, arguments, message):
    monkeypatch.chdir(tmp_path)
    Path("store").touch()

    with pytest.raises(SystemExit, match="2"):
        main(["shell", *arguments])
    assert message in capsys.readouterr().err


def test_sql_that_ends_like_a_file_name(capsys, monkeypatch):
    monkeypatch.setenv("RQLITE_URL", ":memory:")

    assert printed(capsys, "--mode=list", "SELECT 1 -- from a.sql") == "1\n"


@pytest.mark.parametrize("option", ["--file=-", "--single-transaction"])
def test_terminal_can_be_read_as_a_file(capsys, monkeypatch, option):
    keyboard = io.StringIO("SELECT nope;")
    keyboard.isatty = lambda: True
    monkeypatch.setattr("sys.stdin", keyboard)

    assert main(["shell", ":memory:", option]) == 1
    assert "line 1: no such column" in capsys.readouterr().err


def test_terminal_gets_escapes_for_what_it_cannot_show(monkeypatch):
    screen = io.TextIOWrapper(io.BytesIO(), encoding="ascii", newline="\n")
    screen.isatty = lambda: True
    monkeypatch.setattr("sys.stdout", screen)

    assert main(["shell", ":memory:", "--mode=list", "SELECT 'é'"]) == 0
    assert screen.buffer.getvalue() == b"\\xe9\n"


def test_pipe_gets_the_line_ends_of_each_value(monkeypatch):
    pipe = io.TextIOWrapper(io.BytesIO(), newline="\r\n")  # as on Windows
    monkeypatch.setattr("sys.stdout", pipe)

    assert main(["shell", ":memory:", "--mode=list", "SELECT 'a' || char(10) || 'b'"]) == 0
    assert pipe.buffer.getvalue() == b"a\nb\n"


@pytest.mark.parametrize(("option", "enforced"), [("off", "0\n"), ("on", "1\n")])
def test_foreign_keys_follow_the_url(fk_server, capsys, option, enforced):
    url = f"{fk_server}?foreign_keys={option}"

    assert printed(capsys, url, "--mode=list", "PRAGMA foreign_keys") == enforced


def test_url_turns_foreign_keys_on_without_the_nodes_flag(server, capsys):
    url = f"{server.url}?foreign_keys=on"

    assert printed(capsys, url, "--mode=list", "PRAGMA foreign_keys") == "1\n"


def test_local_file_can_be_read_only(capsys, tmp_path):
    url = f"file:{tmp_path / 'app.db'}"
    printed(capsys, url, "CREATE TABLE star (name)")

    assert printed(capsys, url, "--readonly", ".tables") == "star\n"


def test_dump_of_any_size_goes_into_a_local_database(capsys, tmp_path, monkeypatch):
    monkeypatch.setattr("pyrqlite.admin._backup.raft_log.MAX_LOAD_BYTES", 1000)
    dump = tmp_path / "dump.sql"
    dump.write_text(f"{dump_of(200)} SELECT count(*) FROM star;")

    assert printed(capsys, ":memory:", "--mode=list", "-f", str(dump)) == "200\n"
