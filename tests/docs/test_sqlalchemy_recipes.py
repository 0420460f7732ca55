"""Run the SQLAlchemy page's recipes with concurrent clients, and check the documented URLs."""

import asyncio
import re
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
from sqlalchemy import Engine, create_engine, make_url
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, sessionmaker
from sqlalchemy.util import greenlet_spawn

import pyrqlite
from sqlalchemy_rqlite import aio
from tests.docs.page_lists import ROOT
from tests.support.engines import both_engines, with_engine
from tests.support.pages import steps
from tests.support.servers import RunningServer

CLIENTS = 4
SALES = 3
CURES = [
    "with_for_update=True",
    "run_transaction(sessionmaker(engine), add_sale)",
    "autocommit=false",
]


class Base(DeclarativeBase):
    pass


class Stock(Base):
    __tablename__ = "stock"
    id: Mapped[int] = mapped_column(primary_key=True)
    sold: Mapped[int]


def recipe(words: str) -> str:
    pages = [ROOT / "docs" / "sqlalchemy.md", ROOT / "docs" / "migrations.md"]
    [text] = [step.text for page in pages for step in steps(page) if words in step.text]
    return text


def load_cure(words: str, url: str, create: Any) -> dict[str, Any]:
    """Run a recipe with `create` as its `create_engine`, and return the names that it defines."""
    names = {
        "create_engine": create,
        "Session": Session,
        "sessionmaker": sessionmaker,
        "Stock": Stock,
    }
    exec(recipe(words).replace("localhost:4001", url.removeprefix("http://")), names)
    return names


@pytest.fixture
def database(server: RunningServer) -> Iterator[pyrqlite.Connection]:
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.execute("CREATE TABLE stock (id INTEGER PRIMARY KEY, sold INTEGER NOT NULL)")
        connection.execute("INSERT INTO stock VALUES (1, 0)")
        yield connection


@pytest.mark.every_case
@pytest.mark.parametrize("cure", CURES)
def test_threads_lose_no_update(
    server: RunningServer, database: pyrqlite.Connection, cure: str
) -> None:
    names = load_cure(cure, server.url, create_engine)
    with ThreadPoolExecutor(CLIENTS) as pool:
        sales = [pool.submit(names["sell"]) for _ in range(CLIENTS * SALES)]
    names["engine"].dispose()

    for sale in sales:
        sale.result()
    assert database.execute("SELECT sold FROM stock").fetchall() == [(CLIENTS * SALES,)]


@pytest.mark.every_case
@pytest.mark.parametrize("cure", CURES)
def test_tasks_lose_no_update(
    server: RunningServer, database: pyrqlite.Connection, cure: str
) -> None:
    engines = []

    def create(url: str) -> Engine:
        engines.append(create_async_engine(url))
        return engines[0].sync_engine

    names = load_cure(cure, server.url, create)
    [engine] = engines

    async def client() -> None:
        for _ in range(SALES):
            if "add_sale" in names:
                await aio.run_transaction(
                    async_sessionmaker(engine), lambda session: session.run_sync(names["add_sale"])
                )
            else:
                await greenlet_spawn(names["sell"])  # as `AsyncSession` runs its `Session`

    async def main() -> None:
        try:
            await asyncio.gather(*(client() for _ in range(CLIENTS)))
        finally:
            await engine.dispose()

    asyncio.run(main())
    assert database.execute("SELECT sold FROM stock").fetchall() == [(CLIENTS * SALES,)]


@both_engines
def test_row_lock_refreshes_a_loaded_object(
    server: RunningServer, database: pyrqlite.Connection, create: Any
) -> None:
    def use(engine: Engine) -> None:
        names = load_cure(CURES[0], server.url, lambda _: engine)
        with Session(engine, expire_on_commit=False) as session:
            loaded = session.get_one(Stock, 1)
            session.commit()
            names["sell"]()

            names["Session"] = lambda _: session
            names["sell"]()
            assert loaded.sold == 2

    with_engine(create, server.url, use)
    assert database.execute("SELECT sold FROM stock").fetchall() == [(2,)]


@both_engines
@pytest.mark.parametrize("is_of_engine", [True, False])
def test_immediate_transactions_keep_autocommit_writes(
    server: RunningServer, database: pyrqlite.Connection, create: Any, is_of_engine: bool
) -> None:
    option = {"isolation_level": "AUTOCOMMIT"}

    def use(engine: Engine) -> None:
        for _ in range(2):
            with engine.connect() as connection:
                if not is_of_engine:
                    connection.execution_options(**option)
                connection.exec_driver_sql("UPDATE stock SET sold = sold + 1")

    url = load_cure(CURES[2], server.url, str)["engine"].replace("sqlite+rqlite", "http")
    with_engine(create, url, use, **(option if is_of_engine else {}))
    assert database.execute("SELECT sold FROM stock").fetchall() == [(2,)]


ENVIRONMENT = """
import asyncio
import sys

from alembic import context
from sqlalchemy import NullPool, create_engine
from sqlalchemy.ext.asyncio import create_async_engine

{recipe}

def start(connection):
    print("ready", flush=True)
    sys.stdin.read()
    do_run_migrations(connection)

async def main():
    async with create_async_engine({url!r}, poolclass=NullPool).connect() as connection:
        await connection.run_sync(start)

if {is_async}:
    asyncio.run(main())
else:
    with create_engine({url!r}, poolclass=NullPool).connect() as connection:
        start(connection)
"""
REVISION = """
import pyrqlite
from alembic import op
from sqlalchemy import Column, Text

revision = "1"
down_revision = None

def upgrade():
    op.add_column("stock", Column("note", Text))
    with op.get_context().autocommit_block():
        op.execute("UPDATE stock SET sold = sold + 1")
        with pyrqlite.connect({url!r}) as rival:
            assert not rival.lock("alembic", wait=False)
"""


@pytest.mark.slow
@pytest.mark.parametrize("is_async", [False, True], ids=["sync", "asyncio"])
@pytest.mark.parametrize("scheme", ["rqlite", "sqlite+rqlite"])
def test_three_processes_apply_a_revision_once(
    server: RunningServer,
    database: pyrqlite.Connection,
    tmp_path: Path,
    scheme: str,
    is_async: bool,
) -> None:
    url = server.url.replace("http", scheme, 1) + "/app"
    environment = ENVIRONMENT.format(recipe=recipe('lock("alembic")'), url=url, is_async=is_async)
    (tmp_path / "env.py").write_text(environment)
    (tmp_path / "alembic.ini").write_text("[alembic]\nscript_location = .\n")
    (tmp_path / "versions").mkdir()
    (tmp_path / "versions" / "1.py").write_text(REVISION.format(url=server.url))

    command = [sys.executable, "-m", "alembic", "upgrade", "head"]
    with ExitStack() as stack:
        processes: list[Any] = []
        for _ in range(3):
            process = subprocess.Popen(
                command, cwd=tmp_path, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
            )
            processes.append(stack.enter_context(process))
            stack.callback(process.kill)

        assert [each.stdout.readline() for each in processes] == ["ready\n"] * 3
        for each in processes:
            each.stdin.close()
        assert [each.wait(60) for each in processes] == [0, 0, 0]

    assert database.execute("SELECT sold, note FROM stock").fetchall() == [(1, None)]


def test_an_asyncio_engine_takes_the_migration_lock(server: RunningServer) -> None:
    engine = create_async_engine(server.url.replace("http", "sqlite+rqlite", 1)).sync_engine

    def compete() -> None:
        with engine.connect() as holder, engine.connect() as rival:
            assert holder.connection.lock("alembic") is True
            assert rival.connection.lock("alembic", wait=False) is False
        engine.dispose()

    asyncio.run(greenlet_spawn(compete))


def test_applications_can_parse_the_documented_urls() -> None:
    """All examples also use the same name, because a cluster accepts only one."""
    pages = [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]
    code = "\n".join(step.text for page in pages for step in steps(page))
    urls = re.findall(r"[\w+]*rqlite://[^/\s][^\s\"']*", code)

    assert urls
    for url in urls:
        assert urlsplit(url).port == 4001, url
        assert make_url(url).database == "app", url
