"""A helper process serves a `file:` database, so the application can open the file too."""

import os
import shutil
import signal
import socket
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

import pyrqlite
import pyrqlite.sqlite3
from rqlite_embedded import EmbeddedServer, helper, open_database
from tests.support.guard_inputs import SLOW_QUERY
from tests.support.isolation import in_empty_folder as in_empty_folder
from tests.support.rqlited import free_port, wait_until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="finds processes in /proc")

NOTES = "SELECT body FROM note"


@pytest.fixture
def connection() -> Iterator[pyrqlite.Connection]:
    with closing(pyrqlite.connect("file:app.db", autocommit=True)) as opened:
        opened.execute("CREATE TABLE note (body)")
        yield opened


def helpers(path: str | Path = "app.db") -> list[int]:
    """Return the IDs of the running helper processes for a file."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        try:
            words = (process / "cmdline").read_text(errors="replace").split("\0")
        except OSError:  # it has just ended
            continue
        if os.path.realpath(path) in words and "-c" in words:
            found.append(int(process.name))
    return found


def python(script: str) -> str:
    finished = subprocess.run(
        [sys.executable, "-c", script], capture_output=True, text=True, timeout=120
    )
    assert finished.stderr == ""
    return finished.stdout


def notes_in(path: str) -> list[Any]:
    with closing(sqlite3.connect(path)) as file:
        return [body for (body,) in file.execute(NOTES)]


def notes_in_a_copy() -> list[Any]:
    """Return the rows that the file has without its WAL."""
    return notes_in(shutil.copy("app.db", "copy.db"))


@pytest.mark.main
def test_sqlite3_attach_and_copies_lose_no_commit(connection: pyrqlite.Connection) -> None:
    assert notes_in("app.db") == []
    connection.execute("INSERT INTO note VALUES ('after a read')")

    with closing(sqlite3.connect(":memory:", isolation_level=None)) as other:
        other.execute("ATTACH 'app.db' AS app")
        other.execute("INSERT INTO note VALUES ('attached')")
    shutil.copy("app.db", "backup.db")
    connection.execute("INSERT INTO note VALUES ('after a copy')")

    os.kill(*helpers(), signal.SIGKILL)
    expected = ["after a read", "attached", "after a copy"]
    assert notes_in("app.db") == expected
    assert [body for (body,) in connection.execute(NOTES)] == expected


def test_another_process_needs_no_busy_timeout(connection: pyrqlite.Connection) -> None:
    connection.execute("INSERT INTO note VALUES ('ours')")
    python(
        "import sqlite3; browser = sqlite3.connect('app.db', timeout=0, isolation_level=None)\n"
        "browser.execute('INSERT INTO note SELECT count(*) FROM note'); browser.close()"
    )
    assert connection.execute(NOTES).fetchall() == [("ours",), (1,)]


def test_last_close_leaves_a_complete_file_and_nothing_open() -> None:
    descriptors = []
    for number in range(2):
        first = pyrqlite.connect("file:app.db", autocommit=True)
        with closing(pyrqlite.connect("file:app.db", autocommit=True)) as second:
            second.execute("CREATE TABLE note AS SELECT ? AS body", [number])

        first.close()
        assert not list(Path().glob("app.db-[sw]*"))
        assert notes_in_a_copy() == [number]
        os.remove("app.db")
        descriptors.append(len(os.listdir("/dev/fd")))
    assert descriptors[1] <= descriptors[0]


START = """
import os, signal, sys, pyrqlite
connection = pyrqlite.connect("file:app.db", autocommit=True)
connection.execute("CREATE TABLE note AS SELECT 'kept' AS body")
"""


def test_exit_without_close_leaves_a_complete_file() -> None:
    subprocess.run([sys.executable, "-c", START], check=True, timeout=120)
    assert notes_in_a_copy() == ["kept"]
    wait_until(lambda: not helpers(), what="the helper has ended")


@pytest.mark.parametrize(
    "end",
    [
        "os.kill(os.getpid(), signal.SIGKILL)",
        "os.execvp('cat', ['cat'])",
        "os.fork() and os._exit(0); sys.stdin.read()",
    ],
    ids=["kill", "exec", "daemon"],
)
def test_helper_ends_with_its_application(end: str) -> None:
    script = f"{START}print(flush=True); {end}"
    command = [sys.executable, "-c", script]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as application:
        assert application.stdout is not None
        application.stdout.readline()
        wait_until(lambda: not helpers(), what="the helper has ended")
    assert notes_in_a_copy() == ["kept"]


def test_ctrl_c_and_a_childs_exit_leave_the_helper_running() -> None:
    script = f"""{START}
address = open("app.db-lock").read().split()[1:]
signal.signal(signal.SIGINT, lambda *_: None)
os.killpg(0, signal.SIGINT)
if not os.fork():
    sys.exit()
os.wait()
connection.execute("INSERT INTO note VALUES ('later')")
print(open("app.db-lock").read().split()[1:] == address)
"""
    assert python(f"import os; os.setsid(){script}") == "True\n"


def test_close_spares_a_descriptor_that_a_daemon_has_reused() -> None:
    script = f"""{START}
import socket
os.closerange(3, 100)
pairs = [socket.socketpair() for _ in range(10)]
connection.close()
for one, other in pairs:
    one.send(b"a"), other.send(b"b")
print("open")
"""
    assert python(script) == "open\n"


def test_close_stops_the_helper_although_a_child_has_its_socket() -> None:
    script = f"""{START}
import ctypes
reader, writer = os.pipe()
if not ctypes.PyDLL(None).fork():  # as in a server written in C, no fork handler runs
    os.close(writer)
    os._exit(len(os.read(reader, 1)))
signal.alarm(60)
connection.close()
print(os.path.exists("app.db-wal"))
"""
    assert python(script) == "False\n"


def test_helper_ignores_the_variables_that_its_application_ignores() -> None:
    environment = {**os.environ, "PYTHONHOME": os.getcwd()}
    subprocess.run([sys.executable, "-E", "-c", START], env=environment, check=True, timeout=120)
    assert notes_in_a_copy() == ["kept"]


def test_helper_keeps_no_port_of_its_application() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.set_inheritable(True)
        address = listener.getsockname()
        connection = pyrqlite.connect("file:app.db")

    with closing(connection), socket.create_server(address) as again:
        assert again.getsockname() == address


def test_new_helper_opens_the_same_file_after_chdir(
    connection: pyrqlite.Connection, tmp_path: Path
) -> None:
    [pid] = helpers()
    os.kill(pid, signal.SIGTERM)
    wait_until(lambda: not helpers(), what="the helper has ended")
    assert not Path("app.db-wal").exists()

    os.mkdir("elsewhere")
    os.chdir("elsewhere")
    connection.execute("INSERT INTO note VALUES ('later')")
    assert notes_in(str(tmp_path / "app.db")) == ["later"]


def test_applications_modules_do_not_reach_the_helper(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("secrets.py", "sitecustomize.py"):
        Path(name).write_text("raise SystemExit")
    monkeypatch.setenv("PYTHONPATH", os.getcwd())
    monkeypatch.syspath_prepend(os.getcwd())

    with closing(pyrqlite.connect("file:app.db")) as connection:
        assert connection.execute("SELECT 1").fetchall() == [(1,)]


def test_own_helper_has_no_timeout() -> None:
    count = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 300000)"
    with closing(pyrqlite.connect("file:app.db", autocommit=True, timeout=0.01)) as connection:
        assert connection.execute(f"{count} SELECT count(*) FROM n").fetchall() == [(300000,)]


def test_timeout_applies_once_another_process_serves_the_file(
    connection: pyrqlite.Connection,
) -> None:
    os.kill(*helpers(), signal.SIGTERM)
    wait_until(lambda: not helpers(), what="the helper has ended")

    with open_database("app.db"):
        assert connection.execute(NOTES).fetchall() == []
        with pytest.raises(pyrqlite.OperationalError, match="timed out"):
            connection.execute(SLOW_QUERY, timeout=0.05)


def test_another_process_opens_the_file_while_the_helper_starts(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    posix_spawn = os.posix_spawn

    def spawn_late(*arguments: Any, **options: Any) -> int:
        stack.enter_context(open_database("app.db"))
        return posix_spawn(*arguments, **options)

    monkeypatch.setattr(os, "posix_spawn", spawn_late)
    with ExitStack() as stack, closing(pyrqlite.connect("file:app.db")) as connection:
        assert connection.execute("SELECT 1").fetchall() == [(1,)]
        assert helpers() == []


def test_file_that_is_no_database_has_the_error_code_of_sqlite() -> None:
    Path("app.db").write_text("These are notes, and no database.")
    with pytest.raises(pyrqlite.OperationalError, match="not a database") as caught:
        pyrqlite.connect("file:app.db")
    assert (caught.value.sqlite_errorname, caught.value.sqlite_errorcode) == ("SQLITE_NOTADB", 26)


def test_interrupted_query_keeps_the_helper() -> None:
    with closing(pyrqlite.sqlite3.connect("app.db")) as connection:
        before = helpers()
        calls = iter(range(1000))
        connection.set_progress_handler(lambda: next(calls) > 3, 1000)
        with pytest.raises(sqlite3.OperationalError, match="interrupted"):
            connection.execute(SLOW_QUERY)

        connection.set_progress_handler(None, 0)
        assert connection.execute("SELECT 1").fetchall() == [(1,)]
        assert helpers() == before
        assert next(calls) < 20


@pytest.mark.parametrize("settings", [{"fks": True}, {"extensions_path": Path("missing.so")}])
def test_invalid_settings(settings: dict[str, Any]) -> None:
    with pytest.raises(pyrqlite.InterfaceError, match=r"embedded option.*(fks|missing)"):
        pyrqlite.connect("file:app.db", embedded=settings)
    assert helpers() == []


def test_helper_that_cannot_start(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(helper, "_PROGRAM", "pass")
    with pytest.raises(pyrqlite.OperationalError, match="helper process has ended"):
        pyrqlite.connect("file:app.db")


@pytest.mark.parametrize("victim", ["first process", "helper"])
def test_helper_that_is_killed_while_it_starts_is_started_again(monkeypatch, victim) -> None:
    die = "os.path.exists('once') or (open('once', 'x'), os.kill(os.getpid(), 9)); "
    place = "os.closerange" if victim == "first process" else "serve(*"
    monkeypatch.setattr(helper, "_PROGRAM", helper._PROGRAM.replace(place, die + place))

    with closing(pyrqlite.connect("file:app.db")) as connection:
        assert connection.execute("SELECT 1").fetchall() == [(1,)]
    assert Path("once").exists()


def test_helper_lingers_with_its_file_closed() -> None:
    with closing(sqlite3.connect("backup.db")) as backup:
        backup.executescript("CREATE TABLE note (body); INSERT INTO note VALUES ('restored')")
    with closing(pyrqlite.connect("file:app.db", autocommit=True)) as connection:
        connection.execute("CREATE TABLE note AS SELECT 'first' AS body")
        before = helpers()

    shutil.copy("backup.db", "app.db")  # in place
    with closing(pyrqlite.connect("file:app.db", autocommit=True)) as connection:
        assert connection.execute(NOTES).fetchall() == [("restored",)]
        assert helpers() == before


def test_lingering_helper_ends_and_is_replaced(monkeypatch) -> None:
    hurry = "sys.modules['rqlite_embedded.lingering'].LINGER_SECONDS = 0.05; serve(*"
    monkeypatch.setattr(helper, "_PROGRAM", helper._PROGRAM.replace("serve(*", hurry))
    for _ in range(2):
        with closing(pyrqlite.connect("file:app.db")) as connection:
            assert connection.execute("SELECT 1").fetchall() == [(1,)]
        wait_until(lambda: not helpers(), what="the helper has ended")


def test_program_that_waits_for_all_its_children_ends() -> None:
    script = f"""{START}
signal.alarm(60)
os.fork() or os._exit(0)
try:
    while True:
        os.wait()
except ChildProcessError:
    print(connection.execute("{NOTES}").fetchall())
"""
    assert python(script) == "[('kept',)]\n"


def test_process_that_adopts_orphans_is_left_no_zombie() -> None:
    script = f"""import ctypes; ctypes.CDLL(None).prctl(36, ctypes.c_ulong(1)){START}
from pyrqlite._database.state.database import forget_clusters
connection.close()
forget_clusters()
try:
    print(os.waitpid(-1, os.WNOHANG))
except ChildProcessError:
    print("no child")
"""
    assert python(script) == "no child\n"


@pytest.mark.every_case
@pytest.mark.parametrize("is_deleted", [False, True])
def test_close_after_chdir_spares_the_other_connections(connection, tmp_path, is_deleted) -> None:
    other = pyrqlite.connect("file:app.db")
    os.mkdir("elsewhere")
    os.chdir("elsewhere")
    if is_deleted:
        os.rmdir(tmp_path / "elsewhere")
    other.close()

    os.chdir(tmp_path)
    connection.execute("INSERT INTO note VALUES ('later')")
    with closing(pyrqlite.connect("file:app.db")) as new:
        assert new.execute(NOTES).fetchall() == [("later",)]


@pytest.mark.parametrize("target", ["file:app.db", ":memory:", "http://127.0.0.1:1"])
def test_subinterpreter_is_told_what_to_do(target) -> None:
    script = f"""from concurrent import interpreters
try:
    interpreters.create().exec("import pyrqlite; pyrqlite.connect({target!r})")
except interpreters.ExecutionFailed as failure:
    print(failure.excinfo.msg)
"""
    message = python(script)
    assert message.startswith("pyrqlite cannot run in a subinterpreter")
    assert "use a thread or a process" in message


def test_frozen_application(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    with pytest.raises(pyrqlite.NotSupportedError, match="frozen: start an EmbeddedServer"):
        pyrqlite.connect("file:app.db")

    with EmbeddedServer("file:app.db") as server:
        for target in (server.url, ":memory:", "file::memory:"):
            with closing(pyrqlite.connect(target)) as connection:
                assert connection.execute("SELECT 1").fetchall() == [(1,)]


def test_server_that_embeds_python(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(sys, "executable", str(tmp_path / "uwsgi"))
    with closing(pyrqlite.connect("file:app.db")) as connection:
        assert connection.execute("SELECT 1").fetchall() == [(1,)]

    monkeypatch.setattr(sys, "base_exec_prefix", str(tmp_path))
    with pytest.raises(pyrqlite.NotSupportedError, match=r"python3\S+ does not exist"):
        pyrqlite.connect("file:other.db")


@pytest.mark.parametrize(
    "request_text", [b"nonsense\r\n", b"GET /status HTTP/1.1\r\nno colon\r\n\r\n"]
)
def test_malformed_request_ends_only_its_connection(
    connection: pyrqlite.Connection, request_text: bytes
) -> None:
    port = int(Path("app.db-lock").read_text().split()[-2].rpartition(":")[2])
    with socket.create_connection(("127.0.0.1", port)) as client, client.makefile("rb") as response:
        client.sendall(request_text)
        assert response.read()[:12] in (b"", b"HTTP/1.1 400")
    assert connection.execute(NOTES).fetchall() == []


SITE = """
import pyrqlite
connection = pyrqlite.connect("file:app.db", autocommit=True)
connection.execute("CREATE TABLE IF NOT EXISTS note (body)")
connection.execute("INSERT INTO note VALUES ('started')")
print("started", flush=True)

SECRET_KEY = "test"
ALLOWED_HOSTS = ["127.0.0.1"]
application = print
"""


@pytest.mark.slow
@pytest.mark.parametrize("server", ["gunicorn", "django"])
def test_no_helper_outlives_a_reload(server: str) -> None:
    pytest.importorskip(server)
    address = f"127.0.0.1:{free_port()}"
    if server == "gunicorn":
        arguments = ["--bind", address, "my_site"]
        Path("my_site.py").write_text(SITE)
    else:
        arguments = ["runserver", address, "--settings", "my_site"]
        # The process that watches the server loads the settings too.
        guard = "import os\nif os.environ.get('RUN_MAIN'):"
        Path("my_site.py").write_text(guard + SITE.replace("\n", "\n    ", 5))

    command = [sys.executable, "-m", server, *arguments]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            assert "started\n" in process.stdout
            [first] = helpers()

            def reload() -> bool:
                os.utime("my_site.py")  # Django misses a change before its first scan
                return first not in helpers()

            if server == "gunicorn":
                process.send_signal(signal.SIGHUP)
            wait_until(reload, what="the first helper has ended")
            assert "started\n" in process.stdout
        finally:
            process.terminate()

    wait_until(lambda: not helpers(), what="every helper has ended")
    assert notes_in_a_copy()[:2] == ["started", "started"]


# Two threads use the driver and two use `sqlite3`. Each prints its commits once they return.
MOVER = """
from sqlite3 import connect
import itertools, os, sys, threading, traceback, pyrqlite

def move(connection, name, number):
    pair = (number % 100, 100 + number * 7 % 100)
    connection.execute("UPDATE account SET money = money + iif(id < 100, 1, -1) WHERE id IN (?, ?)", pair)
    connection.execute("INSERT INTO entry VALUES (?)", [f"{name}-{number}"])
    connection.commit()
    os.write(1, f"{name}-{number}\\n".encode())

def through_driver(name):
    connection = pyrqlite.connect("file:app.db", isolation_level="IMMEDIATE", timeout=120)
    for number in itertools.count():
        try:
            move(connection, name, number)
        except pyrqlite.OperationalError as error:  # the other library has won
            if not str(error.sqlite_errorname).startswith("SQLITE_BUSY"):
                raise
            connection.rollback()

def through_sqlite3(name):
    for number in itertools.count():
        connection = connect("app.db", timeout=120)
        move(connection, name, number)
        copy = connect(":memory:")
        connection.backup(copy)
        connection.close()
        assert copy.execute("SELECT sum(money) FROM account").fetchone() == (0,)
        copy.close()

def fail(failure):
    traceback.print_exception(failure.exc_value)
    os._exit(1)

threading.excepthook = fail
for thread, kind in enumerate(["driver", "sqlite3"] * 2):
    work = through_driver if kind == "driver" else through_sqlite3
    threading.Thread(target=work, args=[f"{kind}-{sys.argv[1]}-{thread}"]).start()
"""
KILLS = 4
COMMITS_PER_KILL = 10


@pytest.mark.slow
def test_threads_and_processes_use_both_libraries_while_they_are_killed() -> None:
    with closing(sqlite3.connect("app.db")) as setup, setup:
        setup.execute("PRAGMA journal_mode = WAL")
        setup.execute("CREATE TABLE account (id INTEGER PRIMARY KEY, money, filler)")
        setup.execute("CREATE TABLE entry (id PRIMARY KEY)")
        setup.executemany("INSERT INTO account VALUES (?, 0, zeroblob(2000))", zip(range(200)))

    def start(number: int) -> subprocess.Popen[bytes]:
        return subprocess.Popen([sys.executable, "-c", MOVER, str(number)], stdout=log)

    def acknowledged() -> list[str]:
        return Path("log").read_text().split("\n")[:-1]

    def wait_for_commits() -> None:
        before = len(acknowledged())

        def has_enough() -> bool:
            assert [mover.poll() for mover in movers] == [None, None]
            kinds = [name.partition("-")[0] for name in acknowledged()[before:]]
            return min(kinds.count("driver"), kinds.count("sqlite3")) >= COMMITS_PER_KILL

        wait_until(has_enough, what="both libraries have committed")

    with open("log", "ab") as log:
        movers = [start(0), start(1)]
        try:
            for number in range(KILLS):
                wait_for_commits()
                if number % 2:
                    for pid in helpers():
                        os.kill(pid, signal.SIGKILL)
                else:
                    with movers.pop(0) as oldest:
                        oldest.kill()
                    movers.append(start(2 + number))
            wait_for_commits()
        finally:
            for mover in movers:
                mover.kill()
                mover.wait()

    wait_until(lambda: not helpers(), what="every helper has ended")
    with closing(sqlite3.connect("app.db")) as file:
        assert file.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        stored = {name for (name,) in file.execute("SELECT id FROM entry")}
        assert stored >= set(acknowledged())
        moved = file.execute("SELECT sum(money), sum(abs(money)) FROM account").fetchone()
        assert moved == (0, 2 * len(stored))


def test_last_process_to_close_completes_a_file_that_another_serves() -> None:
    with closing(pyrqlite.connect("file:app.db", autocommit=True)) as connection:
        connection.execute("CREATE TABLE first (a)")
        python(START)  # it ends without `close`
        assert not Path("app.db-wal").exists()
        assert notes_in_a_copy() == ["kept"]
        assert connection.execute(NOTES).fetchall() == [("kept",)]
