"""The lock file gives one server the database, and holds its address and its log index."""

import os
import shutil
import sys
from pathlib import Path

import pytest
from filelock import lock_descriptor

from rqlite_embedded import DatabaseInUse, EmbeddedServer, open_database
from rqlite_embedded._store import state_file
from rqlite_embedded._store.database import EmbeddedDatabase
from tests.integration.embedded.api_client import in_process
from tests.support.isolation import in_empty_folder as in_empty_folder

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="needs POSIX permissions")

LOCK = Path("app.db-lock")


def write(handler):
    """Return the log index of a new write."""
    reply = in_process(handler).execute("CREATE TABLE IF NOT EXISTS note (a)", q="raft_index")
    return reply.json["raft_index"]


def descriptor_count():
    return len(os.listdir("/dev/fd"))


def test_index_continues_after_a_close_and_never_decreases_after_a_crash():
    with open_database("app.db") as handler:
        write(handler)
        last = write(handler)
        shutil.copy(LOCK, "crashed.db-lock")

    assert LOCK.read_text().strip("\0 ") == str(last)
    with open_database("app.db") as handler:
        assert write(handler) == last + 1
    with open_database("crashed.db") as handler:
        assert write(handler) > last


@pytest.mark.parametrize(("path", "expected"), [("app.db", 1), (None, 0)])
def test_only_the_first_write_to_a_file_syncs_the_index(monkeypatch, path, expected):
    synced = []
    with open_database(path) as handler:
        monkeypatch.setattr(os, "fsync", synced.append)
        for _ in range(3):
            write(handler)
        assert len(synced) == expected


def test_address_of_a_crashed_server_is_erased_before_the_database_opens():
    LOCK.touch(0o600)
    LOCK.write_text("7".ljust(32) + "http://127.0.0.1:4001 password")

    state = state_file.StateFile(str(LOCK))
    text = LOCK.read_text()
    state.close()

    assert text.split() == ["7"]


def test_holder_that_never_gives_an_address(monkeypatch):
    monkeypatch.setattr(state_file, "_OPEN_TIMEOUT", -1)
    with LOCK.open("w") as held:
        lock_descriptor(held.fileno())
        before = descriptor_count()

        with pytest.raises(DatabaseInUse, match="is not responding"):
            open_database("app.db")
        assert descriptor_count() <= before


def test_file_that_is_replaced_before_it_is_locked(monkeypatch):
    def replace_first(descriptor, **options):
        monkeypatch.setattr(state_file, "lock_descriptor", lock_descriptor)
        LOCK.unlink()
        LOCK.touch(0o600)
        return lock_descriptor(descriptor, **options)

    monkeypatch.setattr(state_file, "lock_descriptor", replace_first)
    with open_database("app.db"), pytest.raises(DatabaseInUse):
        open_database("app.db")


@pytest.mark.parametrize("owns_database", [False, True])
def test_file_of_another_user_gets_the_password_only_if_the_database_is_theirs(
    monkeypatch, owns_database
):
    LOCK.touch(0o600)
    if owns_database:
        Path("app.db").touch()
    monkeypatch.setattr(os, "geteuid", lambda: LOCK.stat().st_uid + 1)

    with LOCK.open() as theirs, open_database("app.db"):
        assert ("http://" in theirs.read()) is owns_database


def test_failure_to_replace_a_readable_file_leaves_nothing(monkeypatch):
    def deny(*paths):
        raise PermissionError

    LOCK.touch()
    LOCK.chmod(0o644)
    monkeypatch.setattr(os, "replace", deny)
    before = descriptor_count()

    with pytest.raises(PermissionError):
        open_database("app.db")
    assert os.listdir() == [LOCK.name]
    assert descriptor_count() <= before


def test_replaced_file_and_new_directories_leave_no_descriptor():
    LOCK.touch()
    LOCK.chmod(0o644)
    before = descriptor_count()

    open_database("app.db").close()
    EmbeddedServer("new/data").start().stop()

    assert descriptor_count() <= before


def test_late_write_does_not_reach_a_file_that_has_reused_the_descriptor():
    state = state_file.StateFile(str(LOCK))
    state.close()

    with open("other", "wb"), pytest.raises(OSError, match="Bad file descriptor"):
        state.next_index()
    assert Path("other").read_bytes() == b""


@pytest.mark.skipif(sys.platform == "win32" or os.geteuid() != 0, reason="needs root")
@pytest.mark.parametrize("was_left_by_root", [False, True])
def test_root_gives_the_file_to_the_owner_of_the_database(was_left_by_root):
    if was_left_by_root:
        LOCK.touch(0o600)
    Path("app.db").touch()
    os.chown("app.db", 65534, 65534)

    open_database("app.db").close()
    assert (LOCK.stat().st_uid, LOCK.stat().st_mode & 0o777) == (65534, 0o600)


@pytest.mark.parametrize("syncs_index", [True, False])
def test_only_a_new_reservation_is_synced(monkeypatch, syncs_index):
    synced = []
    monkeypatch.setattr(state_file.os, "fsync", synced.append)
    database = EmbeddedDatabase("app.db", syncs_index=syncs_index)
    database.next_index()
    database.close()

    assert len(synced) == syncs_index
