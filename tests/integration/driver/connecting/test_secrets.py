"""Passwords are never printed, and never sent in clear text when TLS is requested."""

import asyncio
import os
import socketserver
import ssl
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import closing
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy
from django.core.exceptions import ImproperlyConfigured

import pyrqlite
import pyrqlite.aio
from django_rqlite.client import DatabaseClient
from django_rqlite.settings import connection_parameters
from pyrqlite import InterfaceError, dbapi2, sqlite3
from pyrqlite._cli import main
from pyrqlite.admin import verify
from tests.support.certificates import Files

REFUSALS: tuple[type[Exception], ...] = (
    InterfaceError,
    ImproperlyConfigured,
    sqlalchemy.exc.SQLAlchemyError,
)
TLS_HANDSHAKE = b"\x16\x03"
MALFORMED = [
    "http://app:s3cret",
    "http://app:x:s3cret",
    "http://app:x?s3cret=y",
    "http://app:[s3cret]",
    "http://app:x@y?s3cret@h:1",
    "http://app:x@y?level=s3cret@h:1",
    "http://me@example.com:x?s3cret@h:1",
    "http://h:1@app:s3cret",
    "http:/app:s3cret@h:1",
    "http//app:s3cret@h:1",
    "rqlite://app:s3cret",
    "rqlite://app:x@s3cret@h:1",
    "postgres://app:s3cret@h:1",
    "app:s3cret@h:1",
]


def settings(**given: Any) -> dict[str, Any]:
    return {
        **dict.fromkeys(("NAME", "HOST", "PORT", "USER", "PASSWORD"), ""),
        "OPTIONS": {},
        **given,
    }


def django(**given: Any) -> object:
    return pyrqlite.connect(**connection_parameters(settings(**given)))


async def select(target: str | None = None, **options: Any) -> None:
    async with pyrqlite.aio.connect(target, **options) as connection:
        await connection.execute("SELECT 1")


def status_of(node: str) -> None:
    with closing(pyrqlite.connect("http://127.0.0.1:1")) as connection:
        connection.admin.status(node=node)


def assert_is_refused_quietly(connect: Callable[[str], object], address: str) -> None:
    with pytest.raises(REFUSALS) as caught:
        connect(address)
    error: BaseException | None = caught.value
    while error is not None:
        assert "s3cret" not in f"{error} {error!r}"
        error = error.__cause__ or error.__context__


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("RQLITE_PASSWORD", raising=False)


@pytest.fixture
def listener() -> Iterator[tuple[str, list[bytes]]]:
    """A listening address, and the first bytes received on each connection."""
    received: list[bytes] = []

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            received.append(self.request.recv(65536))

    with socketserver.TCPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield f"127.0.0.1:{server.server_address[1]}", received
        server.shutdown()


CONNECTS: dict[str, Callable[[str], object]] = {
    "connect": pyrqlite.connect,
    "host": lambda text: pyrqlite.connect(host=text),
    "scheme": lambda text: pyrqlite.connect(scheme=text),
    "aio": lambda text: asyncio.run(select(text)),
    "dbapi2": dbapi2.connect,
    "sqlite3": sqlite3.connect,
    "verify": verify,
    "node": status_of,
    "NAME": lambda text: django(NAME=text),
    "HOST": lambda text: django(HOST=text),
    "PORT": lambda text: django(HOST="h", PORT=text),
}
if find_spec("harlequin"):
    from harlequin.exception import HarlequinConnectionError

    from pyrqlite.contrib.harlequin import RqliteAdapter

    REFUSALS += (HarlequinConnectionError,)
    CONNECTS["harlequin"] = lambda text: RqliteAdapter([text]).connect()


@pytest.mark.parametrize("name", CONNECTS)
def test_malformed_addresses(name: str) -> None:
    for address in MALFORMED:
        assert_is_refused_quietly(CONNECTS[name], address)


@pytest.mark.parametrize(
    "rest",
    [
        "app:x@s3cret@h",
        "app:x@y/s3cret@h",
        "app:x@y?s3cret=z@h",
        "/http://app:s3cret@h",
        "/?host=app:s3cret",
    ],
)
def test_malformed_urls_of_sqlalchemy(rest: str) -> None:
    assert_is_refused_quietly(
        lambda url: sqlalchemy.create_engine(url).connect(), f"rqlite://{rest}"
    )


@pytest.mark.parametrize("url", ["http://h:4001", "HTTPS://app:pw@a,b/?level=none", "rqlite://h"])
def test_url_mangled_into_a_path_is_refused(url: str) -> None:
    path = Path(url)
    path.parent.mkdir(parents=True)
    connects: list[Callable[[], object]] = [
        lambda: sqlite3.connect(path),
        lambda: sqlite3.connect(os.fsencode(path.absolute())),
        lambda: sqlite3.connect(f"{path}.sqlite"),
        lambda: sqlite3.connect(path.absolute().as_uri(), uri=True),
        lambda: pyrqlite.connect(f"file:{path}"),
        lambda: django(NAME=path.absolute()),
        lambda: sqlalchemy.create_engine(f"rqlite:///{path}").connect(),
    ]
    for connect in connects:
        with pytest.raises(REFUSALS, match="looks like a URL"):
            connect()
    assert not list(path.parent.iterdir())


@pytest.mark.parametrize("address", ["db:4001", "localhost:4003", "10.0.0.1:80"])
def test_address_without_a_scheme(address: str) -> None:
    with pytest.raises(REFUSALS, match="looks like a URL"):
        sqlite3.connect(address)


@pytest.mark.parametrize("name", ["http.db", "me@example.com.db", "2026-01-01T10:30.db"])
def test_paths_that_are_not_urls(name: str) -> None:
    with closing(sqlite3.connect(Path(name).absolute())) as connection:
        connection.execute("CREATE TABLE t (a)")
    assert Path(name).exists()


@pytest.mark.parametrize("name", ["ca_cert", "client_cert", "insecure", "ssl_context"])
def test_tls_options_imply_https(
    name: str, files: Files, listener: tuple[str, list[bytes]]
) -> None:
    host, received = listener
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    values = {
        "ca_cert": files.ca,
        "client_cert": files.client,
        "insecure": True,
        "ssl_context": context,
    }
    option: dict[str, Any] = {name: values[name]}

    with pytest.raises(pyrqlite.OperationalError):
        asyncio.run(select(host=host, **option))
    connects: list[Callable[..., Any]] = [pyrqlite.connect, dbapi2.connect]
    for connect in connects:
        with (
            closing(connect(host=host, **option)) as connection,
            pytest.raises(pyrqlite.OperationalError),
        ):
            connection.execute("SELECT 1")
        with pytest.raises(InterfaceError, match=f"{name} is a TLS option"):
            connect(f"http://{host}", **option)
        with pytest.raises(InterfaceError, match=f"{name} is a TLS option"):
            connect(scheme="http", host=host, **option)
    for dialect in ("rqlite", "sqlite+rqlite"):
        with pytest.raises(sqlalchemy.exc.OperationalError):
            sqlalchemy.create_engine(f"{dialect}://app:pw@{host}", connect_args=option).connect()
    assert {data[:2] for data in received} == {TLS_HANDSHAKE}
    assert "https" in str(
        DatabaseClient.settings_to_cmd_args_env(settings(HOST=host, OPTIONS=option), [])
    )


class TestCommandLine:
    @pytest.mark.parametrize("address", MALFORMED)
    def test_errors(self, address: str, capsys: pytest.CaptureFixture[str]) -> None:
        assert main(["nodes", address]) == 1
        for arguments in ([address], ["nodes", "http://h", address]):
            with pytest.raises(SystemExit):
                main(arguments)
        assert "s3cret" not in str(capsys.readouterr())

    @pytest.mark.parametrize("command", ["nodes", "verify"])
    def test_password(
        self, command: str, listener: tuple[str, list[bytes]], monkeypatch: pytest.MonkeyPatch
    ) -> None:
        host, received = listener
        monkeypatch.setattr("getpass.getpass", lambda: "pw")
        main([command, f"http://bob@{host}"])
        assert b"Basic Ym9iOnB3\r" in received[-1]
        monkeypatch.setenv("RQLITE_PASSWORD", "other")
        main([command, f"http://bob@{host}"])
        assert b"Basic Ym9iOm90aGVy\r" in received[-1]
        main([command, f"http://bob:pw@{host}"])
        assert b"Basic Ym9iOnB3\r" in received[-1]

    def test_piped_input_is_not_read_as_the_password(self) -> None:
        done = subprocess.run(
            [sys.executable, "-m", "pyrqlite", "load", "--yes", "http://bob@127.0.0.1:1", "-"],
            input=b"SELECT 1;\n",
            capture_output=True,
            start_new_session=True,
            check=False,
        )
        assert b"set the environment variable RQLITE_PASSWORD" in done.stderr
