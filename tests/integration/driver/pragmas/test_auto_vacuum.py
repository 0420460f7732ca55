"""After `PRAGMA auto_vacuum = FULL`, `page_count` falls with deleted rows, as caches expect."""

import pytest

from tests.support.clients import query


@pytest.mark.every_case
@pytest.mark.parametrize("in_transaction", [False, True])
def test_page_count_leaves_out_free_pages(other, connect, in_transaction):
    other.executescript("CREATE TABLE large AS SELECT zeroblob(999999); DELETE FROM large")
    cache = connect(autocommit=True)
    cache.execute("PRAGMA auto_vacuum = FULL")
    if in_transaction:
        cache.execute("BEGIN IMMEDIATE")
        cache.execute("INSERT INTO large VALUES (1)")

    [(used,)] = query(cache, "PRAGMA page_count")
    [(pages,)] = query(other, "PRAGMA page_count")
    [(free,)] = query(other, "PRAGMA freelist_count")
    assert free > 200
    assert used == pages - free
    assert query(cache, "SELECT * FROM pragma_page_count") == [(used,)]

    cache.execute("PRAGMA auto_vacuum = NONE")
    assert query(cache, "PRAGMA page_count") == [(pages,)]


def test_read_only_connection_sends_no_write(other):
    other.executescript("CREATE TABLE large AS SELECT zeroblob(99999); DELETE FROM large")
    pages = query(other, "PRAGMA page_count")

    other.execute("PRAGMA auto_vacuum = 1")
    assert query(other, "PRAGMA page_count") < pages
    other.execute("PRAGMA query_only = ON")
    assert query(other, "PRAGMA page_count") == pages
