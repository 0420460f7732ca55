"""Reference counting for resources shared between connections."""

import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite._cluster.reference_counting import RefCountedRegistry

pytestmark = pytest.mark.main

SECONDS = 10.0


def test_last_release_closes_the_resource() -> None:
    closed = list[object]()
    shared = RefCountedRegistry[object](closed.append)
    thing = shared.acquire("key", object)
    assert shared.acquire("key", object) is thing
    shared.release("key", thing)
    assert closed == []
    shared.release("key", thing)
    assert closed == [thing]
    assert shared.acquire("key", object) is not thing


def test_reopening_waits_for_close_to_finish() -> None:
    """Otherwise the old and the new resource could compete for the same file."""
    closing, close = threading.Event(), threading.Event()
    order: list[str] = []

    def slowly(thing: object) -> None:
        closing.set()
        assert close.wait(SECONDS)
        order.append("closed")

    def make() -> object:
        order.append("made")
        return object()

    shared = RefCountedRegistry(slowly)
    thing = shared.acquire("key", object)
    with ThreadPoolExecutor(2) as pool:
        releasing = pool.submit(shared.release, "key", thing)
        assert closing.wait(SECONDS)
        acquiring = pool.submit(shared.acquire, "key", make)
        assert shared.acquire("another", object)
        close.set()
        releasing.result(SECONDS)
        assert acquiring.result(SECONDS) is not thing
    assert order == ["closed", "made"]


def test_failed_close_does_not_prevent_reopening() -> None:
    shared = RefCountedRegistry[object](lambda thing: 1 // 0)
    thing = shared.acquire("key", object)
    with pytest.raises(ZeroDivisionError):
        shared.release("key", thing)
    assert shared.acquire("key", object) is not thing


def test_threads_open_and_close_the_same_file(tmp_path: Path) -> None:
    """No thread gets an error saying that another process has the file open."""

    def work(_: int) -> None:
        for _ in range(15):
            connection = pyrqlite.connect(f"file:{tmp_path / 'db'}", autocommit=True)
            connection.execute("SELECT 1")
            connection.close()

    with ThreadPoolExecutor(2) as pool:
        list(pool.map(work, range(2)))
