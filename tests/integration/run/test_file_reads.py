"""Reading a redirected file gives the cluster's data or raises OSError, but its header is readable."""

import inspect
import io
import mmap
import os
import pickle
import shutil
import socket
import sqlite3
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO

import pytest

from pyrqlite.sqlite3 import redirect
from rqlite_embedded import EmbeddedServer
from tests.support.plain_http import post
from tests.support.servers import RunningServer

FILE = Path("app.db")
HEADER = b"SQLite format 3\0"
Reader = Callable[[BinaryIO], object]

pytestmark = pytest.mark.every_case


@pytest.fixture(autouse=True)
def _redirected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, server: RunningServer
) -> Iterator[None]:
    monkeypatch.chdir(tmp_path)
    post(server.url, "/db/execute", ["CREATE TABLE t AS SELECT 'new' AS a, zeroblob(300000) AS b"])
    with redirect(FILE, server.url):
        yield


def in_chunks(size: int, file: BinaryIO) -> bytes:
    return b"".join(iter(partial(file.read, size), b""))


def as_http_server(file: BinaryIO) -> None:
    os.fstat(file.fileno())
    shutil.copyfileobj(file, io.BytesIO())


def after_seeking_the_end(file: BinaryIO) -> None:
    file.seek(0, os.SEEK_END)
    file.seek(0)
    file.read()


def to_socket(file: BinaryIO) -> None:
    sender, receiver = socket.socketpair()
    with sender, receiver:
        sender.sendfile(file, count=FILE.stat().st_size)


INCOMPLETE_READS: dict[str, Reader] = {
    "chunks": partial(in_chunks, 65536),
    "announced size": lambda file: file.read(FILE.stat().st_size),
    "pages": lambda file: [file.read(4096) for _ in range(FILE.stat().st_size // 4096)],
    "pages with os.read": lambda file: [os.read(file.fileno(), 4096) for _ in range(2)],
    "one chunk": lambda file: file.read(65536),
    "lines": list,
    "header and rest": lambda file: file.read(16) + file.read(),
    "http.server": as_http_server,
    "seek": after_seeking_the_end,
    "sendfile": to_socket,
    "os.read": lambda file: os.read(file.fileno(), 65536),
    "mmap": lambda file: mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ),
}
if sys.platform == "linux":
    INCOMPLETE_READS["readv"] = lambda file: os.readv(file.fileno(), [bytearray(65536)])
    INCOMPLETE_READS["pread"] = lambda file: os.pread(file.fileno(), 65536, 0)
if hasattr(os, "copy_file_range"):  # not in builds for an old glibc
    INCOMPLETE_READS["copy_file_range"] = lambda file: os.copy_file_range(file.fileno(), -1, 65536)


@pytest.mark.main
@pytest.mark.parametrize(("mode", "buffering"), [("rb", -1), ("rb", 0), ("r+b", -1)])
@pytest.mark.parametrize("size", [-1, 1 << 18])
def test_large_read_has_the_clusters_data(mode: str, buffering: int, size: int) -> None:
    with open(FILE, mode, buffering) as file:
        Path("copy.db").write_bytes(b"".join(iter(partial(file.read, size), b"")))

    with closing(sqlite3.connect("copy.db")) as copy:
        assert copy.execute("SELECT a, length(b) FROM t").fetchall() == [("new", 300000)]


def test_text_has_the_clusters_data() -> None:
    assert "CREATE TABLE t" in FILE.read_text("latin-1")


@pytest.mark.parametrize("buffering", [-1, 0])
@pytest.mark.parametrize("name", INCOMPLETE_READS)
def test_other_read_to_the_end_raises(name: str, buffering: int) -> None:
    with FILE.open("rb", buffering) as file, pytest.raises(OSError, match="would miss the cluster"):
        INCOMPLETE_READS[name](file)


def test_file_from_a_descriptor_is_not_given_more_than_its_size() -> None:
    with open(os.open(FILE, os.O_RDONLY), "rb") as file, pytest.raises(OSError, match="would miss"):
        file.read()


def test_header_and_size_can_be_checked() -> None:
    with FILE.open("rb") as file:
        assert os.read(file.fileno(), 16) == HEADER
        file.seek(0)
        assert file.read(4096).startswith(HEADER)
        assert os.fstat(file.fileno()).st_size == FILE.stat().st_size


@pytest.mark.parametrize("buffering", [-1, 0])
@pytest.mark.parametrize("size", [100, 8000, 8192])
def test_files_type_can_be_checked(size: int, buffering: int) -> None:
    with FILE.open("rb", buffering) as file:
        start = file.read(size)

    assert start.startswith(HEADER)
    assert len(start) == size


def test_other_file_of_the_same_size_is_read_as_it_is() -> None:
    content = bytes(FILE.stat().st_size)
    Path("other").write_bytes(content)

    with open("other", "rb") as file:
        assert in_chunks(4096, file) == content
        with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as mapped:
            assert mapped[:] == content


def test_wrappers_behave_like_built_in_functions() -> None:
    class Storage:
        opener: Any = open

    with Storage().opener("note.txt", "w") as file:
        assert file.write("ok") == 2
    assert pickle.loads(pickle.dumps(os.stat)) is os.stat
    assert os.stat in os.supports_follow_symlinks
    assert io.open is open
    assert mmap.mmap.__doc__


@pytest.mark.parametrize(("module", "name"), [(io, "open"), (os, "stat"), (os, "rename")])
def test_wrappers_pass_for_built_in_functions(module: object, name: str) -> None:
    """pyfakefs finds the functions to replace by their kind, name and module."""
    wrapper = getattr(module, name)
    original = inspect.unwrap(wrapper)

    assert inspect.isbuiltin(wrapper)
    assert (wrapper.__name__, wrapper.__module__) == (name, original.__module__)
    assert inspect.getfullargspec(wrapper) == inspect.getfullargspec(original)


def test_warnings_of_open_name_the_caller() -> None:
    program = "open('note', 'wb', buffering=1).close(); open('note').close()"
    command = [sys.executable, "-X", "warn_default_encoding", "-c", program]

    warnings = subprocess.run(command, capture_output=True, text=True, check=True).stderr

    assert "<string>:1: RuntimeWarning: line buffering" in warnings
    assert "<string>:1: EncodingWarning" in warnings


@pytest.mark.parametrize("buffering", [-1, 0])
def test_nothing_follows_the_end(buffering: int) -> None:
    with FILE.open("rb", buffering) as file:
        file.seek(0, os.SEEK_END)

        assert file.read(16) == b""
        assert os.read(file.fileno(), 16) == b""


def test_file_from_an_opener_is_not_given_more_than_its_size() -> None:
    with open(FILE, "rb", opener=os.open) as file, pytest.raises(OSError, match="would miss"):
        file.read()


def test_header_can_be_mapped() -> None:
    with FILE.open("rb") as file, mmap.mmap(file.fileno(), 16, access=mmap.ACCESS_READ) as header:
        assert header[:] == HEADER


def test_files_have_their_usual_attributes() -> None:
    with FILE.open(encoding="latin-1") as text, FILE.open("ab", 0) as appended:
        assert text.mode == "r"
        assert not appended.readable()

    with open("note.txt", "w", buffering=1) as note:
        assert note.line_buffering


def test_anonymous_memory_can_be_mapped() -> None:
    with mmap.mmap(-1, FILE.stat().st_size) as memory:
        assert not any(memory[:])


def test_end_of_another_redirection_changes_nothing() -> None:
    wrapper = os.stat
    with EmbeddedServer(None) as other, redirect("other.db", other.url):
        assert os.stat is wrapper

    assert os.stat is wrapper
    assert "CREATE TABLE t" in FILE.read_text("latin-1")


def test_closing_the_file_releases_its_descriptor() -> None:
    with FILE.open("rb") as file:
        descriptor = file.fileno()
        assert (file.name, file.mode) == (str(FILE), "rb")

    assert file.closed
    with suppress(OSError):  # otherwise, another thread has reused the number
        assert not os.path.samestat(os.fstat(descriptor), FILE.stat())
