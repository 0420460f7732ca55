"""`pyrqlite run` redirects isolated Pythons and Django's commands, or stops the application."""

import os
import pickle
import signal
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import pytest

from pyrqlite import NotSupportedError
from pyrqlite._cli.isolated_python import without_isolation
from pyrqlite.sqlite3 import redirect
from tests.support.isolation import in_empty_folder as in_empty_folder
from tests.support.redirecting import WRITE, command, make_file, on_cluster, run
from tests.support.servers import RunningServer

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="needs scripts and a POSIX shell")


def make_script(first_line: str, body: str = "") -> str:
    script = Path("application")
    script.write_text(f"{first_line}\n{body}")
    script.chmod(0o755)
    return "./application"


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ("python -E app.py -I", "python app.py -I"),
        ("/bin/python3.14t -Eu -W -E -c -E", "/bin/python3.14t -u -W -E -c -E"),
        ("python -Xdev -I -", "python -Xdev -sP -"),
        ("python -m app -E -S", None),
        ("python app.py -E", None),
        ("grep -E a", None),
    ],
)
def test_flags(given: str, expected: str | None) -> None:
    assert without_isolation(given.split()) == (expected and expected.split())


@pytest.mark.parametrize(
    ("first_line", "expected"),
    [
        ("#!/venv/bin/python -E", "/venv/bin/python ./application -E"),
        ("#!/usr/bin/env -S python3 -I -u", "python3 -sP -u ./application -E"),
        ("#!/venv/bin/python", None),
        ("#!/bin/bash -E", None),
        ("# python -E", None),
    ],
)
def test_first_line_of_a_script(first_line: str, expected: str | None) -> None:
    assert without_isolation([make_script(first_line), "-E"]) == (expected and expected.split())


def test_python_without_site_is_refused() -> None:
    with pytest.raises(NotSupportedError, match="-S flag"):
        without_isolation(["python", "-ES", "app.py"])


PIPX_APPLICATION = """
import faulthandler, importlib.util, multiprocessing, os, sqlite3, sys

def add():
    sqlite3.connect("app.db").executescript("CREATE TABLE t (a); INSERT INTO t VALUES (1)")

if __name__ == "__main__":
    child = multiprocessing.get_context("spawn").Process(target=add)
    child.start()
    child.join()
    print(importlib.util.find_spec("of_user"), faulthandler.is_enabled(), os.environ["PYTHONFAULTHANDLER"])
"""


def test_pipx_script_and_its_child(server: RunningServer, monkeypatch: pytest.MonkeyPatch) -> None:
    os.mkdir("library")
    Path("library/of_user.py").touch()
    monkeypatch.setenv("PYTHONPATH", os.path.abspath("library"), prepend=os.pathsep)
    script = make_script(f"#!{sys.executable} -E", PIPX_APPLICATION)
    monkeypatch.setenv("PYTHONFAULTHANDLER", "1")

    done = run(server.url, script)
    assert (done.returncode, done.stdout) == (0, "None False 1\n"), done.stderr
    assert len(done.stderr.splitlines()) == 1
    assert on_cluster(server, "SELECT a FROM t") == [(1,)]


@pytest.mark.main
@pytest.mark.parametrize(
    "wrapper",
    [
        'exec "$0" -E -c "$1"',
        pytest.param(
            '"$0" -I -c "$1"; echo continued',
            marks=pytest.mark.skipif(sys.platform != "linux", reason="needs /proc"),
        ),
    ],
    ids=["exec", "child"],
)
def test_application_that_creates_a_local_database_is_stopped(
    server: RunningServer, wrapper: str
) -> None:
    program = f"import signal; signal.alarm(200); {WRITE}; signal.pause()"

    done = run(server.url, "sh", "-c", wrapper, sys.executable, program)
    assert (done.returncode, done.stdout) == (-signal.SIGKILL, "")
    _, error = done.stderr.splitlines()
    assert "error: the application has created a local database" in error
    assert "pipx" in error


def test_connect_as_a_class_attribute(server: RunningServer) -> None:
    with redirect("app.db", server.url):

        class Store:
            connect = sqlite3.connect

        for name in ("app.db", ":memory:"):
            with closing(Store().connect(name)) as connection:
                connection.execute("CREATE TABLE t (a)")
        assert pickle.loads(pickle.dumps(sqlite3.connect)) is sqlite3.connect

    assert on_cluster(server, "SELECT a FROM t") == []


SETTINGS = """
SECRET_KEY = "test"
DATABASES = {
    alias: {"ENGINE": "django.db.backends.sqlite3", "NAME": name}
    for alias, name in [("default", "app.db"), ("local", "local.db")]
}
"""
TESTS = """
from django.db import connection
from django.test import TestCase

class Test(TestCase):
    def test(self):
        connection.cursor().execute("CREATE TABLE t (a)")
"""


def manage(server: RunningServer, *arguments: str, stdin: str = "") -> tuple[str, str]:
    """Run a Django command, and return its output and what follows the first line of its log."""
    pytest.importorskip("django")
    Path("settings.py").write_text(SETTINGS)
    program = command(server.url, sys.executable, "-m", "django", *arguments, "--settings=settings")

    done = subprocess.run(program, input=stdin, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    return done.stdout, done.stderr.partition("\n")[2]


@pytest.mark.slow
def test_django_dbshell(server: RunningServer) -> None:
    sql = """
        CREATE TABLE t (id INTEGER PRIMARY KEY, up REFERENCES t ON DELETE CASCADE);
        INSERT INTO t VALUES (1, NULL), (2, 1);
        DELETE FROM t WHERE id = 1;
        SELECT * FROM t;
    """
    assert manage(server, "dbshell", stdin=sql) == ("2|1\n", "")
    assert on_cluster(server, "SELECT * FROM t") == [(2, 1)]


@pytest.mark.slow
def test_django_dbshell_of_a_local_file(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    os.rename(make_script("#!/bin/sh", 'echo "$@"'), "sqlite3")
    monkeypatch.setenv("PATH", os.getcwd(), prepend=os.pathsep)
    assert manage(server, "dbshell", "--database=local")[0] == "local.db\n"


@pytest.mark.slow
def test_django_tests_end_without_a_warning(server: RunningServer) -> None:
    Path("test_site.py").write_text(TESTS)
    _, log = manage(server, "test")
    assert "Ran 1 test" in log
    assert "pyrqlite" not in log


def start_dbshell(name: str) -> tuple[list[str], dict[str, str]]:
    """Return the command line and the environment of the program that `dbshell` starts."""
    client = pytest.importorskip("django.db.backends.sqlite3.client")
    with mock.patch("subprocess.run") as start:
        client.DatabaseClient(SimpleNamespace(settings_dict={"NAME": name})).runshell(["--bail"])
    return start.call_args.args[0], start.call_args.kwargs["env"]


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("", "?foreign_keys=off"),
        ("?timeout=9", "?timeout=9&foreign_keys=off"),
        ("?foreign_keys=on", "?foreign_keys=on"),
    ],
)
def test_dbshell_has_the_defaults_of_the_sqlite3_program(
    embedded_server: RunningServer, query: str, expected: str
) -> None:
    with redirect("app.db", embedded_server.url + query):
        program, _ = start_dbshell("app.db")
        local_program, _ = start_dbshell("local.db")

    assert program[-4:] == ["shell", embedded_server.url + expected, "--mode=list", "--bail"]
    assert local_program == ["sqlite3", "local.db", "--bail"]


def test_dbshell_in_a_terminal_gets_the_current_password(embedded_server: RunningServer) -> None:
    password = "old"
    url = embedded_server.url.replace("//", "//ann@")

    with (
        redirect("app.db", url, password=lambda: password),
        mock.patch.object(sys.stdout, "isatty", return_value=True),
    ):
        password = "new"
        program, environment = start_dbshell("app.db")

    assert "--mode=table" in program
    assert environment["RQLITE_PASSWORD"] == "new"


def test_dbshell_refuses_a_replaced_file(embedded_server: RunningServer) -> None:
    content = make_file("other.db")

    with redirect("app.db", embedded_server.url):
        Path("app.db").write_bytes(content)
        with pytest.raises(NotSupportedError, match="replaced or written"):
            start_dbshell("app.db")


@pytest.mark.parametrize("user", ["", "ann:secret@"])  # a password makes the command restart
def test_profile(server: RunningServer, user: str) -> None:
    # Like uvicorn, the program restores the earlier handler and raises the signal again.
    program = (
        f"import signal; earlier = signal.signal(15, print); {WRITE}; "
        "signal.signal(15, earlier); signal.raise_signal(15)"
    )
    arguments = command(server.url.replace("//", f"//{user}"), sys.executable, "-c", program)
    arguments.insert(arguments.index("run") + 1, "--profile")
    finished = subprocess.run(arguments, capture_output=True, text=True, timeout=120)

    assert finished.returncode == -signal.SIGTERM
    assert finished.stderr.count("pyrqlite: profile of process") == 1
    assert "CREATE TABLE t (a); INSERT INTO t VALUES (?)" in finished.stderr
