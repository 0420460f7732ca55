"""Reads of a replica in autocommit mode."""

from contextlib import suppress
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

import pyrqlite
from tests.support.clients import Connect, query
from tests.support.meter import count_requests
from tests.support.replica_sites import from_replica, replica_of, without_polls
from tests.support.servers import RunningServer

AT_NODE = "SELECT count(*) FROM t WHERE sqlite_version() IS NOT NULL"
BY_KEY = "SELECT id, name, size, data, day, flag FROM t WHERE id = ?"


def test_reads_send_nothing(site_autocommit: Connect, path: str) -> None:
    connection = site_autocommit(replica=path)
    connection.execute("INSERT INTO t (id, name) VALUES (1, 'a')")
    assert query(connection, BY_KEY, 1) == [(1, "a", None, None, None, None)]
    sent = count_requests(connection)
    for _ in range(20):
        query(connection, BY_KEY, 1)
    query(connection, "SELECT * FROM line WHERE t = ?", 1)
    assert sent.paths == []
    connection.execute("UPDATE t SET name = 'b' WHERE id = 1")
    assert query(connection, BY_KEY, 1)[0][1] == "b"
    assert without_polls(sent) == ["/db/execute"]


def test_cached_query_behaves_like_uncached_query(site_autocommit: Connect, path: str) -> None:
    connection, by_name = site_autocommit(replica=path), "SELECT name FROM t WHERE name LIKE :name"
    connection.execute("INSERT INTO t (id, name) VALUES (1, 'a')")
    cursor = connection.cursor()
    for _ in range(2):
        assert cursor.execute(by_name, {"name": "A"}).fetchall() == [("a",)]
        assert cursor.column_names == ("name",)
    with pytest.raises(pyrqlite.ProgrammingError):
        cursor.execute(by_name, {})
    assert cursor.description is None
    connection.execute("PRAGMA case_sensitive_like = 1")
    assert cursor.execute(by_name, {"name": "A"}).fetchall() == []
    cursor.close()
    with pytest.raises(pyrqlite.ProgrammingError, match="closed cursor"):
        cursor.execute(by_name, {"name": "a"})


def test_a_schema_that_an_old_sqlite_cannot_read(site_autocommit: Connect, path: str) -> None:
    connection = site_autocommit(replica=path)
    connection.execute("ALTER TABLE line ADD COLUMN most DEFAULT 1_000")
    connection.execute("INSERT INTO t (id) VALUES (1)")
    from_replica(connection)
    sent = count_requests(connection)
    assert query(connection, BY_KEY, 1)
    assert sent.paths == []


def test_invalid_utf8_falls_back_to_server(site_autocommit: Connect, path: str) -> None:
    connection = site_autocommit(replica=path)
    connection.execute("INSERT INTO t (id, name) VALUES (1, 'a'), (2, CAST(x'ff' AS TEXT))")
    query(connection, BY_KEY, 1)
    sent = count_requests(connection)
    with suppress(pyrqlite.Error):
        query(connection, BY_KEY, 2)
    assert "/db/query" in sent.paths


def test_cached_query_with_specially_encoded_parameter(site_autocommit: Connect, path: str) -> None:
    connection = site_autocommit(replica=path)
    connection.execute("INSERT INTO t (id, size) VALUES (1, 2.5)")
    sql = "SELECT id FROM t WHERE id = 1 AND size < ?"
    assert [query(connection, sql, size) for size in (3, 3, float("inf"))] == [[(1,)]] * 3


def test_own_write_advances_required_clock(site_autocommit: Connect, path: str) -> None:
    connection = site_autocommit(replica=path)
    for _ in range(2):
        connection.execute("INSERT INTO t (name) VALUES ('a')")
        clock = query(site_autocommit(), "SELECT n FROM _pyrqlite_versions WHERE name = ''")
        assert clock == [(connection._session.database.clock.latest,)]


VALUES = st.one_of(
    st.none(),
    st.integers(-(2**63), 2**63 - 1),
    st.floats(allow_nan=False),
    st.text(st.characters(exclude_categories=["Cs"])),
    st.binary(),
    st.sampled_from(["x'00'", "2020-01-01", "\ufffd", "a\0b", "1.0", "true"]),
)


@given(row=st.tuples(VALUES, VALUES, VALUES, VALUES, VALUES))
def test_values_match_server(
    server: RunningServer, site_autocommit: Connect, path: str, row: tuple[Any, ...]
) -> None:
    over_http, local = site_autocommit(), site_autocommit(replica=path)
    # The replica treats blobs in LIKE as strings, as rqlited does. The embedded server does not.
    like = "data LIKE name"
    if server.kind == "embedded":
        like = "CAST(data AS TEXT) LIKE CAST(name AS TEXT)"
    over_http.execute("REPLACE INTO t VALUES (1, ?, ?, ?, ?, ?)", row)
    local.execute("UPDATE line SET n = n WHERE 0")
    reader = replica_of(local).reader
    hits = reader.hits
    for text in (
        BY_KEY,
        "SELECT * FROM t WHERE id = ?",
        "SELECT data d, day, 1.5 FROM t WHERE id=?",
        f"SELECT hex(size), {like}, (day), substr(data, ?), date(day), length(name) FROM t",
        "SELECT * FROM (SELECT day, max(size) FROM t GROUP BY 1) UNION ALL SELECT flag, ? FROM t",
    ):
        one, other = over_http.execute(text, (1,)), local.execute(text, (1,))
        assert one.description == other.description
        assert list(map(repr, one.fetchall())) == list(map(repr, other.fetchall()))

    # Only the query that calls functions may go to the server, for some values.
    assert reader.hits >= hits + 4


def test_like_treats_blobs_as_strings(site_autocommit: Connect, path: str) -> None:
    connection = site_autocommit(replica=path)
    connection.execute("INSERT INTO t (id, name, data) VALUES (1, 'a%', x'6162'), (2, NULL, x'')")
    assert query(connection, "SELECT data LIKE name FROM t ORDER BY id") == [(1,), (None,)]


@pytest.mark.parametrize(
    "options", [{"level": "weak"}, {"level": "strong"}, {"level": "linearizable"}]
)
def test_other_levels_read_from_server(
    site_autocommit: Connect, path: str, options: dict[str, Any]
) -> None:
    connection = site_autocommit(replica=path, **options)
    connection.execute("INSERT INTO t (id) VALUES (1)")
    query(connection, BY_KEY, 1)
    sent = count_requests(connection)
    query(connection, BY_KEY, 1)
    assert sent.paths == ["/db/query"]


def test_reads_are_monotonic(site_autocommit: Connect, path: str) -> None:
    """After this process sees another client's write over HTTP, the replica must show it too."""
    connection, other = site_autocommit(replica=path), site_autocommit()
    other.execute("INSERT INTO t (id, name) VALUES (1, 'a')")
    assert from_replica(connection)
    other.execute("UPDATE t SET name = 'b' WHERE id = 1")
    clock = connection._session.database.clock
    before = clock.latest
    assert query(connection, AT_NODE) == [(1,)]
    assert clock.latest > before

    reader = replica_of(connection).reader
    hits = reader.hits
    assert query(connection, BY_KEY, 1)[0][1] == "b"
    assert reader.hits > hits


def test_own_write_is_visible_when_cluster_clock_is_ahead(
    site_autocommit: Connect, path: str
) -> None:
    """Another client's clock is ahead, so the write gets a later time than this process sent."""
    connection, other = site_autocommit(replica=path), site_autocommit()
    connection.execute("INSERT INTO t (id, name) VALUES (1, 'a')")
    assert query(connection, BY_KEY, 1)
    other.execute("UPDATE _pyrqlite_versions SET n = n + 3600000000 WHERE name = ''")
    connection.execute("UPDATE t SET name = 'b' WHERE id = 1")
    sent = count_requests(connection)
    assert query(connection, BY_KEY, 1)[0][1] == "b"
    assert query(connection, BY_KEY, 1)[0][1] == "b"
    assert without_polls(sent) == []


def test_read_from_lagging_leader_is_retried_as_linearizable(
    site_autocommit: Connect, path: str
) -> None:
    """At level `weak`, a new leader may respond before it has applied what the replica has shown."""
    connection = site_autocommit(replica=path)
    connection.execute("INSERT INTO t (id) VALUES (1)")
    query(connection, BY_KEY, 1)
    sent = count_requests(connection)
    connection._session.database.clock.record(2**60)
    assert query(connection, AT_NODE) == [(1,)]
    assert ["level=linearizable" in request.target for request in sent.requests] == [False, True]


def test_read_is_linearizable_after_replica_is_lost(site_autocommit: Connect, path: str) -> None:
    """The latest time that the replica has shown is no longer known."""
    connection = site_autocommit(replica=path)
    connection.execute("INSERT INTO t (id) VALUES (1)")
    query(connection, BY_KEY, 1)
    sent = count_requests(connection)
    query(connection, AT_NODE)
    reader = replica_of(connection).reader
    reader.close()
    reader._retry_at = float("inf")
    query(connection, AT_NODE)
    assert ["level=linearizable" in request.target for request in sent.requests] == [False, True]
