"""Connections and pools recover after a password change."""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy
from django.db import connection as django_connection
from sqlalchemy.ext.asyncio import create_async_engine

import pyrqlite
import tests.support.django_project  # noqa: F401  (it configures Django)
from django_rqlite.base import DatabaseWrapper
from pyrqlite import AccessDeniedError, InterfaceError
from tests.support.clients import Connect
from tests.support.io_modes import IOMode
from tests.support.rqlited import NodeOptions, RqlitedNode, User, running_node

ONE = sqlalchemy.text("SELECT 1")


class Vault:
    """A password function for a node, which can also change the node's password."""

    def __init__(self, node: RqlitedNode) -> None:
        self.node, self.password, self.calls = node, "first", 0

    def __call__(self) -> str:
        self.calls += 1
        return self.password

    def change(self, password: str) -> None:
        self.node.kill()
        self.node.options = users(password)
        self.node.restart()
        self.node.wait_ready()
        self.password, self.calls = password, 0


def users(password: str) -> NodeOptions:
    reader = User("reader", password, ("query",))
    return NodeOptions(
        users=(User("admin", "a", ("all",)), User("app", password, ("all",)), reader)
    )


@pytest.fixture(scope="module")
def vault(rqlited_binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Vault]:
    with running_node(rqlited_binary, tmp_path_factory.mktemp("vault"), users("first")) as node:
        admin = pyrqlite.connect(node.url, user="admin", password="a", autocommit=True)
        admin.execute("CREATE TABLE t (a, b DEFAULT (random()))")
        admin.close()
        yield Vault(node)


def test_password_function_is_called_again(
    vault: Vault, connect_autocommit: Connect, io_mode: IOMode, transport: dict[str, Any]
) -> None:
    options = transport if io_mode.name != "asyncio" else {}
    one = connect_autocommit(vault.node.url, user="app", password=vault, io_mode=io_mode, **options)
    one.execute("DELETE FROM t")
    with one.transaction():
        one.execute("INSERT INTO t (a) VALUES (1)")
        vault.change(f"{vault.password}+")
    assert one.execute("SELECT a FROM t").fetchall() == [(1,)]
    assert vault.calls == 1


def test_request_to_one_node(vault: Vault, connect_autocommit: Connect) -> None:
    right, vault.password = vault.password, "old"
    one = connect_autocommit(vault.node.url, user="app", password=vault)
    vault.password = right
    assert one.admin.status(node=vault.node.url)


def test_missing_permission_does_not_loop(vault: Vault, connect_autocommit: Connect) -> None:
    reader = connect_autocommit(vault.node.url, user="reader", password=vault)
    vault.calls = 0
    with pytest.raises(AccessDeniedError, match="permission"):
        reader.admin.status()
    assert vault.calls == 1
    passwords = map(str, range(100))
    with pytest.raises(AccessDeniedError):
        connect_autocommit(vault.node.url, user="app", password=passwords.__next__).admin.status()
    assert next(passwords) == "2"


def test_wrong_password_does_not_hide_the_schema(vault: Vault, connect_autocommit: Connect) -> None:
    """The application gets the new password before the node does."""
    new = f"{vault.password}+"
    one = connect_autocommit(vault.node.url, user="app", password=new)
    with pytest.raises(AccessDeniedError):
        one.execute("INSERT INTO t (a) VALUES (1)")
    vault.change(new)
    one.execute("INSERT INTO t (a) VALUES (1)")
    assert one._session.database.schema_cache.schema is not None


def test_password_function_raises(vault: Vault, connect_autocommit: Connect) -> None:
    passwords = ["old"]
    one = connect_autocommit(vault.node.url, user="app", password=lambda: passwords.pop())
    with pytest.raises(AccessDeniedError, match="IndexError"):
        one.execute("INSERT INTO t (a) VALUES (1)")
    passwords.append(vault.password)
    assert one.execute("SELECT 1").fetchall() == [(1,)]


def test_password_function_must_return_a_string(connect_autocommit: Connect) -> None:
    async def later() -> str:
        return "x"

    for function in (later, lambda: None):
        with pytest.raises(InterfaceError, match="must return a str"):
            connect_autocommit("http://app@127.0.0.1:1", password=function)


def test_pools(vault: Vault) -> None:
    address = f"app@{vault.node.http_address}"
    engine = sqlalchemy.create_engine(f"rqlite://{address}")
    async_engine = create_async_engine(f"sqlite+rqlite://{address}", pool_pre_ping=True)
    for sync_engine in (engine, async_engine.sync_engine):
        sqlalchemy.event.listen(
            sync_engine, "do_connect", lambda *given: given[3].update(password=vault.password)
        )
    given = {"NAME": vault.node.url, "USER": "app", "PASSWORD": vault, "CONN_MAX_AGE": None}
    django = DatabaseWrapper({**django_connection.settings_dict, **given, "OPTIONS": {}}, "vault")

    def page() -> None:
        with engine.connect() as one, engine.connect() as other:
            assert one.scalar(ONE) == other.scalar(ONE) == 1

    async def async_page() -> None:
        async with async_engine.connect() as connection:
            assert await connection.scalar(ONE) == 1

    page()
    asyncio.run(async_page())
    django.ensure_connection()
    vault.change(f"{vault.password}+")
    with pytest.raises(sqlalchemy.exc.OperationalError, match="401"):
        page()
    page()
    asyncio.run(async_page())
    assert django.cursor().execute("SELECT 1").fetchall() == [(1,)]
    engine.dispose()
    asyncio.run(async_engine.dispose())
    django.close()
