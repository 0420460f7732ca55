"""A truncated backup is detected from its content, wherever it was cut off."""

import sqlite3
from collections.abc import Callable
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from pyrqlite.admin._backup.integrity import SqliteCheck, check_complete
from pyrqlite.errors import OperationalError

MESSAGE = b"read tcp 127.0.0.1:4002: connection reset by peer\n"


@cache
def database(pages: int = 9, page_size: int = 4096) -> bytes:
    with TemporaryDirectory() as folder:
        file = Path(folder) / "x.db"
        connection = sqlite3.connect(file)
        connection.execute(f"PRAGMA page_size = {page_size}")
        connection.execute("CREATE TABLE t (a)")
        connection.execute(
            "INSERT INTO t VALUES (zeroblob(?))", ((pages - 2) * (page_size - 4) - 100,)
        )
        connection.commit()
        connection.close()
        return file.read_bytes()


def feed_in_chunks(check: SqliteCheck, data: bytes, step: int = 1000) -> SqliteCheck:
    for start in range(0, len(data), step):
        check.feed(data[start : start + step])
    return check


KINDS: dict[str, tuple[Callable[[], SqliteCheck], Callable[[], bytes]]] = {
    "binary": (SqliteCheck, database),
    "large pages": (SqliteCheck, lambda: database(4, 65536)),
}


@pytest.mark.parametrize("kind", KINDS)
class TestEachFormat:
    @pytest.mark.parametrize("step", [1, 7, 4096, 1 << 20])
    def test_complete_backup(self, kind: str, step: int) -> None:
        make, data = KINDS[kind]
        check_complete(feed_in_chunks(make(), data()[: 1 << 20], step))

    def test_truncated_backup(self, kind: str) -> None:
        make, data = KINDS[kind]
        whole = data()
        for end in {0, 1, 50, 99, 100, 4096, *range(len(whole) - 20, len(whole))} & set(
            range(len(whole))
        ):
            with pytest.raises(OperationalError, match="not complete"):
                check_complete(feed_in_chunks(make(), whole[:end]))

    def test_trailing_error_message(self, kind: str) -> None:
        make, data = KINDS[kind]
        whole = data()
        for end in (0, len(whole) // 2, len(whole) - 10, len(whole)):
            with pytest.raises(OperationalError, match="not complete"):
                check_complete(feed_in_chunks(make(), whole[:end] + MESSAGE))


def test_total_is_known_from_the_header() -> None:
    check = SqliteCheck()
    check.feed(database()[:99])
    assert check.total is None
    check.feed(database()[99:200])
    assert check.total == len(database())
