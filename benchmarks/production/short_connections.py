"""A connection for each page against a kept one, on three nodes with TLS. A page reads one row."""

from __future__ import annotations

import asyncio
import ssl
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from statistics import median
from time import perf_counter
from typing import Any
from unittest.mock import patch

import django
import trustme
from django.conf import settings
from django.core.signals import request_finished
from django.db import connections
from sqlalchemy import Engine, NullPool, create_engine

import pyrqlite
from benchmarks.ratios import times_faster
from pyrqlite import aio
from tests.faults.wires import Wire
from tests.rqlited import NodeOptions, RqlitedNode, TLSFiles, running_cluster

_READ = "SELECT id, title FROM article WHERE id = 1"
_PAGES = 300
# With another value, the kept connection does not keep the cluster for the short ones.
_APART = "&connect_timeout=6"

Page = Callable[[], object]
# Each client yields its page with a new connection and with a kept one, and then cleans up.
Pages = Iterator[tuple[Page, Page]]


def _blocking(url: str) -> Pages:
    def page() -> None:
        with closing(pyrqlite.connect(url, autocommit=True)) as connection:
            connection.execute(_READ).fetchall()

    with closing(pyrqlite.connect(url + _APART, autocommit=True)) as kept:
        yield page, lambda: kept.execute(_READ).fetchall()


def _asyncio(url: str) -> Pages:
    async def page() -> None:
        async with aio.connect(url, autocommit=True) as connection:
            await connection.execute(_READ)

    with closing(asyncio.new_event_loop()) as loop:
        run: Callable[[Any], Any] = loop.run_until_complete
        kept = run(aio.connect(url + _APART, autocommit=True))
        yield lambda: run(page()), lambda: run(kept.execute(_READ))
        run(kept.close())


def _sqlalchemy(url: str) -> Pages:
    def page(engine: Engine) -> None:
        with engine.connect() as connection:
            connection.exec_driver_sql(_READ).all()

    url = url.replace("https", "rqlite", 1)
    pooled = create_engine(url + _APART)
    yield partial(page, create_engine(url, poolclass=NullPool)), partial(page, pooled)
    pooled.dispose()


def _django(url: str) -> Pages:
    def page(alias: str) -> None:
        with connections[alias].cursor() as cursor:
            cursor.execute(_READ).fetchall()
        request_finished.send(None)

    default = {"ENGINE": "django_rqlite", "NAME": url}
    kept = {**default, "NAME": url + _APART, "CONN_MAX_AGE": None}
    settings.configure(DATABASES={"default": default, "kept": kept})
    django.setup()
    yield partial(page, "default"), partial(page, "kept")
    connections.close_all()


def _seconds(page: Page) -> float:
    began = perf_counter()
    page()
    return perf_counter() - began


def _compare(
    short: Page, kept: Page, leader: RqlitedNode, sockets: list[str]
) -> dict[str, float | str]:
    def last_entry() -> int:
        return int(leader.status("store")["raft"]["last_log_index"])

    warm_at = perf_counter() + 1.2  # after a second, a process asks for the list of nodes
    while perf_counter() < warm_at:
        short()
        kept()
    first_entry = last_entry()
    sockets.clear()
    with patch("ssl.create_default_context", wraps=ssl.create_default_context) as contexts:
        shorts, kepts = zip(
            *((_seconds(short), _seconds(kept)) for _ in range(_PAGES)), strict=True
        )
    counts = f"{len(sockets)}, {last_entry() - first_entry}, {contexts.call_count}"
    return {
        "a page, ms": 1000 * median(shorts),
        "against a kept connection, times": str(times_faster(kepts, shorts)),
        f"{_PAGES} pages, sockets, Raft entries, TLS contexts": counts,
    }


def _certificates(directory: Path) -> TLSFiles:
    authority, both, ca = trustme.CA(), directory / "node.pem", directory / "ca.pem"
    authority.cert_pem.write_to_path(ca)
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(both)
    return TLSFiles(both, both, ca)


def measure(binary: Path, directory: Path) -> dict[str, float | str]:
    """Return the time and the counts for each kind of client."""
    sockets: list[str] = []
    sys.addaudithook(lambda event, _: sockets.append(event) if event == "socket.connect" else None)
    tls = _certificates(directory)
    figures = {}
    with (
        running_cluster(binary, directory, 3, NodeOptions(tls=tls, raft_timeout="1s")) as cluster,
        Wire(cluster.followers()[0].http_port) as proxy,
    ):
        leader = cluster.leader()
        url = f"{leader.url}?ca_cert={tls.ca}"
        with closing(pyrqlite.connect(url, autocommit=True)) as connection:
            connection.execute("CREATE TABLE article (id INTEGER PRIMARY KEY, title TEXT)")
            connection.execute("INSERT INTO article VALUES (1, 'Hello')")
        clients = {
            "Django": _django(url),
            "NullPool": _sqlalchemy(url),
            "connect": _blocking(url),
            "asyncio": _asyncio(url),
            "proxy to a follower": _blocking(f"https://{proxy.address}?ca_cert={tls.ca}"),
        }
        for client, pages in clients.items():
            for short, kept in pages:
                for name, value in _compare(short, kept, leader, sockets).items():
                    figures[f"{client}: {name}"] = value
    return figures
