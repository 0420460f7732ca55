"""`connection.replica` reports the replica's readiness, its age, and why it is not ready."""

import time
from pathlib import Path

import pytest

from pyrqlite import Connection, ProgrammingError
from pyrqlite._replica import freshness
from pyrqlite.replica import ReplicaStatus
from rqlite_embedded import EmbeddedServer, Options
from tests.support.clients import query
from tests.support.io_modes import IOMode
from tests.support.meter import count_requests
from tests.support.replica_sites import ROWS, Site, without_polls
from tests.support.rqlited import wait_until


def status_of(connection: Connection) -> ReplicaStatus:
    assert connection.replica is not None
    return connection.replica


def test_replica_serves_reads_after_wait(site: Site, io_mode: IOMode) -> None:
    connection = site.connect(io_mode.connect)
    status = status_of(connection)
    for row in [(1, 0), (1, 0, None)]:
        assert status.wait(60)
        assert (status.is_ready, status.problem) == (True, None)
        sent = count_requests(connection)
        assert query(connection, ROWS) == [row]
        assert without_polls(sent) == []
        site.writer.execute(f"ALTER TABLE t ADD COLUMN c{len(row)}")


def test_checking_status_starts_download(any_site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    status = status_of(any_site.connect())
    wait_until(lambda: status.is_ready, what="the replica is ready")
    monkeypatch.setattr(freshness, "wall_clock", lambda: time.time() + 500)
    assert 499 < (status.age or 0) < 600


def test_problem_explains_why_replica_is_not_ready(any_site: Site, io_mode: IOMode) -> None:
    status = status_of(any_site.connect(io_mode.connect))
    any_site.path.write_bytes(b"something else" * 100)
    wait_until(lambda: "move or delete" in (status.problem or ""), what="it names the problem")
    assert (status.wait(0), status.is_ready, status.age) == (False, False, None)
    any_site.path.unlink()
    assert status.wait(60)


@pytest.mark.slow
def test_only_level_none_is_ready_offline(tmp_path: Path) -> None:
    with EmbeddedServer(None, Options()) as server:
        site = Site(server.url, tmp_path)
        usual, any_age = status_of(site.connect()), status_of(site.connect(level="none"))
        assert usual.wait(60)
    with site:
        assert any_age.wait(60)
        assert "not up to date" in (any_age.problem or "")
        assert not usual.is_ready


def test_status_without_replica_and_after_close(any_site: Site, io_mode: IOMode) -> None:
    connection = any_site.connect(io_mode.connect)
    assert any_site.connect(io_mode.connect, replica=None).replica is None
    status = status_of(connection)
    connection.close()
    with pytest.raises(ProgrammingError, match="closed"):
        status.wait()
