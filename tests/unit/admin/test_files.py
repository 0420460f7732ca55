"""File handling for backups and loads."""

import gzip
import io
import os
import sqlite3
import threading
from contextlib import closing
from pathlib import Path
from typing import BinaryIO, cast
from unittest.mock import Mock

import apsw
import pytest

from pyrqlite._transport.sans_io import LocalFailure
from pyrqlite.admin._backup import integrity, load_source, source_checks
from pyrqlite.admin._backup.backup_target import FileDownload, open_target
from pyrqlite.admin._backup.load_source import FileUpload, open_source
from pyrqlite.errors import ProgrammingError
from tests.support.guard_inputs import file_that_fails_quick_check


@pytest.fixture
def database(tmp_path: Path) -> Path:
    file = tmp_path / "some.db"
    connection = sqlite3.connect(file)
    connection.execute("CREATE TABLE t (a)")
    connection.executemany("INSERT INTO t VALUES (?)", [(os.urandom(500),) for _ in range(100)])
    connection.commit()
    connection.close()
    return file


def names(folder: Path) -> list[str]:
    return sorted(path.name for path in folder.iterdir())


class Stream(io.RawIOBase):
    """An unseekable binary file, like a pipe."""

    def __init__(self) -> None:
        self.taken = b""

    def writable(self) -> bool:
        return True

    def write(self, data: object) -> int:
        chunk = bytes(cast(bytes, data))[:10]
        self.taken += chunk
        return len(chunk)


class TestTargets:
    def test_target_is_replaced_only_when_complete(self, tmp_path: Path) -> None:
        file = tmp_path / "copy"
        file.write_bytes(b"old")
        with open_target(file) as target:
            target.write(b"new")
            target.flush()
            assert file.read_bytes() == b"old"
        assert file.read_bytes() == b"new"
        assert names(tmp_path) == ["copy"]

    @pytest.mark.parametrize("error", [ValueError, KeyboardInterrupt])
    def test_failure_leaves_no_file(self, tmp_path: Path, error: type[BaseException]) -> None:
        def fail() -> None:
            with open_target(tmp_path / "copy") as target:
                target.write(b"half")
                raise error

        with pytest.raises(error):
            fail()
        assert names(tmp_path) == []

    @pytest.mark.skipif(os.name == "nt", reason="Windows cannot sync a folder")
    def test_data_and_then_the_name_are_synced(
        self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        file = tmp_path / "copy"
        synced = []
        monkeypatch.setattr(os, "fsync", lambda fd: synced.append((os.fstat(fd), file.exists())))

        with open_target(file) as target:
            target.write(b"new")

        [(data, was_renamed), (folder, is_renamed)] = synced
        assert (data.st_size, was_renamed) == (3, False)
        assert os.path.samestat(folder, tmp_path.stat())
        assert is_renamed

    def test_open_file_is_flushed(self, tmp_path: Path) -> None:
        with open(tmp_path / "copy", "wb") as file:
            with open_target(file) as target:
                target.write(b"new")
            assert (tmp_path / "copy").read_bytes() == b"new"

    def test_links_stay_links(self, tmp_path: Path) -> None:
        (tmp_path / "link").symlink_to(tmp_path / "real")
        with open_target(str(tmp_path / "link")) as target:
            target.write(b"x")
        assert (tmp_path / "link").is_symlink()
        assert (tmp_path / "real").read_bytes() == b"x"

    def test_devices_and_folders_are_left_alone(self, tmp_path: Path) -> None:
        for place in ("/dev/null", tmp_path):
            with pytest.raises(ProgrammingError, match="not a regular file"), open_target(place):
                pass
        with pytest.raises(FileNotFoundError), open_target(tmp_path / "no" / "folder"):
            pass

    @pytest.mark.parametrize("target", [io.StringIO(), None, 7])
    def test_only_paths_and_binary_files_are_accepted(self, target: BinaryIO) -> None:
        with pytest.raises(ProgrammingError, match="binary mode"), open_target(target):
            pass


class TestDownloads:
    def test_download_restarts_at_the_initial_offset(self) -> None:
        file = io.BytesIO(b"head")
        file.seek(4)
        reports: list[tuple[int, int | None]] = []
        download = FileDownload(file, lambda *seen: reports.append(seen))
        download.begin(None)
        download.write(b"a long beginning")
        download.begin(9)
        download.write(b"SELECT 1;")
        assert file.getvalue() == b"headSELECT 1;"
        assert (download.done, reports) == (9, [(16, None), (9, 9)])

    def test_compressed_download_restarts_and_has_no_total(self, database: Path) -> None:
        data = database.read_bytes()
        file = io.BytesIO()
        totals = set()
        download = FileDownload(
            file, lambda _, total: totals.add(total), compress=True, mode=data[18:20]
        )
        download.begin(len(data))
        download.write(data[:5000])
        download.begin(len(data))
        download.write(data)
        download.finish()
        assert gzip.decompress(file.getvalue()) == data
        assert totals == {None}

    def test_unseekable_target_cannot_restart(self) -> None:
        stream = Stream()
        download = FileDownload(cast(BinaryIO, stream), None)
        for _ in range(2):  # nothing was written yet
            download.begin(None)
        download.write(b"more than ten bytes")
        assert stream.taken == b"more than ten bytes"
        with pytest.raises(LocalFailure, match="interrupted after 19 bytes"):
            download.begin(None)

    def test_target_need_not_count_the_bytes(self) -> None:
        chunks = []
        download = FileDownload(Mock(write=chunks.append, seekable=lambda: False), None)
        download.begin(None)
        download.write(b"a chunk")
        assert chunks == [b"a chunk"]

    @pytest.mark.parametrize("error", [OSError("the disk is full"), TimeoutError("x")])
    def test_local_errors_are_wrapped(self, error: OSError) -> None:
        def fail(done: int, total: int | None) -> None:
            raise error

        download = FileDownload(io.BytesIO(), fail)
        download.begin(None)
        with pytest.raises(LocalFailure) as caught:
            download.write(b"x")
        assert caught.value.__cause__ is error


def read_all(upload: FileUpload) -> bytes:
    upload.begin()
    return b"".join(iter(upload.read, b""))


class TestSources:
    def test_a_path_is_read_in_place(self, database: Path) -> None:
        reports: list[tuple[int, int | None]] = []
        with open_source(database) as source:
            upload = FileUpload(source, lambda *seen: reports.append(seen))
            assert source.is_database
            for _ in range(2):
                assert read_all(upload) == database.read_bytes()
            assert source.file.name == str(database)
        assert reports[0] == (0, upload.size)
        assert all(done < upload.size for done, _ in reports), "the last chunk is still unsent"

    @pytest.mark.parametrize("how", ["gzip", "stream", "gzip stream", "pipe", "gzip by name"])
    def test_streams_pipes_and_gzip_files_are_copied(
        self, database: Path, tmp_path: Path, how: str
    ) -> None:
        data = database.read_bytes()
        given: object = io.BytesIO(gzip.compress(data) if how == "gzip stream" else data)
        if how.startswith("gzip") and how != "gzip stream":
            given = tmp_path / "x.gz"
            (tmp_path / "x.gz").write_bytes(gzip.compress(data))
        if how == "pipe":
            given = tmp_path / "pipe"
            os.mkfifo(tmp_path / "pipe")
            threading.Thread(target=lambda: (tmp_path / "pipe").write_bytes(data)).start()
        with open_source(cast(BinaryIO, given)) as source:
            assert source.is_database
            assert read_all(FileUpload(source, None)) == data

    def test_upload_starts_at_the_current_offset(self) -> None:
        file = io.BytesIO(b"garbage;SELECT 1;")
        file.seek(8)
        with open_source(file) as source:
            assert read_all(FileUpload(source, None)) == b"SELECT 1;"

    @pytest.mark.parametrize(
        ("damage", "message"),
        [
            (lambda data: file_that_fails_quick_check(), "damaged"),
            (lambda data: gzip.compress(data)[:-9], "cannot be decompressed"),
            (lambda data: gzip.compress(data)[:-1] + b"\x55", "cannot be decompressed"),
            (lambda data: b"\x1f\x8b" + data, "cannot be decompressed"),
            (lambda data: b"", "empty"),
            (lambda data: data[100:], "neither a SQLite file nor SQL"),
        ],
    )
    def test_corrupt_database_is_refused(
        self, database: Path, damage: object, message: str
    ) -> None:
        database.write_bytes(damage(database.read_bytes()))  # type: ignore[operator]
        with pytest.raises(ProgrammingError, match=message), open_source(database):
            pass
        with (
            pytest.raises(ProgrammingError, match=message),
            open_source(io.BytesIO(database.read_bytes())),
        ):
            pass

    @pytest.mark.parametrize(
        ("declared", "detail"), [(None, "damaged header"), (10**6, "of 1,000")]
    )
    def test_file_must_have_its_declared_size(
        self, database: Path, monkeypatch: pytest.MonkeyPatch, declared: int | None, detail: str
    ) -> None:
        monkeypatch.setattr(load_source, "database_size", lambda _: declared)
        with (
            pytest.raises(ProgrammingError, match=f"not a complete SQLite file.*{detail}"),
            open_source(database, check=False),
        ):
            pass

    @pytest.mark.parametrize("page_size", [256, 1000])
    def test_header_must_have_a_valid_page_size(
        self, database: Path, monkeypatch: pytest.MonkeyPatch, page_size: int
    ) -> None:
        data = database.read_bytes()
        assert integrity.database_size(data) == len(data)

        monkeypatch.setattr(integrity, "page_size", lambda _: page_size)
        assert integrity.database_size(data) is None

    def test_header_must_be_complete_and_have_the_signature(
        self, database: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        data = database.read_bytes()
        with monkeypatch.context() as patch:
            patch.setattr(integrity, "_HEADER", len(data) + 1)
            assert integrity.database_size(data) is None

        monkeypatch.setattr(integrity, "_MAGIC", b"another format")
        assert integrity.database_size(data) is None

    def test_error_during_the_integrity_check(
        self, database: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(source_checks, "open_database", Mock(side_effect=apsw.CorruptError))
        with pytest.raises(ProgrammingError, match="damaged"), open_source(database):
            pass

    def test_uncheckpointed_wal_is_refused(self, database: Path) -> None:
        writer = sqlite3.connect(database)
        writer.execute("PRAGMA journal_mode=WAL")
        writer.execute("INSERT INTO t VALUES (1)")
        writer.commit()
        with pytest.raises(ProgrammingError, match=r"-wal holds changes.*backup"):
            open_source(database).__enter__()
        writer.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        with open_source(database) as source:
            assert source.is_database
        writer.close()

    def test_upload_aborts_if_the_file_changes(self, database: Path) -> None:
        with open_source(database) as source:
            upload = FileUpload(source, None)
            upload.begin()
            upload.read(1000)
            os.utime(database, ns=(1, 1))
            with pytest.raises(LocalFailure, match="changed while it was being read"):
                b"".join(iter(upload.read, b""))
            assert upload.left > 0

    def test_a_file_that_gets_shorter(self, database: Path) -> None:
        with closing(sqlite3.connect(database)) as writer:  # to outgrow the file's buffer
            writer.executescript("INSERT INTO t VALUES (zeroblob(300000))")

        with open_source(database) as source:
            upload = FileUpload(source, None)
            os.truncate(database, 4096)
            with pytest.raises(LocalFailure, match="changed while it was being read"):
                read_all(upload)
            assert upload.left > 0

    def test_text_files_are_refused(self) -> None:
        with (
            pytest.raises(ProgrammingError, match="binary mode"),
            open_source(cast(BinaryIO, io.StringIO("SELECT 1"))),
        ):
            pass
