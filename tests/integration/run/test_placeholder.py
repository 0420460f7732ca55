"""An application that deletes or replaces its redirected file never silently sees the old rows."""

import errno
import io
import os
import shutil
import sqlite3
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from threading import Barrier
from unittest.mock import Mock

import pytest

import pyrqlite
from pyrqlite._database.state.database import forget_clusters
from pyrqlite._facade.database_paths import size_of
from pyrqlite._facade.placeholder_file import hold, is_awaited, state_of
from pyrqlite.sqlite3 import redirect
from rqlite_embedded import EmbeddedServer
from tests.support.isolation import in_empty_folder as in_empty_folder
from tests.support.meter import measure
from tests.support.redirecting import WRITE, command, make_file, on_cluster, run
from tests.support.rqlited import wait_until
from tests.support.servers import RunningServer

FILE = Path("app.db")
WITNESS = Path(".app.db-pyrqlite")


def execute(sql: str = "SELECT a FROM t", path: Path = FILE) -> list[object]:
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        return connection.execute(sql).fetchall()


def overwrite_with(name: str) -> None:
    """Replace the file's contents as `cp` does. A copy with `shutil` would be refused at once."""
    FILE.write_bytes(Path(name).read_bytes())


def change_elsewhere(server: RunningServer, sql: str) -> None:
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.execute(sql)


def opens(attempt: Callable[[], object]) -> bool:
    try:
        attempt()
    except FileNotFoundError:
        return False
    return True


def after_deletion(make: Callable[[], object]) -> None:
    FILE.unlink()
    make()


@pytest.fixture
def filled_server(server: RunningServer) -> RunningServer:
    """A cluster with one table, and a placeholder file from an earlier run."""
    with redirect(FILE, server.url):
        execute("CREATE TABLE t AS SELECT 1 AS a")
    os.utime(FILE, (1e9, 1e9))
    return server


def test_placeholder_cannot_be_opened_or_loaded(
    filled_server: RunningServer,
) -> None:
    assert b"pyrqlite backup" in FILE.read_bytes()
    with pytest.raises(sqlite3.DatabaseError, match="not a database"):
        execute("PRAGMA integrity_check")
    shutil.copy(FILE, "backup.db")
    with (
        closing(pyrqlite.connect(filled_server.url)) as connection,
        pytest.raises(pyrqlite.ProgrammingError, match="placeholder"),
    ):
        connection.admin.load("backup.db")
    assert on_cluster(filled_server, "SELECT a FROM t") == [(1,)]


@pytest.mark.parametrize(
    ("change", "advice"),
    [
        (FILE.unlink, "To start over"),
        (lambda: shutil.move(FILE, "old.db"), "To start over"),
        (lambda: FILE.write_bytes(b""), "To start over"),
        (lambda: after_deletion(FILE.touch), "To start over"),
        (lambda: overwrite_with("backup.db"), "To restore a backup"),
        (lambda: os.replace("backup.db", FILE), "To restore a backup"),
        (lambda: after_deletion(lambda: shutil.move("backup.db", FILE)), "To restore a backup"),
        (lambda: overwrite_with("other.db"), "pyrqlite load http"),
        (lambda: os.replace("other.db", FILE), "pyrqlite load http"),
    ],
)
def test_a_modified_placeholder_is_refused(
    filled_server: RunningServer,
    change: Callable[[], object],
    advice: str,
    capsys: pytest.CaptureFixture[str],
) -> None:
    make_file("other.db")
    shutil.copyfile(FILE, "backup.db")  # a copy of the placeholder, as `cp` makes it
    with redirect(FILE, filled_server.url):
        execute()
        os.utime(FILE, (1e9, 1e9))  # file timestamps are coarse
        change()
        for _ in range(2):
            with pytest.raises(sqlite3.NotSupportedError, match=advice):
                execute()
    assert "warning" in capsys.readouterr().err
    assert on_cluster(filled_server, "SELECT a FROM t") == [(1,)]


@pytest.mark.parametrize("delete", [FILE.unlink, lambda: FILE.write_bytes(b"")])
def test_deletion_between_runs_is_refused_until_its_remedy(
    filled_server: RunningServer, delete: Callable[[], object]
) -> None:
    delete()
    for _ in range(2):
        with pytest.raises(pyrqlite.OperationalError, match=f"delete .*{WITNESS} and start"):
            redirect(FILE, filled_server.url)

    WITNESS.unlink()
    with redirect(FILE, filled_server.url):
        assert execute() == [(1,)]


def test_deletion_is_forgotten_once_the_cluster_is_empty(filled_server: RunningServer) -> None:
    FILE.unlink()
    change_elsewhere(filled_server, "DROP TABLE t")
    with redirect(FILE, filled_server.url):
        assert not FILE.exists()

    change_elsewhere(filled_server, "CREATE TABLE t AS SELECT 2 AS a")
    with redirect(FILE, filled_server.url):
        assert execute() == [(2,)]


def test_copied_witness_does_not_count(filled_server: RunningServer) -> None:
    os.mkdir("image")
    shutil.copy(WITNESS, "image")

    with redirect("image/app.db", filled_server.url):
        assert execute(path=Path("image/app.db")) == [(1,)]


@pytest.mark.main
def test_restored_file_is_refused_until_it_is_moved(filled_server: RunningServer) -> None:
    restored = make_file("backup.db")
    overwrite_with("backup.db")

    with pytest.raises(pyrqlite.OperationalError, match=r"move it away.*pyrqlite load http"):
        redirect(FILE, filled_server.url)
    assert FILE.rename("old.db").read_bytes() == restored

    with redirect(FILE, filled_server.url):
        assert execute() == [(1,)]


def test_copying_a_template_over_the_file_is_refused(server: RunningServer) -> None:
    make_file("template.db")
    with redirect(FILE, server.url):
        overwrite_with("template.db")
        with pytest.raises(sqlite3.NotSupportedError, match="pyrqlite load"):
            execute()


def test_advice_to_load_keeps_the_user_and_options(server: RunningServer) -> None:
    make_file(str(FILE))
    url = server.url.replace("//", "//ann:s3cret@") + "?timeout=9"

    with pytest.raises(pyrqlite.OperationalError, match="Load the file first") as caught:
        redirect(FILE, url)

    assert url.replace(":s3cret", "") in str(caught.value)
    assert "s3cret" not in str(caught.value)


def test_table_of_sqlean_does_not_fill_the_cluster(server: RunningServer) -> None:
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.execute("CREATE TABLE sqlean_define (name text primary key, type, body)")

    with redirect(FILE, server.url):
        assert not FILE.exists()

    make_file(str(FILE))
    with pytest.raises(pyrqlite.OperationalError, match="Load the file first"):
        redirect(FILE, server.url)


def test_table_of_sqlean_does_not_fill_an_offline_replica() -> None:
    with EmbeddedServer(None) as server:
        url = f"{server.url}?replica=copy.db&level=none&retry_timeout=0.1"
        with closing(pyrqlite.connect(url, autocommit=True)) as connection:
            connection.execute("CREATE TABLE sqlean_define (name text primary key, type, body)")
            assert connection.replica is not None
            assert connection.replica.wait(timeout=60)
    forget_clusters()

    make_file(str(FILE))
    with pytest.raises(pyrqlite.OperationalError):
        redirect(FILE, url)


def test_file_with_only_the_table_of_sqlean_needs_no_load(server: RunningServer) -> None:
    with closing(sqlite3.connect(FILE)) as file:
        file.execute("CREATE TABLE sqlean_define (name text primary key, type, body)")

    with redirect(FILE, server.url), closing(sqlite3.connect(FILE)) as connection:
        assert connection.execute("SELECT name FROM sqlite_schema").fetchall() == []
        connection.execute("CREATE TABLE t AS SELECT 1 AS a")

    with redirect(FILE, server.url):
        assert execute() == [(1,)]


def test_touch_and_chmod_change_nothing(
    filled_server: RunningServer, capsys: pytest.CaptureFixture[str]
) -> None:
    with redirect(FILE, filled_server.url):
        FILE.touch()
        assert execute() == [(1,)]
        FILE.chmod(0o600)
        FILE.open("a").close()
        assert execute() == [(1,)]
    assert "warning" not in capsys.readouterr().err


def test_file_may_be_deleted_if_the_database_has_no_tables(filled_server: RunningServer) -> None:
    with redirect(FILE, filled_server.url):
        execute("DROP TABLE t")
        FILE.unlink()
        subprocess.run([sys.executable, "-c", WRITE], check=True)
        assert execute() == [(1,)]


@pytest.mark.parametrize("is_empty", [False, True], ids=["no file", "an empty file"])
def test_a_new_machine_uses_the_existing_tables(
    filled_server: RunningServer, is_empty: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    FILE.write_bytes(b"") if is_empty else FILE.unlink()
    WITNESS.unlink()
    with redirect(FILE, filled_server.url):
        assert FILE.read_bytes().startswith(b"SQLite format 3")
        assert execute() == [(1,)]
    assert capsys.readouterr().err.endswith("which already has tables\n")


def test_redirect_starts_before_the_directory_and_tables_exist(server: RunningServer) -> None:
    path, barrier = Path("data/app.db"), Barrier(8)

    def work(_: int) -> list[object]:
        barrier.wait()
        return execute(path=path)

    with redirect(path, server.url), ThreadPoolExecutor(8) as pool:
        with closing(pyrqlite.connect(server.url, autocommit=True)) as elsewhere:
            elsewhere.execute("CREATE TABLE t AS SELECT 1 AS a")
        path.parent.mkdir()
        assert list(pool.map(work, range(8))) == [[(1,)]] * 8
    assert path.stat().st_size == 8193


@pytest.mark.parametrize("is_filled", [False, True])
def test_placeholder_that_cannot_be_created_is_refused(
    server: RunningServer, is_filled: bool
) -> None:
    Path("data").touch()  # no user can create a file below a file
    if is_filled:
        change_elsewhere(server, "CREATE TABLE t (a)")

    with pytest.raises(pyrqlite.OperationalError, match="Make the directory writable"):
        redirect("data/store/app.db", server.url)


def test_shipped_placeholder_needs_no_writable_folder(
    filled_server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    WITNESS.unlink()
    refuse = Mock(side_effect=PermissionError)
    monkeypatch.setattr("pyrqlite._facade.placeholder_file.open", refuse, raising=False)
    monkeypatch.setattr("pyrqlite._facade.redirect._try_to_write", refuse)

    with redirect(FILE, filled_server.url):
        assert execute() == [(1,)]


@pytest.mark.every_case
@pytest.mark.parametrize(
    "finds",
    [
        os.path.exists,
        Path.is_file,
        lambda path: os.access(path, os.R_OK),
        os.path.lexists,
        lambda path: opens(lambda: open(path, "rb").close()),
        lambda path: opens(lambda: os.close(os.open(path, os.O_RDONLY))),
    ],
)
def test_file_appears_once_another_machine_has_filled_the_cluster(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch, finds: Callable[[Path], bool]
) -> None:
    monkeypatch.setattr("pyrqlite._facade.redirect._WATCH_SECONDS", 3600)
    path = Path("data/app.db")

    with redirect(path, server.url):
        assert not finds(path)
        change_elsewhere(server, "CREATE TABLE t AS SELECT 1 AS a")
        assert finds(path)

        path.unlink()
        assert not path.exists()
        with pytest.raises(sqlite3.NotSupportedError, match="deleted"):
            execute(path=path)


def test_file_cannot_be_created_once_another_machine_has_filled_the_cluster(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("pyrqlite._facade.redirect._WATCH_SECONDS", 3600)

    with redirect(FILE, server.url):
        change_elsewhere(server, "CREATE TABLE t (a)")
        with pytest.raises(FileExistsError):
            FILE.open("x")


def test_only_a_lookup_of_the_file_itself_needs_the_cluster(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("pyrqlite._facade.redirect._WATCH_SECONDS", 3600)
    path = Path("data/app.db")
    with EmbeddedServer(None) as server:
        redirection = redirect(path, f"{server.url}?retry_timeout=0.1")

    with redirection:
        assert not os.path.isdir("data")
        os.makedirs("data/logs")
        assert not os.path.exists("data/logs/app.db")
        with pytest.raises(pyrqlite.OperationalError):
            path.exists()
        sqlite3.connect(path).close()


def test_file_appears_in_listings(server: RunningServer) -> None:
    with redirect(FILE, server.url):
        change_elsewhere(server, "CREATE TABLE t (a)")
        wait_until(lambda: FILE.name in os.listdir(), what="the placeholder exists")


def test_file_appears_for_other_programs(server: RunningServer) -> None:
    program = command(server.url, sys.executable, "-I", "-c", "print(flush=True); input()")

    with subprocess.Popen(program, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        process.stdout.readline()
        change_elsewhere(server, "CREATE TABLE t (a)")
        wait_until(FILE.exists, what="the placeholder exists")
        process.communicate(b"\n")


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("statements", "is_newer"),
    [
        (["INSERT INTO t VALUES (2)"], True),
        (["BEGIN IMMEDIATE", "UPDATE t SET a = 2", "SELECT a FROM t", "COMMIT"], True),
        (["ALTER TABLE t ADD b"], True),
        (["PRAGMA user_version = 2"], True),
        (["SELECT a FROM t", "CREATE TABLE IF NOT EXISTS t (a)"], False),
        (["BEGIN IMMEDIATE", "SELECT a FROM t", "COMMIT"], False),
        (["BEGIN", "UPDATE t SET a = 2", "ROLLBACK"], False),
    ],
)
def test_only_writes_change_the_files_time(
    filled_server: RunningServer, statements: list[str], is_newer: bool
) -> None:
    with redirect(FILE, filled_server.url):
        os.utime(FILE, (1e9, 1e9))
        with closing(sqlite3.connect(FILE, isolation_level=None)) as connection:
            for sql in statements:
                connection.execute(sql)

        assert (FILE.stat().st_mtime > 1e9) == is_newer
        execute()  # the new time does not count as a replacement


def test_write_on_a_file_system_without_access_times(
    filled_server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    with redirect(FILE, filled_server.url):
        utime = os.utime
        monkeypatch.setattr(os, "utime", lambda path: utime(path, (0, 2e9)))

        execute("UPDATE t SET a = 2")
        assert execute() == [(2,)]


@pytest.mark.parametrize(("time", "is_outdated"), [(1e9, True), (4e9, False)])
def test_start_shows_the_writes_of_other_machines_in_the_files_time(
    filled_server: RunningServer, time: float, is_outdated: bool
) -> None:
    change_elsewhere(filled_server, "UPDATE t SET a = 2")
    os.utime(FILE, (time, time))

    with redirect(FILE, filled_server.url):
        assert (FILE.stat().st_mtime != time) == is_outdated


def test_missing_directories_are_created(filled_server: RunningServer) -> None:
    path = Path("home/data/app.db")
    with redirect(path, filled_server.url):
        assert path.exists()
        assert execute(path=path) == [(1,)]


@pytest.mark.slow
def test_deletion_by_a_new_process_is_detected(server: RunningServer) -> None:
    anew = f"import pathlib; pathlib.Path('app.db').unlink(missing_ok=True); {WRITE}"
    twice = run(server.url, "sh", "-c", '"$0" -c "$1" && "$0" -c "$1"', sys.executable, anew)
    for done in (twice, run(server.url, sys.executable, "-c", anew)):
        assert done.returncode == 1
        assert "was deleted or replaced, but it is redirected" in done.stderr
    assert on_cluster(server, "SELECT a FROM t") == [(1,)]


def test_file_that_has_appeared_may_be_deleted_once_the_tables_are_gone(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("pyrqlite._facade.redirect._WATCH_SECONDS", 3600)

    with redirect(FILE, server.url):
        change_elsewhere(server, "CREATE TABLE t (a)")
        assert FILE.exists()
        FILE.unlink()
        assert measure(FILE.exists).requests == []

        change_elsewhere(server, "DROP TABLE t")
        assert execute("SELECT 1") == [(1,)]


def test_start_on_an_empty_cluster_keeps_watching_for_a_deletion(
    filled_server: RunningServer,
) -> None:
    change_elsewhere(filled_server, "DROP TABLE t")
    redirect(FILE, filled_server.url).close()
    change_elsewhere(filled_server, "CREATE TABLE t (a)")
    FILE.unlink()

    with pytest.raises(pyrqlite.OperationalError, match="was deleted"):
        redirect(FILE, filled_server.url)


def test_full_disk_stops_the_start_and_is_no_deletion(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    change_elsewhere(server, "CREATE TABLE t AS SELECT 1 AS a")

    with monkeypatch.context() as patch:
        patch.setattr(io, "FileIO", Mock(side_effect=OSError(errno.ENOSPC, "full")))
        with pytest.raises(pyrqlite.OperationalError, match="cannot create the placeholder"):
            redirect(FILE, server.url)

    with redirect(FILE, server.url):
        assert execute() == [(1,)]


def test_empty_file_that_cannot_be_written_is_refused(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    FILE.touch()
    refuse = Mock(side_effect=PermissionError)  # file modes do not restrict root
    monkeypatch.setattr("pyrqlite._facade.redirect.open", refuse, raising=False)

    with pytest.raises(pyrqlite.OperationalError, match="cannot create the placeholder"):
        redirect(FILE, server.url)


@pytest.mark.every_case
@pytest.mark.parametrize(
    "restore",
    [
        lambda copy, connection: copy.backup(connection),
        lambda copy, connection: connection.deserialize(copy.serialize()),
    ],
    ids=["backup", "deserialize"],
)
def test_restore_changes_the_files_time(filled_server: RunningServer, restore) -> None:
    with (
        redirect(FILE, filled_server.url),
        closing(sqlite3.connect(":memory:")) as copy,
        closing(sqlite3.connect(FILE)) as connection,
    ):
        copy.execute("CREATE TABLE t AS SELECT 2 AS a")
        os.utime(FILE, (1e9, 1e9))
        restore(copy, connection)

        assert FILE.stat().st_mtime > 1e9


def test_start_with_a_replica_assumes_new_writes(filled_server: RunningServer) -> None:
    future = 4e9
    os.utime(FILE, (future, future))

    with redirect(FILE, f"{filled_server.url}?replica=copy.db"):
        assert FILE.stat().st_mtime < future


def test_write_without_access_times_hides_no_replacement(
    filled_server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    make_file("other.db")
    utime = os.utime

    with (
        redirect(FILE, filled_server.url),
        closing(sqlite3.connect(FILE, isolation_level=None)) as connection,
    ):
        monkeypatch.setattr(os, "utime", lambda path: utime(path, (0, 2e9)))
        overwrite_with("other.db")
        connection.execute("UPDATE t SET a = 2")

        with pytest.raises(sqlite3.NotSupportedError, match="replaced or written"):
            execute()


def test_local_database_is_not_taken_for_an_awaited_placeholder(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("pyrqlite._facade.redirect._WATCH_SECONDS", 3600)
    make_file("other.db")

    with redirect(FILE, server.url):
        path = str(FILE.resolve())
        assert is_awaited(path)
        os.rename("other.db", FILE)
        assert not is_awaited(path)

    assert not is_awaited(path)  # its thread may look once more


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_deleted_file_stays_open_so_that_no_other_gets_its_inode(tmp_path: Path) -> None:
    file = tmp_path / "held.db"
    file.write_bytes(b"placeholder")
    hold(str(file), state_of(str(file)))
    file.unlink()

    opened = {os.path.realpath(descriptor) for descriptor in Path("/proc/self/fd").iterdir()}
    assert f"{file.parent.resolve() / file.name} (deleted)" in opened


@pytest.mark.every_case
@pytest.mark.parametrize("is_empty", [False, True], ids=["missing", "empty"])
def test_placeholder_never_has_the_size_of_a_database(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch, is_empty: bool
) -> None:
    sizes = set()

    class PageByPage(io.FileIO):
        def write(self, data):
            for start in range(0, len(data), 4096):
                super().write(data[start : start + 4096])
                sizes.add(size_of(str(FILE)))
            return len(data)

    if is_empty:
        FILE.touch()
    monkeypatch.setattr(io, "FileIO", PageByPage)
    with redirect(FILE, server.url):
        execute("CREATE TABLE t (a)")

    assert sizes == ({0, 8193} if is_empty else {0})
    assert sorted(Path().iterdir()) == [WITNESS, FILE]
    assert b"pyrqlite backup" in FILE.read_bytes()


@pytest.mark.every_case
@pytest.mark.parametrize("size", [4096, 8192])
def test_placeholder_that_was_cut_off_is_repaired(filled_server: RunningServer, size: int) -> None:
    whole = FILE.read_bytes()
    os.truncate(FILE, size)
    WITNESS.unlink()

    with redirect(FILE, filled_server.url):
        assert execute() == [(1,)]
    assert FILE.read_bytes() == whole
