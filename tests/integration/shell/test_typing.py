"""The prompt's messages, history and completion, with a simulated keyboard."""

import logging
import os
import sys
import warnings
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

import pyrqlite
from pyrqlite._cli import main
from rqlite_embedded import EmbeddedServer, Options

readline = pytest.importorskip("readline")

UNKNOWN_OUTCOME = "A write that was sent may still be applied."
SCHEMA = """
    CREATE TABLE "order" (total, "top price", "to\x1b");
    CREATE TABLE topic (id INTEGER PRIMARY KEY);
"""


@pytest.fixture(autouse=True)
def _at_home(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    readline.clear_history()


@pytest.fixture
def type_lines(server, monkeypatch, capsys):
    """Run the shell on lines, exceptions and functions, and return what follows its greeting."""

    def run(*lines, url=server.url):
        remaining = [*lines, EOFError()]

        def next_line(prompt):
            line = remaining.pop(0)
            if isinstance(line, BaseException):
                raise line
            return (line() or "") if callable(line) else line

        monkeypatch.setattr("builtins.input", next_line)
        assert main(["shell", url, "--mode=list"]) == 0

        output, messages = capsys.readouterr()
        greeting, _, messages = messages.partition("\n")
        assert "Type .help for help" in greeting
        return output, messages

    with closing(pyrqlite.connect(server.url)) as connection:
        connection.executescript(SCHEMA)

    idle, writer = os.pipe()
    monkeypatch.setattr("sys.stdin", SimpleNamespace(isatty=lambda: True, fileno=lambda: idle))
    yield run
    os.close(idle)
    os.close(writer)


def history():
    count = readline.get_current_history_length()
    return [readline.get_history_item(number + 1) for number in range(count)]


def test_ctrl_c_and_ctrl_d_end_the_line_of_the_prompt(type_lines):
    assert type_lines("SELECT", KeyboardInterrupt(), "SELECT 2;") == ("2\n", "\n\n")


def test_undecodable_line_is_reported(type_lines):
    error = UnicodeDecodeError("utf-8", b"\xff", 0, 1, "invalid start byte")

    assert type_lines("SELECT", error, "SELECT 2;") == ("2\n", f"Error: {error}\n\n")


def test_prompt_appears_although_the_database_cannot_be_read(type_lines):
    Path("users.json").write_text("[]")
    with EmbeddedServer(None, Options(auth="users.json")) as server:
        output, messages = type_lines(".print still here", url=server.url)

    assert output == "still here\n"
    assert messages.startswith("Error: ")


def test_commands_of_psql_keep_their_meaning(type_lines):
    output, _ = type_lines(r"\d topic", r"\di", r"\d")

    assert output == "CREATE TABLE topic (id INTEGER PRIMARY KEY);\norder\ntopic\n"


def test_patterns_take_a_star_and_report_no_match(type_lines):
    output, messages = type_lines(r"\dt to*", ".schema *pic", r"\d topics")

    assert output == "topic\nCREATE TABLE topic (id INTEGER PRIMARY KEY);\n"
    assert messages == "Nothing matches topics.\n\n"


def test_advice_is_replaced_only_in_errors_with_its_code(type_lines):
    _, messages = type_lines(
        'SELECT * FROM "convert the time in Python";',
        "INSERT INTO \"order\" (total) SELECT date(0, x) FROM (SELECT 'localtime' AS x);",
    )

    assert "no such table: convert the time in Python\n" in messages
    assert "between nodes: write the offset from UTC instead\n" in messages


def test_failed_command_has_no_line_number(type_lines):
    _, messages = type_lines(".import missing.csv topic")

    assert messages == "Error: cannot read missing.csv: No such file or directory\n\n"


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("before", "line", "operation", "is_unknown"),
    [
        ("", "INSERT INTO topic VALUES (1);", "INSERT", True),
        ("BEGIN; INSERT INTO topic VALUES (1);", "COMMIT;", "COMMIT", True),
        ("BEGIN;", "INSERT INTO topic VALUES (1);", "INSERT", False),
        ("", ".read add.sql", "INSERT", False),  # a file has its own note
    ],
)
def test_interrupted_write(type_lines, monkeypatch, before, line, operation, is_unknown):
    Path("add.sql").write_text("INSERT INTO topic VALUES (1);")
    execute = pyrqlite.Connection.execute

    def interrupt(connection, sql):
        if sql.startswith(operation):
            raise KeyboardInterrupt
        return execute(connection, sql)

    monkeypatch.setattr(pyrqlite.Connection, "execute", interrupt)
    _, messages = type_lines(before, line)

    assert "Interrupted." in messages
    assert (UNKNOWN_OUTCOME in messages) is is_unknown


def test_interrupt_is_not_blamed_on_an_earlier_write(type_lines, monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    monkeypatch.setattr("pyrqlite._cli.shell.shell_runner.parse_dot_command", interrupt)
    _, messages = type_lines("INSERT INTO topic VALUES (1);", ".tables")

    assert messages == "\nInterrupted.\n\n"


def test_warnings_have_no_python_source(type_lines, caplog):
    logger = logging.getLogger("pyrqlite")
    caplog.set_level(logging.INFO, "pyrqlite")

    def warn():
        logger.info("the leader is %s", "a")
        logger.warning("%s does not respond", "b")
        warnings.warn("the file is local", stacklevel=1)
        warnings.warn("use a join", pyrqlite.PerformanceWarning, stacklevel=1)

    with warnings.catch_warnings(action="always"):
        _, messages = type_lines(warn)
    logger.warning("the shell has ended")

    assert messages == "warning: b does not respond\nwarning: the file is local\n\n"
    assert {"the leader is a", "the shell has ended"} <= set(caplog.messages)


def test_history_has_each_whole_statement_once(type_lines):
    type_lines("SELECT", "1;", "", "SELECT 2;", "SELECT 2;", ".quit")
    assert history() == ["SELECT\n1;", "SELECT 2;"]

    readline.clear_history()
    type_lines()
    assert history() == ["SELECT\n1;", "SELECT 2;"]


def test_unusable_history_is_a_warning(type_lines):
    os.mkdir(".pyrqlite_history")

    output, messages = type_lines("SELECT 1;")

    assert output == "1\n"
    assert "warning: cannot read the history" in messages
    assert "warning: cannot save the history" in messages


def test_prompt_without_readline(type_lines, monkeypatch):
    monkeypatch.setitem(sys.modules, "pyrqlite._cli.shell.line_editing", None)

    assert type_lines("SELECT 1;") == ("1\n", "\n")
    assert not os.path.exists(".pyrqlite_history")


def test_completions(type_lines, monkeypatch):
    expected = {
        "": ["\t"],
        "sel": ["select"],
        "SEL": ["SELECT"],
        "SELECT sel": [],
        "SELECT to": ["topic", "total"],
        "SELECT 1 FROM to": ["topic"],
        "SELECT 1 FROM ord": ['"order"'],
        'SELECT "to': ['"top price"', '"topic"', '"total"'],
        ".schema to": ["topic"],
        ".ti": ["timer"],
        ".import pri": ["pri'ce list.csv'", "prices.csv"],
        '.import --skip 1 "price l': ['list.csv"'],
        ".import --encoding pri": [],
        ".import prices.csv to": ["topic"],
        ".read ": ["'price list.csv'", "old/", "prices.csv"],
        ".once ~/old/a-b.": ["sql"],
        ".output missing/": [],
    }
    os.mkdir("old")
    for name in ("prices.csv", "price list.csv", "old/a-b.sql"):
        Path(name).touch()
    found = {}

    def press_tab():
        for line in expected:
            start = max(map(line.rfind, readline.get_completer_delims())) + 1
            monkeypatch.setattr(readline, "get_line_buffer", lambda line=line: line)
            monkeypatch.setattr(readline, "get_begidx", lambda start=start: start)

            found[line] = []
            while match := readline.get_completer()(line[start:], len(found[line])):
                found[line].append(match)

    type_lines(press_tab)

    assert found == expected
