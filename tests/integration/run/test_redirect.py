"""`pyrqlite run` and `redirect()` connect an unmodified `sqlite3` application to a cluster."""

import io
import os
import signal
import sqlite3
import subprocess
import sys
import threading
import venv
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import sqlalchemy

import pyrqlite
from pyrqlite.sqlite3 import redirect
from tests import ROOT
from tests.support.clients import as_process
from tests.support.isolation import in_empty_folder as in_empty_folder
from tests.support.pages import steps
from tests.support.redirecting import WRITE, command, make_file, on_cluster, run
from tests.support.servers import RunningServer

PROGRAM = """
import asyncio, multiprocessing, os, sqlite3, subprocess, sys
import aiosqlite, sqlalchemy

def add(value):
    with sqlite3.Connection("app.db") as connection:
        connection.execute("INSERT INTO t VALUES (?)", (value,))

async def add_later():
    async with aiosqlite.connect("./app.db") as connection:
        await connection.execute("INSERT INTO t VALUES ('aiosqlite')")
        await connection.commit()

if __name__ == "__main__":
    engine = sqlalchemy.create_engine("sqlite:///app.db")
    with engine.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE t (a)")
    asyncio.run(add_later())
    for method in ("spawn", "fork"):
        child = multiprocessing.get_context(method).Process(target=add, args=(method,))
        child.start()
        child.join()
    sqlite3.connect("other.db").execute("CREATE TABLE in_file (a)")
    print(sqlalchemy.inspect(engine).get_table_names(), sys.argv[1:])
    sys.exit(7)
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="needs a POSIX shell, and fork")
def test_a_program_and_its_children(server: RunningServer) -> None:
    Path("program.py").write_text(PROGRAM)
    done = run(server.url, "sh", "-c", '"$0" program.py "$@"', sys.executable, "--database", "--")
    assert (done.returncode, done.stdout) == (7, "['t'] ['--database', '--']\n"), done.stderr
    start, warning = done.stderr.splitlines()
    assert start == f"pyrqlite: {Path('app.db').resolve()} is redirected to {server.url}"
    assert f"has written {Path('other.db').resolve()}," in warning
    assert on_cluster(server, "SELECT a FROM t") == [("aiosqlite",), ("spawn",), ("fork",)]
    assert b"placeholder" in Path("app.db").read_bytes()
    assert b"in_file" in Path("other.db").read_bytes()


def test_messages_if_the_cluster_was_not_used(server: RunningServer) -> None:
    program = "import apsw; apsw.Connection('app.db').execute('CREATE TABLE t (a)')"
    done = run(server.url, sys.executable, "-c", program)
    assert done.returncode != 0
    assert "error: the application has created a local database" in done.stderr

    os.remove("app.db")
    done = run(server.url, sys.executable, "-c", "pass")
    assert done.returncode == 0
    assert "has never opened" in done.stderr
    assert "pysqlite3" not in done.stderr


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")
def test_no_warning_about_a_program_that_closes_its_descriptors(server: RunningServer) -> None:
    # A daemon's imports leave time for a premature report.
    program = f"import os; os.closerange(3, 1024); import sqlalchemy.orm; {WRITE}"
    done = run(server.url, sys.executable, "-c", program)
    assert done.returncode == 0, done.stderr
    assert "warning:" not in done.stderr


@pytest.mark.slow
def test_a_file_with_data_must_be_loaded_first(server: RunningServer) -> None:
    before = make_file("app.db")
    done = run(server.url, sys.executable, "-c", WRITE)
    assert done.returncode == 1
    advice = done.stderr.partition("first: ")[2].split()
    assert advice == ["pyrqlite", "load", server.url, str(Path("app.db").resolve())]
    subprocess.run([sys.executable, "-m", *advice], check=True, capture_output=True)
    assert "move it away" in run(server.url, sys.executable, "-c", WRITE).stderr
    os.rename("app.db", "imported.db")
    assert run(server.url, sys.executable, "-c", WRITE).returncode == 0
    assert on_cluster(server, "SELECT (SELECT count(*) FROM old), a FROM t") == [(0, 1)]
    assert Path("imported.db").read_bytes() == before


@pytest.mark.skipif(sys.platform == "win32", reason="needs POSIX signals")
def test_signals_reach_the_program(embedded_server: RunningServer) -> None:
    program = """if True:
        import signal
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
        print(flush=True)
        print(signal.sigwait([signal.SIGINT]).name, flush=True)
        signal.pause()
    """
    with subprocess.Popen(
        command(embedded_server.url, sys.executable, "-c", program),
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    ) as process:
        assert process.stdout is not None
        process.stdout.readline()
        os.killpg(process.pid, signal.SIGINT)
        assert process.stdout.readline() == b"SIGINT\n"
        process.terminate()
    assert process.returncode == -signal.SIGTERM


@pytest.mark.parametrize(
    ("query", "given", "expected"),
    [
        ("", 100, 100),
        ("?lock_timeout=60", 5000, 60_000),
        ("?lock_timeout=60", 90_000, 90_000),
        ("?lock_timeout=60", 0, 0),
    ],
)
def test_busy_timeout_does_not_shorten_the_wait_in_the_url(
    embedded_server: RunningServer, query: str, given: int, expected: int
) -> None:
    with redirect("app.db", embedded_server.url + query), closing(sqlite3.connect("app.db")) as db:
        assert db.execute(f"PRAGMA busy_timeout = {given}").fetchone() == (expected,)


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("is_redirected", "milliseconds", "remedy"),
    [
        (True, 1, "lock_timeout in the cluster's URL"),
        (True, 0, "increase PRAGMA busy_timeout"),
        (False, 1, "increase PRAGMA busy_timeout"),
    ],
)
def test_lock_error_names_a_remedy_that_works(
    server: RunningServer, is_redirected: bool, milliseconds: int, remedy: str
) -> None:
    name = "app.db" if is_redirected else server.url
    with (
        redirect("app.db", server.url),
        closing(pyrqlite.connect(server.url, autocommit=True, **as_process(1))) as holder,
        closing(pyrqlite.sqlite3.connect(name)) as waiter,
    ):
        holder.execute("BEGIN IMMEDIATE")
        waiter.execute(f"PRAGMA busy_timeout = {milliseconds}")

        with pytest.raises(sqlite3.OperationalError, match=remedy):
            waiter.execute("BEGIN IMMEDIATE")
        holder.rollback()


def test_a_missing_program(embedded_server: RunningServer) -> None:
    done = run(embedded_server.url, "no-such-program")
    assert done.returncode == 127
    assert done.stderr.splitlines()[-1].startswith("pyrqlite: cannot run no-such-program")


def test_the_sitecustomize_of_the_program_runs_too(
    embedded_server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    Path("sitecustomize.py").write_text("import sys; sys.is_customized = True")
    monkeypatch.setenv("PYTHONPATH", os.getcwd(), prepend=os.pathsep)
    done = run(embedded_server.url, sys.executable, "-c", "import sys; print(sys.is_customized)")
    assert done.stdout == "True\n"


def test_the_first_connection_to_the_cluster_imports_the_driver(server: RunningServer) -> None:
    program = """if True:
        import atexit, sqlite3, sys

        @atexit.register  # it runs after the exit handlers of the driver
        def add():
            connection.execute("INSERT INTO t VALUES (1)")
            connection.commit()

        sqlite3.connect("other.db").execute("CREATE TABLE t (a)").connection.close()
        print("pyrqlite.connection" in sys.modules)
        connection = sqlite3.connect("app.db")
        connection.execute("CREATE TABLE t (a)")
        print("pyrqlite.connection" in sys.modules)
    """
    done = run(server.url, sys.executable, "-c", program)
    assert done.stdout.split() == ["False", "True"], done.stderr
    assert on_cluster(server, "SELECT a FROM t") == [(1,)]


@pytest.mark.skipif(sys.platform == "win32", reason="needs a POSIX shell")
def test_python_without_the_driver_fails_instead_of_using_the_file(
    embedded_server: RunningServer,
) -> None:
    venv.create("bare")
    only_first = 'PYTHONPATH="${PYTHONPATH%%:*}" exec bare/bin/python -c "$0"'
    done = run(embedded_server.url, "sh", "-c", only_first, WRITE)
    assert done.returncode == 1
    assert "install it in the application's Python environment" in done.stderr
    assert "pipx" not in done.stderr
    assert not Path("app.db").exists() or b"placeholder" in Path("app.db").read_bytes()


def test_a_program_that_redirects_itself(server: RunningServer) -> None:
    program = f"""if True:
        import atexit, sqlite3, subprocess, sys

        def add():
            sqlite3.connect("app.db").executescript("CREATE TABLE IF NOT EXISTS t (a); INSERT INTO t VALUES (1)")

        atexit.register(add)
        from pyrqlite.sqlite3 import redirect
        redirect("app.db", "{server.url}")
        if not sys.argv[1:]:
            subprocess.run([sys.executable, __file__, "child"], check=True)
    """
    Path("program.py").write_text(program)
    done = subprocess.run([sys.executable, "program.py"], capture_output=True, text=True)
    assert (done.returncode, len(done.stderr.splitlines())) == (0, 1), done.stderr
    assert on_cluster(server, "SELECT a FROM t") == [(1,), (1,)]
    assert b"placeholder" in Path("app.db").read_bytes()


def test_first_statement_during_interpreter_shutdown(embedded_server: RunningServer) -> None:
    program = """if True:
        import sqlite3

        class Store:
            def __del__(self):
                self.connection.execute("SELECT 1")

        store = Store()
        store.connection = sqlite3.connect("app.db")
    """
    assert run(embedded_server.url, sys.executable, "-c", program).returncode == 0


def test_a_program_that_becomes_another_user(
    embedded_server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    with redirect("app.db", embedded_server.url), monkeypatch.context() as patch:
        patch.setattr(os, "remove", Mock(side_effect=PermissionError))
        with closing(sqlite3.connect("app.db")) as connection:
            assert connection.execute("SELECT 1").fetchall() == [(1,)]


def test_all_paths_to_the_file_are_redirected(
    server: RunningServer, capsys: pytest.CaptureFixture[str]
) -> None:
    path, before = Path("a b.db").resolve(), (sqlite3.connect, sqlite3.Connection, {**os.environ})
    alias = b"A B.DB"
    if sys.platform != "win32":  # symbolic links need a privilege on Windows
        os.symlink(path, alias := b"link.db")
    with redirect("a b.db", server.url):
        with closing(sqlite3.dbapi2.connect(path, 1.0)) as connection:
            connection.execute("CREATE TABLE t (a)")
            assert connection.execute("PRAGMA database_list").fetchall() == [(0, "main", str(path))]
            assert connection.execute("SELECT file FROM pragma_database_list").fetchall() == [
                (str(path),)
            ]
        for name in (alias, "./a b.db", path.as_uri(), "file:a%20b.db?mode=ro"):
            with closing(sqlite3.connect(name, uri=True)) as connection:
                assert connection.execute("SELECT * FROM t").fetchall() == []
                if name == "file:a%20b.db?mode=ro":
                    with pytest.raises(sqlite3.OperationalError, match="readonly"):
                        connection.execute("INSERT INTO t VALUES (1)")
        with pytest.raises(pyrqlite.InterfaceError, match="already redirected"):
            redirect("other.db", server.url)
        with pytest.raises(sqlite3.OperationalError, match="before you import"):
            before[0](path)
    assert (sqlite3.connect, sqlite3.Connection, {**os.environ}) == before
    assert "warning" not in capsys.readouterr().err


@pytest.mark.parametrize("name", ["app.db", "file.db"])
def test_subclasses_that_name_their_base_class(server: RunningServer, name: str) -> None:
    with redirect("app.db", server.url):

        class Eager(sqlite3.Cursor):
            def execute(self, sql: str, parameters: Any = (), /) -> Any:
                sqlite3.Cursor.execute(self, sql, parameters)
                return sqlite3.Cursor.fetchall(self)

        class Own(sqlite3.Connection):
            def __init__(self, stem: str) -> None:
                sqlite3.Connection.__init__(self, f"{stem}.db", isolation_level=None)

        with closing(Own(name.removesuffix(".db"))) as own, closing(sqlite3.connect(name)) as plain:
            own.executescript("CREATE TABLE t (a); INSERT INTO t VALUES (1)")
            assert own.cursor(Eager).execute("SELECT a FROM t") == [(1,)]
            assert Eager(plain).execute("SELECT a FROM t") == [(1,)]
            assert (own.isolation_level, type(plain)) == (None, sqlite3.Connection)
            assert isinstance(plain.execute("SELECT 1"), sqlite3.Cursor)
    assert (b"placeholder" in Path(name).read_bytes()) == (name == "app.db")


def test_backups_between_a_file_and_the_cluster(server: RunningServer) -> None:
    make_file("file.db")
    with (
        redirect("app.db", server.url),
        closing(sqlite3.connect("file.db")) as file,
        closing(sqlite3.connect("app.db")) as cluster,
        closing(sqlite3.connect(":memory:")) as memory,
    ):
        file.backup(cluster)
        cluster.executescript("INSERT INTO old VALUES (1)")
        cluster.backup(memory)
        assert memory.execute("SELECT name, a FROM sqlite_master, old").fetchall() == [("old", 1)]


def test_application_backs_up_the_path_in_its_url(server: RunningServer) -> None:
    path = os.path.abspath("app.db")
    with redirect(path, server.url):
        engine = sqlalchemy.create_engine(f"sqlite:///{path}", poolclass=sqlalchemy.NullPool)
        with engine.begin() as connection:
            connection.exec_driver_sql("CREATE TABLE note AS SELECT 'kept'")

        with (
            closing(sqlite3.connect(str(engine.url.database))) as source,
            closing(sqlite3.connect("copy.db")) as copy,
        ):
            source.backup(copy)

    assert on_cluster(server, "SELECT * FROM note") == [("kept",)]
    with closing(sqlite3.connect("copy.db")) as copy:
        assert copy.execute("SELECT * FROM note").fetchall() == [("kept",)]


def test_documentation_example(server: RunningServer) -> None:
    page = ROOT / "docs/run.md"
    [example] = [step.text for step in steps(page) if step.language == "py"]
    exec(example.replace("http://localhost:4001", server.url), {})
    assert on_cluster(server, "SELECT * FROM visit") == []


def test_one_warning_for_each_other_file_that_is_written(
    server: RunningServer, capsys: pytest.CaptureFixture[str]
) -> None:
    make_file("read.db")
    make_file("wal.db")
    with redirect("app.db", server.url):
        for number in range(3):
            for name in ("app.db", "file:often.db?mode=rwc", ":memory:"):
                with closing(sqlite3.connect(name, uri=True)) as connection:
                    connection.execute(f"CREATE TABLE t{number} (a)")
        assert capsys.readouterr().err.count("often.db") == 1
        reader, writer = sqlite3.connect("read.db"), sqlite3.Connection("wal.db")
        reader.execute("SELECT * FROM old")
        writer.execute("CREATE TABLE t (a)")
        make_file("temporary.db")
        os.remove("temporary.db")
    reader.close()
    writer.close()
    [warning] = capsys.readouterr().err.splitlines()
    assert "wal.db" in warning


def test_only_a_cluster_can_be_the_target() -> None:
    with pytest.raises(pyrqlite.InterfaceError, match="must start with http"):
        redirect("app.db", ":memory:")


def test_no_warning_if_an_in_memory_database_has_replaced_the_file(
    embedded_server: RunningServer, capsys: pytest.CaptureFixture[str]
) -> None:
    with redirect("app.db", embedded_server.url):
        sqlite3.connect(":memory:").close()

    assert "warning:" not in capsys.readouterr().err


def test_warning_about_an_unused_file_names_pysqlite3(
    embedded_server: RunningServer,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    Path("pysqlite3.py").touch()
    monkeypatch.syspath_prepend(os.getcwd())

    redirect("app.db", embedded_server.url).close()

    assert "uninstall pysqlite3" in capsys.readouterr().err


def test_repeated_redirection_starts_no_thread(server: RunningServer) -> None:
    with redirect("app.db", server.url):
        before = set(threading.enumerate())
        with redirect("app.db", server.url):
            started = set(threading.enumerate()) - before

    assert not [thread for thread in started if "placeholder" in thread.name]


def test_another_librarys_wrapper_of_open_is_kept(
    embedded_server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    opened = []
    standard_open = open

    def recording_open(file: Any, *arguments: Any, **options: Any) -> Any:
        opened.append(os.fspath(file) if isinstance(file, Path) else file)
        return standard_open(file, *arguments, **options)

    monkeypatch.setattr(io, "open", recording_open)
    with redirect("app.db", embedded_server.url):
        Path("note.txt").write_text("kept")

    assert "note.txt" in opened
