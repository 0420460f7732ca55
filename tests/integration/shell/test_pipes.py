"""The shell runs what arrives through a pipe, up to the pipe's end."""

import os
import sys
from collections.abc import Callable
from contextlib import closing

import pytest

import pyrqlite
from pyrqlite._cli import main
from tests.support.clients import query
from tests.support.servers import RunningServer

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="a pipe is seekable on Windows")
type Run = Callable[[str], int]


@pytest.fixture
def run(server: RunningServer, monkeypatch: pytest.MonkeyPatch) -> Run:
    def run_from_pipe(script: str) -> int:
        reading, writing = os.pipe()
        os.write(writing, script.encode())
        os.close(writing)
        with open(reading) as pipe:
            monkeypatch.setattr(sys, "stdin", pipe)
            return main(["shell", server.url])

    return run_from_pipe


@pytest.mark.every_case
@pytest.mark.parametrize("end", [";\n", "", " -- a note", " /* an unfinished note"])
def test_last_statement_runs(run: Run, server: RunningServer, end: str) -> None:
    rows = "INSERT INTO star VALUES (1);\n" * 150

    assert run(f"CREATE TABLE star (a);\n{rows}CREATE INDEX by_a ON star (a){end}") == 0

    with closing(pyrqlite.connect(server.url)) as connection:
        assert query(connection, "SELECT count(*) FROM star INDEXED BY by_a") == [(150,)]


def test_switch_applies_only_to_the_statements_after_it(run: Run, server: RunningServer) -> None:
    script = """
        CREATE TABLE star (a);
        INSERT INTO star VALUES (1);
        PRAGMA query_only = ON;
        INSERT INTO star VALUES (2);
    """

    assert run(script) == 1

    with closing(pyrqlite.connect(server.url)) as connection:
        assert query(connection, "SELECT * FROM star") == [(1,)]
