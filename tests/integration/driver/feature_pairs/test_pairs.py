"""Every pair of driver features either works or is rejected. No option is silently ignored."""

import multiprocessing
import os
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing
from itertools import combinations, product
from pathlib import Path
from urllib.parse import urlsplit

import pytest

import pyrqlite
from pyrqlite import sqlite3
from tests.integration.driver.feature_pairs import application
from tests.integration.driver.feature_pairs.configurations import (
    OPTIONS,
    PLAIN,
    REFUSED,
    WORKING,
    Configuration,
    name_of,
    pairs_of,
)
from tests.support.proxy import Wire
from tests.support.servers import RunningServer


def test_each_pair_is_covered() -> None:
    covered = {pair for config in WORKING + REFUSED for pair in pairs_of(config)}
    for first, second in combinations(OPTIONS, 2):
        for a, b in product(OPTIONS[first], OPTIONS[second]):
            assert frozenset({(first, a), (second, b)}) in covered
    assert all(len(pair) == 2 for pair in REFUSED)
    assert len(WORKING) <= 48


@pytest.mark.parametrize("interface", OPTIONS["interface"])
@pytest.mark.parametrize("pair", REFUSED, ids=name_of)
def test_connect_rejects_invalid_pair(pair: Configuration, interface: str, tmp_path: Path) -> None:
    with pytest.raises(pyrqlite.InterfaceError, match="freshness has no effect"):
        application.connect(PLAIN | pair | {"interface": interface}, "http://127.0.0.1:1", tmp_path)


@pytest.mark.parametrize("config", WORKING, ids=name_of)
def test_application(config: Configuration, server: RunningServer, tmp_path: Path) -> None:
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.execute("CREATE TABLE account (id INTEGER PRIMARY KEY, balance INTEGER)")
        connection.execute("INSERT INTO account VALUES (1, 100), (2, 50)")
        connection.executescript(application.INVOICES)
    with Wire(urlsplit(server.url).port) as balancer:
        url = f"http://{balancer.address}" if config["balancer"] else server.url
        if config["fork"] and hasattr(os, "fork"):
            # This process must not fork, because an embedded server thread may hold a SQLite mutex.
            context = multiprocessing.get_context("forkserver")
            context.set_forkserver_preload([application.__name__])
            with ProcessPoolExecutor(1, context) as parent:
                parent.submit(application.run_after_fork, config, url, tmp_path).result()
        else:
            application.run(config, url, tmp_path)


@pytest.mark.parametrize("autocommit", [False, -1])
def test_sqlite3_keeps_read_committed(autocommit: int, server: RunningServer) -> None:
    connection = sqlite3.connect(
        server.url, isolation_level="READ COMMITTED", autocommit=autocommit
    )
    with closing(connection):
        assert str(connection.isolation_level) == "READ COMMITTED"
