"""For parenthesized tables and joins, the client fetches all required rows and few others."""

from functools import partial
from typing import Any

import pytest

from pyrqlite import sqlite3
from pyrqlite._plan.conflicts.predicate import FetchLimits
from tests.support.meter import count_requests
from tests.support.sqlite_oracle import Compare

NARROW = [
    "(customer) WHERE id = '9d'",
    "((customer)) AS c WHERE c.id = '9d'",
    "(customer c) WHERE c.id = '9d'",
    "(customer JOIN sale ON customer = id) WHERE id = '02bc'",
    "(sale JOIN customer c ON customer = c.id) LEFT JOIN customer d ON d.id = c.id WHERE c.id = '02bc'",
    "customer LEFT JOIN (sale) s ON s.customer = id WHERE id = '02bc'",
    "customer c LEFT JOIN (sale JOIN customer d ON d.id = customer) ON customer = c.id WHERE c.id = '02bc'",
]
WIDE = [
    "customer LEFT JOIN (sale JOIN log ON what = customer AND number = 2) ON customer = id",
    "log LEFT JOIN (customer LEFT JOIN sale ON customer = id AND id = '02bc') ON what = id",
    "log JOIN (sale RIGHT JOIN customer ON customer = id AND id = '02bc') ON what = id",
    "log JOIN (customer JOIN sale ON customer = id) AS j ON j.id = what WHERE j.number = 1",
    "log JOIN (customer c JOIN customer d USING (id)) ON what = id WHERE id <> '9d'",
    "(log AS l) AS m WHERE m.what = '9d'",
    # Inside the parentheses, names resolve to the parenthesized table.
    "customer c JOIN (customer d JOIN sale ON id = customer) WHERE c.id = '9d'",
    "customer c JOIN (customer d JOIN log ON EXISTS (SELECT 1 FROM sale WHERE customer = id)) "
    "WHERE c.id = '9d'",
    "customer c WHERE id = '9d' AND EXISTS "
    "(SELECT 1 FROM sale JOIN (customer JOIN log ON what = id) AS c ON customer = c.id)",
]


def count(connection: Any, sources: str, function: str = "") -> Any:
    return connection.execute(f"SELECT {function}(count(*)) FROM {sources}").fetchall()


def test_a_query_with_a_function(compare: Compare, monkeypatch: pytest.MonkeyPatch) -> None:
    def check(sources: str) -> None:
        assert compare(lambda connection: count(connection, sources, "same")) > [(0,)]

    compare(lambda connection: connection.create_function("same", 1, lambda value: value))
    for sources in WIDE:
        check(sources)
    monkeypatch.setattr(
        "pyrqlite._transaction.workspace.predicate_queries.MAX_LIMITS", FetchLimits(2, 1000)
    )
    for sources in NARROW:
        check(sources)


def test_a_query_after_a_write_needs_no_dry_run(
    connection: sqlite3.Connection, compare: Compare
) -> None:
    sent = count_requests(connection)
    for sources in (*NARROW, *WIDE):
        compare(
            lambda database: database.execute("UPDATE sale SET price = 2 WHERE customer = '02bc'")
        )
        compare(
            lambda database: database.execute("UPDATE customer SET secret = '' WHERE id = '9d'")
        )
        assert compare(partial(count, sources=sources)) > [(0,)]
        compare(lambda database: database.rollback())
    assert not [request for request in sent.requests if b"pyrqlite:abort" in (request.body or b"")]
