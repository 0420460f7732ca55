"""Every download reports why a node could not make its backup, and keeps no partial file."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import requests

from pyrqlite import OperationalError
from pyrqlite.admin._verify.backups import BackupSource, _backup
from pyrqlite.admin._verify.steps import silent_step
from rqlite_embedded import EmbeddedServer
from tests.support.clients import Connect
from tests.support.io_modes import ASYNCIO
from tests.support.plain_http import send_once
from tests.support.proxy import Proxy
from tests.support.rqlited import wait_until

REASON = "write /data/backup: no space left on device"
TRAILER = f"X-Stream-Error: {REASON}\r\n"
FAILURE = rf"could not make the backup \({REASON}\)"


def chunked(status: int, body: bytes, trailer: str = "") -> bytes:
    """Return a raw response with the headers of rqlite's backups."""
    head = (
        f"HTTP/1.1 {status} -\r\nX-Rqlite-Version: v10.11.2\r\nTrailer: X-STREAM-ERROR\r\n"
        "Connection: close\r\nTransfer-Encoding: chunked\r\n\r\n"
    )
    chunk = b"%x\r\n%s\r\n" % (len(body), body) if body else b""
    return head.encode() + chunk + f"0\r\n{trailer}\r\n".encode()


FORMS = {
    "status 400": lambda copy: chunked(400, f"{REASON}\n".encode()),
    "forwarded": lambda copy: chunked(503, f"{REASON}\n".encode()),
    "empty body": lambda copy: chunked(200, b"", TRAILER),
    "short body": lambda copy: chunked(200, copy[:5000], TRAILER),
    "whole body": lambda copy: chunked(200, copy, TRAILER),
    "short without trailer": lambda copy: chunked(200, copy[:-1]),
    "empty without trailer": lambda copy: chunked(200, b""),
    "success": lambda copy: chunked(200, copy),
}
each_failure = pytest.mark.parametrize(
    "form", ["status 400", "forwarded", "empty body", "short body", "whole body"]
)


class BackupProxy(Proxy):
    """Responds to backup requests in one of the FORMS."""

    form = "success"

    def raw_get(self, target: str) -> bytes | None:
        if not target.startswith("/db/backup"):
            return None
        return FORMS[self.form](send_once(self._upstream, "GET", target).body)


@pytest.fixture
def node(form: str, connect_autocommit: Connect) -> Iterator[BackupProxy]:
    with EmbeddedServer() as server, BackupProxy(server.url) as proxy:
        connection = connect_autocommit(server.url)
        connection.execute("CREATE TABLE note (body TEXT)")
        connection.execute("INSERT INTO note VALUES (?)", [f"\r\n0\r\n{TRAILER}"])
        proxy.form = form
        yield proxy


@pytest.fixture(params=[{}, {"io_mode": ASYNCIO}], ids=["blocking", "asyncio"])
def options(request: pytest.FixtureRequest) -> dict[str, Any]:
    return request.param


@pytest.mark.main
@each_failure
def test_backup_keeps_the_earlier_file(
    node: BackupProxy, options: dict[str, Any], connect_autocommit: Connect, tmp_path: Path
) -> None:
    admin = connect_autocommit(node.url, **options).admin
    file = tmp_path / "copy.db"
    file.write_bytes(b"earlier")

    for arguments in {}, {"node": node.url}, {"fmt": "sql", "compress": True}:
        with pytest.raises(OperationalError, match=FAILURE) as caught:
            admin.backup(file, **arguments)
        assert type(caught.value) is OperationalError
        assert caught.value.node == node.url

    assert list(tmp_path.iterdir()) == [file]
    assert file.read_bytes() == b"earlier"


@pytest.mark.parametrize("form", ["status 400", "forwarded", "empty body", "short body"])
def test_requests_session_keeps_the_earlier_file(
    node: BackupProxy, connect_autocommit: Connect, tmp_path: Path
) -> None:
    """requests discards trailers, so only the size of the body shows some failures."""
    file = tmp_path / "copy.db"
    file.write_bytes(b"earlier")

    with requests.Session() as session, pytest.raises(OperationalError, match="backup"):
        connect_autocommit(node.url, session=session).admin.backup(file)

    assert list(tmp_path.iterdir()) == [file]
    assert file.read_bytes() == b"earlier"


@pytest.mark.parametrize("form", ["success"])
def test_text_of_a_row_is_not_a_trailer(
    node: BackupProxy, options: dict[str, Any], connect_autocommit: Connect, tmp_path: Path
) -> None:
    connect_autocommit(node.url, **options).admin.backup(tmp_path / "copy.db")
    assert TRAILER.encode() in (tmp_path / "copy.db").read_bytes()


@each_failure
def test_replica_names_the_reason(
    node: BackupProxy, options: dict[str, Any], connect_autocommit: Connect, tmp_path: Path
) -> None:
    connection = connect_autocommit(node.url, replica=str(tmp_path / "replica.db"), **options)
    assert connection.execute("SELECT count(*) FROM note").fetchall() == [(1,)]

    wait_until(lambda: REASON in (connection.replica.problem or ""), what="the download fails")
    assert "cannot be downloaded" in (connection.replica.problem or "")
    assert [path.name for path in tmp_path.iterdir()] == ["replica.db-pyrqlite-lock"]


@pytest.mark.every_case
@pytest.mark.parametrize("form", ["short without trailer", "empty without trailer"])
def test_replica_notices_a_cut_backup(
    node: BackupProxy, connect_autocommit: Connect, tmp_path: Path
) -> None:
    connection = connect_autocommit(node.url, replica=str(tmp_path / "replica.db"))
    assert connection.execute("SELECT count(*) FROM note").fetchall() == [(1,)]

    wait_until(lambda: "ended after" in (connection.replica.problem or ""), what="it fails")
    assert [path.name for path in tmp_path.iterdir()] == ["replica.db-pyrqlite-lock"]


@each_failure
def test_verify_names_the_reason(node: BackupProxy, connect_autocommit: Connect) -> None:
    source = BackupSource("1", connect_autocommit(node.url), node.url)
    with pytest.raises(OperationalError, match=FAILURE), _backup(source, None, silent_step):
        pass
