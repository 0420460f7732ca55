"""A copy of a redirected file holds the cluster's data, or raises OSError."""

import io
import os
import shutil
import sqlite3
import sys
import tarfile
import zipfile
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest import mock

import apsw
import pytest

from pyrqlite.admin import Admin
from pyrqlite.errors import AccessDeniedError
from pyrqlite.sqlite3 import redirect
from tests.support.plain_http import post
from tests.support.redirecting import run
from tests.support.servers import RunningServer

FILE = Path("data/app.db")
COPY = Path("copy/app.db")


@pytest.fixture(autouse=True)
def _folders_and_table(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, server: RunningServer
) -> None:
    monkeypatch.chdir(tmp_path)
    FILE.parent.mkdir()
    COPY.parent.mkdir()
    post(server.url, "/db/execute", ["CREATE TABLE t AS SELECT 'new' AS a, zeroblob(50000) AS b"])


def leave_old_wal() -> None:
    """Leave the WAL of an application that was killed, and whose file was then imported."""
    with closing(apsw.Connection(str(FILE))) as database:
        database.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)
        database.pragma("journal_mode", "wal")
        database.execute("CREATE TABLE t AS SELECT 'old' AS a")
    FILE.rename("imported.db")


def rows_of_copy() -> list[Any]:
    with closing(sqlite3.connect(COPY)) as connection:
        assert connection.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        return connection.execute("SELECT a FROM t").fetchall()


def by_file_object() -> None:
    with FILE.open("rb") as source, COPY.open("wb") as target:
        shutil.copyfileobj(source, target)


def by_zip() -> None:
    shutil.unpack_archive(shutil.make_archive("backup", "zip", "data"), "copy")


def by_tar() -> None:
    with tarfile.open(shutil.make_archive("backup", "gztar", "data")) as archive:
        for member in archive:
            if file := archive.extractfile(member):
                Path("copy", member.name).write_bytes(file.read())


COPIES: dict[str, Callable[[], object]] = {
    "copy2": lambda: shutil.copy2(FILE, "copy"),
    "copytree": lambda: shutil.copytree("data", "copy", dirs_exist_ok=True),
    "copyfileobj": by_file_object,
    "zip": by_zip,
    "tar": by_tar,
}


@pytest.mark.parametrize("has_old_wal", [False, True])
@pytest.mark.parametrize("name", COPIES)
def test_copy_has_the_clusters_data(server: RunningServer, name: str, has_old_wal: bool) -> None:
    if has_old_wal:
        leave_old_wal()

    with redirect(FILE, server.url):
        COPIES[name]()
        sqlite3.connect(FILE).close()  # the copy does not count as a change of the file

    assert rows_of_copy() == [("new",)]


@pytest.mark.parametrize(("source", "target"), [(FILE, COPY), (FILE.parent, COPY.parent)])
def test_moved_file_has_the_clusters_data(
    server: RunningServer, source: Path, target: Path
) -> None:
    COPY.parent.rmdir()
    target.parent.mkdir(exist_ok=True)

    with redirect(FILE, server.url):
        shutil.move(source, target)

    assert rows_of_copy() == [("new",)]


@pytest.mark.every_case
@pytest.mark.parametrize("name", ["rename", "replace", "link"])
def test_new_name_for_the_placeholder_is_refused(server: RunningServer, name: str) -> None:
    Path("data/other").touch()

    with redirect(FILE, server.url):
        getattr(os, name)("data/other", "copy/other")
        with pytest.raises(OSError, match="use shutil"):
            getattr(os, name)(FILE, COPY)

    assert os.listdir("copy") == ["other"]


@pytest.mark.parametrize("name", COPIES)
def test_failed_download_raises_oserror(server: RunningServer, name: str) -> None:
    with (
        redirect(FILE, server.url),
        mock.patch.object(Admin, "backup", side_effect=AccessDeniedError("no backup permission")),
        pytest.raises(OSError, match="no backup permission"),
    ):
        COPIES[name]()


def test_function_imported_before_the_redirection_raises(server: RunningServer) -> None:
    copyfile = shutil.copyfile

    with redirect(FILE, server.url), pytest.raises(OSError, match="imported copyfile before"):
        copyfile(FILE, COPY)


def test_restore_by_copying_raises(server: RunningServer) -> None:
    with redirect(FILE, server.url):
        shutil.copy(FILE, COPY)
        with pytest.raises(OSError, match="pyrqlite load"):
            shutil.copy(COPY, FILE)

        sqlite3.connect(FILE).close()  # the placeholder is intact


def test_symbolic_link_can_be_copied_as_a_link(server: RunningServer) -> None:
    with redirect(FILE, server.url):
        Path("link").symlink_to(FILE)
        shutil.copy("link", "other", follow_symlinks=False)

    assert Path("other").readlink() == FILE


def test_large_database_uses_zip64(server: RunningServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(zipfile, "ZIP64_LIMIT", 20_000)

    with redirect(FILE, server.url):
        by_zip()

    assert rows_of_copy() == [("new",)]


@pytest.mark.parametrize("source", [FILE, FILE.parent])
def test_path_copy_raises(server: RunningServer, source: Any) -> None:
    with redirect(FILE, server.url):
        type(source)("copy").copy("unrelated")
        with pytest.raises(OSError, match="use shutil"):
            source.copy_into("copy")


def test_archive_member_with_the_same_name_is_not_replaced(server: RunningServer) -> None:
    with redirect(FILE, server.url), zipfile.ZipFile(io.BytesIO(), "w") as archive:
        archive.writestr(FILE.as_posix(), "archived")

        assert Path(archive.extract(FILE.as_posix(), "copy")).read_text() == "archived"


def test_upload_with_the_same_name_is_not_replaced(server: RunningServer) -> None:
    Path("upload").write_bytes(b"uploaded")

    with redirect(FILE, server.url), io.FileIO("upload") as upload, COPY.open("wb") as target:
        upload.name = str(FILE)
        shutil.copyfileobj(upload, target)

    assert COPY.read_bytes() == b"uploaded"


def test_zip_member_has_the_files_permissions(server: RunningServer) -> None:
    with redirect(FILE, server.url), zipfile.ZipFile(io.BytesIO(), "w") as archive:
        FILE.chmod(0o640)
        archive.write(FILE)

        assert archive.getinfo(FILE.as_posix()).external_attr >> 16 == FILE.stat().st_mode


def test_functions_are_restored(server: RunningServer) -> None:
    before = [shutil.copyfile, shutil.copyfileobj, tarfile.TarFile.addfile, *sys.meta_path]

    redirect(FILE, server.url).close()

    assert before == [shutil.copyfile, shutil.copyfileobj, tarfile.TarFile.addfile, *sys.meta_path]


def test_child_wraps_each_module_when_it_imports_it(server: RunningServer) -> None:
    program = """if True:
        import sys
        assert not {"shutil", "tarfile", "apsw", "pyrqlite.node"} & sys.modules.keys()

        from shutil import copyfile
        copyfile("app.db", "copy/app.db")

        import tarfile
        with tarfile.open("backup.tar", "w") as archive:
            archive.add("app.db")
            assert archive.getmember("app.db").size > 50000
    """
    Path("program.py").write_text(program)

    finished = run(server.url, "env", sys.executable, "program.py")

    assert finished.returncode == 0, finished.stderr
    assert rows_of_copy() == [("new",)]
