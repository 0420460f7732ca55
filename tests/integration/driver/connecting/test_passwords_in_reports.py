"""Passwords do not leak through error reports that include local variables.

A password may appear only in variables whose names identify it as a password.
"""

import asyncio
import base64
import io
import os
import socket
import subprocess
import sys
import traceback
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import pytest
import requests
import sqlalchemy
from django.core.exceptions import ImproperlyConfigured
from django.db import Error as DjangoError
from django.db import connection as django_connection
from sqlalchemy.ext.asyncio import create_async_engine

import pyrqlite
import tests.support.django_project  # noqa: F401  (it configures Django)
from django_rqlite.base import DatabaseWrapper
from pyrqlite import aio, dbapi2, sqlite3
from pyrqlite.admin import verify
from rqlite_embedded import EmbeddedServer, Options
from tests.support.rqlited import User, write_users

SECRET = "s3cret"
FORMS = (SECRET, *(base64.b64encode(f"{user}:{SECRET}".encode()).decode() for user in ("app", "x")))
ERRORS: tuple[type[Exception], ...] = (
    pyrqlite.Error,
    sqlalchemy.exc.SQLAlchemyError,
    DjangoError,
    ImproperlyConfigured,
)
BAD = "SELECT * FROM missing"


def find_password_leaks(error: BaseException | None) -> Iterator[str]:
    """Yield each place where an error exposes the password, ignoring the caller's own frames."""
    if error is None:
        return
    if any(form in repr(error) for form in FORMS):
        yield repr(error)
    is_below = False
    for frame, _ in traceback.walk_tb(error.__traceback__):
        package = frame.f_globals["__name__"].partition(".")[0]
        is_below |= "rqlite" in package or package in ("urllib3", "requests", "http")
        for name, value in frame.f_locals.items() if is_below and package != "tests" else ():
            if any(form in repr(value) for form in FORMS):
                yield f"{name} in {frame}"
    yield from find_password_leaks(error.__cause__)
    yield from find_password_leaks(error.__context__)


def connect_and_run(
    connect: Callable[[str], Any], work: Callable[[Any], object]
) -> Callable[[str], None]:
    def use(url: str) -> None:
        with closing(connect(url)) as connection:
            work(connection)

    return use


def query(connection: Any) -> None:
    connection.cursor().execute(BAD)


async def in_loop(url: str) -> None:
    async with aio.connect(url) as connection:
        await connection.execute(BAD)


def dialect_url(name: str, url: str) -> str:
    scheme, _, rest = url.partition("://")
    return f"{name}://{rest}&scheme={scheme}"


def by_engine(url: str) -> None:
    engine = sqlalchemy.create_engine(
        dialect_url("sqlite+rqlite", url), poolclass=sqlalchemy.NullPool
    )
    with engine.connect() as connection:
        connection.exec_driver_sql(BAD)


async def by_async_engine(url: str) -> None:
    engine = create_async_engine(dialect_url("sqlite+rqlite", url), poolclass=sqlalchemy.NullPool)
    async with engine.connect() as connection:
        await connection.exec_driver_sql(BAD)


def django(url: str) -> DatabaseWrapper:
    return DatabaseWrapper({**django_connection.settings_dict, "NAME": url, "OPTIONS": {}}, "x")


USES: dict[str, Callable[[str], object]] = {
    "connect": connect_and_run(pyrqlite.connect, query),
    "session": connect_and_run(
        lambda url: pyrqlite.connect(url, session=requests.Session()), query
    ),
    "load": connect_and_run(
        pyrqlite.connect, lambda connection: connection.admin.load(io.BytesIO(b"nonsense;"))
    ),
    "aio": lambda url: asyncio.run(in_loop(url)),
    "dbapi2": connect_and_run(dbapi2.connect, query),
    "sqlite3": connect_and_run(sqlite3.connect, query),
    "verify": lambda url: verify(url.replace("app:", "x:"), wait=0),
    "engine": by_engine,
    "async engine": lambda url: asyncio.run(by_async_engine(url)),
    "django": connect_and_run(django, query),
}
if find_spec("harlequin"):
    from harlequin.exception import HarlequinError

    from pyrqlite.contrib.harlequin import RqliteAdapter

    ERRORS += (HarlequinError,)
    USES["harlequin"] = connect_and_run(
        lambda url: RqliteAdapter([url]).connect(), lambda connection: connection.execute(BAD)
    )


@pytest.fixture(scope="module")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    users = write_users([User("app", SECRET, ("all",))], tmp_path_factory.mktemp("users"))
    with EmbeddedServer(None, Options(auth=str(users))) as server:
        yield server.url.partition("://")[2]


@pytest.mark.parametrize("use", USES)
def test_password_is_not_in_traceback_locals(use: str, address: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        for url in (
            f"http://app:{SECRET}@127.0.0.1:1/?discovery=0",
            f"http://app:{SECRET}@127.0.0.1:{silent.getsockname()[1]}/?deadline=0.05",
            f"http://x:{SECRET}@{address}/?discovery=0",
            f"https://app:{SECRET}@{address}/?connect_timeout=0.05&deadline=0.2",
            f"http://app:{SECRET}@{address}/?discovery=0",
            f"http://app:{SECRET}@{address}/?level=wrong",
            f"http://app:{SECRET}@{address}/?wrong=1",
            f"http://a%3Ab:{SECRET}@{address}/?discovery=0",
            f"http://app:{SECRET}/?discovery=0",
        ):
            if use.endswith("engine") and "@" not in url:
                continue  # SQLAlchemy itself refuses it
            with pytest.raises(ERRORS) as caught:
                USES[use](url)
            assert list(find_password_leaks(caught.value)) == [], url


@pytest.mark.parametrize("is_in_url", [False, True])
def test_child_gets_the_password_only_in_password_variables(
    address: str, tmp_path: Path, is_in_url: bool
) -> None:
    program = (
        "import os, sqlite3; print(sqlite3.connect('a.db').execute('SELECT 7').fetchone());"
        f"print([k for k, v in os.environ.items() if '{SECRET}' in v and 'PASSWORD' not in k])"
    )
    url = f"http://app{f':{SECRET}' * is_in_url}@{address}"
    run = ["-m", "pyrqlite", "run", "--database", f"a.db={url}", "--"]
    done = subprocess.run(
        [sys.executable, *run, sys.executable, "-c", program],
        env={**os.environ, **({} if is_in_url else {"RQLITE_PASSWORD": SECRET})},
        cwd=tmp_path,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.stdout == "(7,)\n[]\n", done.stderr
    assert "never opened" not in done.stderr


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_no_command_line_keeps_the_password(address: str, tmp_path: Path) -> None:
    program = "import sqlite3; print(*sqlite3.connect('a.db').execute('SELECT 7')); input()"
    route = f"{tmp_path}/a.db=http://app:{SECRET}@{address}"
    run = ["-m", "pyrqlite", "run", "--database", route, "--"]

    with subprocess.Popen(
        [sys.executable, "-u", *run, sys.executable, "-u", "-c", program],
        cwd=tmp_path,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as application:
        assert application.stdout is not None
        assert application.stdout.readline() == "(7,)\n"

        command_lines = []
        for file in Path("/proc").glob("[0-9]*/cmdline"):
            with suppress(OSError):  # the process has ended
                command_lines.append(file.read_text(errors="replace"))
        application.communicate("\n")

    [reporter] = {line for line in command_lines if f"{tmp_path}/a.db" in line}
    assert SECRET not in reporter
