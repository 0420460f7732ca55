"""A load is noticed even if a client with a wrong date has moved the version clock ahead."""

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from pyrqlite import SerializationError
from pyrqlite._cli import main
from pyrqlite._database.system_tables.version_table import TIME
from pyrqlite._transport.sans_io import Request
from tests.support.clients import query
from tests.support.fake_clock import YEAR, FakeClock, date_versions
from tests.support.meter import count_requests
from tests.support.replica_sites import ROWS, Site, from_replica
from tests.support.servers import RunningServer


@pytest.fixture
def site(server: RunningServer, tmp_path: Path) -> Iterator[Site]:
    """A database that has had one write with next year's date, and its later `backup.db`."""
    with Site(server.url, tmp_path) as site:
        site.without_driver(date_versions(YEAR))

        # These writes move the watermark ahead of the clock, so it no longer reveals a restore.
        for _ in range(40):
            site.writer.execute("UPDATE t SET n = 0")
        site.writer.admin.backup(tmp_path / "backup.db")
        yield site


def add_ten(site: Site) -> None:
    for _ in range(10):
        site.writer.execute("UPDATE t SET n = n + 1")


@pytest.mark.every_case
@pytest.mark.parametrize("during_upload", [False, True])
def test_open_transaction_conflicts(
    site: Site, tmp_path: Path, fake_clock: FakeClock, during_upload: bool
) -> None:
    fake_clock.be_fast()  # the commit does not repeat its reads
    client = site.connect(process=1, replica=None, autocommit=False)
    operator = site.connect(process=2, replica=None)

    def begin() -> None:
        add_ten(site)
        client.execute("UPDATE t SET n = n + 1")
        client.commit()

        [(number,)] = query(client, "SELECT n FROM t WHERE id = 1")
        client.execute("UPDATE t SET n = ? WHERE id = 1", [number + 1])

    def begin_at_upload(request: Request) -> None:
        if request.upload is not None:
            begin()

    if during_upload:
        count_requests(operator).before = begin_at_upload
    else:
        begin()
    operator.admin.load(tmp_path / "backup.db")

    with pytest.raises(SerializationError):
        client.commit()
    assert query(operator, ROWS) == [(1, 0)]


def test_replica_keeps_serving_reads(site: Site, tmp_path: Path) -> None:
    site.writer.admin.track()
    site.writer.admin.backup(tmp_path / "tracked.db")
    add_ten(site)
    reader = site.connect(process=1)
    assert from_replica(reader) == [(1, 10)]

    site.connect(process=2, replica=None).admin.load(tmp_path / "tracked.db")

    assert from_replica(reader) == [(1, 0)]


def test_export_and_boot_reset_the_clock(site: Site, tmp_path: Path) -> None:
    # The command checks foreign keys and functions against the cluster before it sends the file.
    site.writer.execute("CREATE TABLE note (t REFERENCES t, body CHECK (json_valid(body)))")
    site.warm(process=1)
    add_ten(site)
    site.stop()
    file = str(tmp_path / "export.db")

    assert main(["export", site.url, file]) == 0
    site.stop()  # each command is a new process
    assert main(["boot", site.url, file, "--yes"]) == 0
    site.stop()

    reader = site.connect(process=1)
    assert from_replica(reader) == [(1, 10)]
    reader.execute("UPDATE t SET n = 0")
    [(clock,)] = query(reader, TIME)
    assert clock <= time.time_ns() // 1000
