"""A feed resumes from any position without gaps, or raises an error."""

import io
import json
import os
from collections import Counter
from contextlib import closing
from typing import Any

import pytest

import pyrqlite
from pyrqlite import Connection, PositionLostError, ProgrammingError
from pyrqlite._feed import log_reader
from pyrqlite._transport.sans_io import Request, Response, Transport
from pyrqlite.node import Node
from tests.integration.driver.feed.consumer import Consumer, begin, catch_up, resets_in
from tests.integration.driver.feed.fuzz import fuzz
from tests.support.clients import as_process, query
from tests.support.fake_clock import YEAR, date_versions
from tests.support.io_modes import replace_transport
from tests.support.meter import Counting, count_requests
from tests.support.plain_http import download, execute_over_http, send_once
from tests.support.servers import ClusterFactory, reset_server

TABLE = "CREATE TABLE t (id INTEGER PRIMARY KEY, a)"
ROWS = "INSERT INTO t VALUES (1, 'x'), (2, 'y'), (3, 'z')"


def restore(url: str, file: bytes) -> None:
    assert send_once(url, "POST", "/db/load", file).status == 200


@pytest.mark.parametrize(
    "table",
    [
        "(k, a)",
        "(k PRIMARY KEY, a)",
        "(k, a, PRIMARY KEY (a DESC, k COLLATE NOCASE)) WITHOUT ROWID",
    ],
)
def test_a_crash_after_each_change(
    url: str, consumer: Consumer, table: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(log_reader, "PAGE_ROWS", 2)
    keys = ["-9e999", "0.1", "'a'", "'B'", "'x''00'''", "x'00'"]
    execute_over_http(
        url, f"CREATE TABLE t {table}", *(f"INSERT INTO t VALUES ({k}, 1)" for k in keys)
    )
    consumer.connection.admin.track()
    assert [len(consumer.read(1)) for _ in range(4)] == [1] * 4
    execute_over_http(url, "DELETE FROM t WHERE k = 0.1", "UPDATE t SET k = 'c' WHERE k = 'B'")
    for _ in range(6):
        consumer.read(1)
    assert catch_up(url, consumer) == []


def test_a_crash_among_the_changes_of_one_logged_key(url: str, consumer: Consumer) -> None:
    table = "CREATE TABLE t (k TEXT COLLATE NOCASE PRIMARY KEY, a)"
    begin(url, consumer, table, "INSERT INTO t VALUES ('a', 0)")
    execute_over_http(url, "UPDATE t SET k = 'A'")
    rows = [change.row for _ in range(12) for change in consumer.read(1)]
    assert rows == [("A", 0), None, ("A", 0)]
    assert catch_up(url, consumer) == []


def test_a_vacuum_resets_the_tables_without_a_key(url: str, consumer: Consumer) -> None:
    begin(url, consumer, TABLE, ROWS, "CREATE TABLE plain AS SELECT a FROM t")
    execute_over_http(url, "DELETE FROM plain WHERE a = 'x'", "VACUUM")
    assert resets_in(catch_up(url, consumer)) == ["plain"]


def test_a_vacuum_during_a_copy(url: str, consumer: Consumer) -> None:
    execute_over_http(
        url, TABLE, ROWS, "CREATE TABLE plain AS SELECT a FROM t", "DELETE FROM plain WHERE a = 'x'"
    )
    consumer.connection.admin.track()
    assert consumer.read(6)[-1].row == ("y",)
    execute_over_http(url, "VACUUM")
    catch_up(url, consumer)


def test_reset_precedes_rows_with_new_columns(url: str, consumer: Consumer) -> None:
    begin(url, consumer, TABLE)
    execute_over_http(url, ROWS, "ALTER TABLE t ADD COLUMN b")
    consumer.connection.execute("ALTER TABLE t ADD COLUMN c")
    consumer.connection.execute("ALTER TABLE t ADD COLUMN d")
    assert [change.is_reset for change in catch_up(url, consumer)] == [True, False, False, False]


def test_restore_that_reuses_sequence_number_is_detected(url: str, consumer: Consumer) -> None:
    begin(url, consumer, TABLE, ROWS)
    backup, write = download(url), "UPDATE t SET a = ? WHERE id = 1"
    consumer.connection.execute(write, ["before"])
    consumer.read()
    restore(url, backup)
    consumer.connection.execute(write, ["after"])
    with pytest.raises(PositionLostError, match="restored"):
        consumer.read()


def test_restore_after_a_wrong_date_is_detected(url: str, consumer: Consumer) -> None:
    begin(url, consumer, TABLE, ROWS)
    execute_over_http(url, date_versions(YEAR))
    backup = download(url)

    def write(process: int) -> None:
        with closing(pyrqlite.connect(url, autocommit=True, **as_process(process))) as writer:
            for _ in range(200):  # enough to make equal stamps improbable
                writer.execute("UPDATE t SET a = a || '.' WHERE id = 1")

    write(process=1)
    consumer.read()
    restore(url, backup)
    write(process=2)

    with pytest.raises(PositionLostError, match="restored"):
        consumer.read()


@pytest.mark.parametrize("write", ["INSERT INTO t VALUES (2, 0)", "INSERT INTO u VALUES (1)"])
def test_restore_followed_only_by_external_writes_is_detected(
    url: str, consumer: Consumer, write: str
) -> None:
    begin(url, consumer, TABLE, "CREATE TABLE u (id INTEGER PRIMARY KEY)")
    backup = download(url)
    execute_over_http(url, "INSERT INTO t VALUES (1, 0)")
    consumer.read()
    restore(url, backup)
    execute_over_http(url, write)
    with pytest.raises(PositionLostError, match="restored"):
        consumer.read()


def test_restore_that_undoes_a_delivered_row_is_detected(url: str, consumer: Consumer) -> None:
    """The consumer has a row that is newer than the backup, although its position is older."""
    begin(url, consumer, TABLE)
    execute_over_http(url, ROWS)
    backup = download(url)
    execute_over_http(url, "UPDATE t SET a = 'later' WHERE id = 1")
    assert consumer.read(1)[0].row == (1, "later")
    restore(url, backup)
    with pytest.raises(PositionLostError):
        consumer.read()


@pytest.mark.parametrize("is_sql", [False, True])
def test_a_load_logs_a_reset(url: str, consumer: Consumer, is_sql: bool) -> None:
    begin(url, consumer, TABLE, ROWS)
    consumer.connection.admin.load(
        io.BytesIO(ROWS.replace("INSERT", "REPLACE").encode() if is_sql else download(url))
    )
    assert resets_in(catch_up(url, consumer)) == ["t"]


def test_a_node_that_replays_its_log_loses_no_position(url: str, consumer: Consumer) -> None:
    begin(url, consumer, TABLE)
    execute_over_http(url, ROWS)

    class Behind(Counting):
        def send(self, node: Node, request: Request) -> Response:
            if request.parameters.get("level") == "weak" and request.body:
                request.body = request.body.replace(b"WHERE seq = ?3", b"WHERE 0 AND ?3")
            return super().send(node, request)

    def behind(inner: Transport) -> Transport:
        return Behind(inner)

    replace_transport(consumer.connection, behind)
    assert len(catch_up(url, consumer)) == 3


def test_a_poll_is_one_request(url: str, consumer: Consumer) -> None:
    begin(url, consumer, TABLE)
    feed = consumer.connection.changes(after=consumer.position)
    execute_over_http(url, "INSERT INTO t VALUES (1, 0)")
    next(feed)
    sent = count_requests(consumer.connection)
    execute_over_http(url, "UPDATE t SET a = 1")
    assert next(feed).row == (1, 1)
    assert sent.paths == ["/db/query"]
    assert sent.requests[-1].parameters.get("transaction")


@pytest.mark.parametrize("is_copy", [False, True])
def test_values_are_exact(url: str, consumer: Consumer, is_copy: bool) -> None:
    values = [
        0.1 + 0.2,
        1.0,
        5e-324,
        float("inf"),
        2**63 - 1,
        "[1]",
        "x'00'",
        "a\0b",
        "\ufffd",
        b"",
        b"\xff",
    ]
    columns = ", ".join(f"c{n}" for n in range(140))
    execute_over_http(url, f"CREATE TABLE t (k PRIMARY KEY, {columns}) WITHOUT ROWID")
    consumer.connection.admin.track()
    if not is_copy:
        consumer.read()
    consumer.connection.executemany(
        "INSERT INTO t (k, c139) VALUES (?, ?)", zip(values, values, strict=True)
    )
    execute_over_http(
        url, "INSERT INTO t (k, c139) VALUES (CAST(x'ff' AS TEXT), CAST(x'ff' AS TEXT))"
    )
    found = {repr((*change.key, change.row["c139"])) for change in consumer.read() if change.row}
    assert found == {repr((value, value)) for value in [*values, "\udcff"]}


@pytest.mark.parametrize("is_copy", [False, True])
def test_a_page_is_limited_by_bytes(
    url: str, consumer: Consumer, is_copy: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(log_reader, "PAGE_BYTES", 15_000)
    execute_over_http(url, TABLE)
    consumer.connection.admin.track()
    if not is_copy:
        consumer.read()
    execute_over_http(url, *["INSERT INTO t (a) VALUES (zeroblob(10000))"] * 9)
    sizes: list[int] = []

    class Measuring(Counting):
        def send(self, node: Node, request: Request) -> Response:
            response = super().send(node, request)
            sizes.append(len(response.body))
            return response

    replace_transport(consumer.connection, Measuring)
    assert len(catch_up(url, consumer)) == 9 + is_copy
    assert 40_000 < max(sizes) < 45_000  # two blobs, in hexadecimal


def test_position_is_valid_only_for_its_tables(url: str, connection: Connection) -> None:
    execute_over_http(url, TABLE, ROWS, "CREATE TABLE u (a)")
    consumer = Consumer(connection, ["T"])
    assert resets_in(consumer.read()) == ["t"]
    assert (
        query(connection, "SELECT 1 FROM sqlite_schema WHERE tbl_name = 'u' AND type = 'trigger'")
        == []
    )
    for tables in (None, ["t", "u"]):
        with pytest.raises(PositionLostError, match="follows only t"):
            connection.changes(after=consumer.position, tables=tables)


def test_position_of_idle_table_advances(url: str, connection: Connection) -> None:
    execute_over_http(url, TABLE, "CREATE TABLE quiet (a PRIMARY KEY)")
    connection.admin.track()
    consumer = Consumer(connection, ["quiet"])
    consumer.read()
    execute_over_http(url, ROWS)
    assert consumer.read() == []
    execute_over_http(
        url, "DELETE FROM _pyrqlite_changes WHERE k0 IS NOT 3", "INSERT INTO quiet VALUES (1)"
    )
    assert [change.key for change in consumer.read()] == [(1,)]


def test_untracking_a_table_is_reported(url: str, consumer: Consumer) -> None:
    begin(url, consumer, TABLE, ROWS, "CREATE TABLE u (a PRIMARY KEY)")
    named = Consumer(consumer.connection, ["t"])
    named.read()
    consumer.connection.admin.untrack("t")
    assert [(change.table, change.is_reset) for change in consumer.read()] == [("t", True)]
    with pytest.raises(PositionLostError, match="not tracked any more"):
        named.read()
    consumer.connection.admin.untrack()
    with pytest.raises(PositionLostError, match="the change log is gone"):
        consumer.read()


def test_a_damaged_position_is_refused(url: str, consumer: Consumer) -> None:
    begin(url, consumer, TABLE)
    text = consumer.position or ""
    wrong: list[Any] = ["", "1.", text[:-1], text.replace("W1s", "W1t"), json.dumps(text), 5]
    for position in wrong:
        with pytest.raises(ProgrammingError, match="is not a valid feed position"):
            consumer.connection.changes(after=position)


def fuzz_each_seed(url: str, default: str, statements: int) -> Counter[str]:
    """Fuzz a new database for each of FEED_SEEDS, so that a seed reproduces its failure quickly."""
    counts: Counter[str] = Counter()
    for seed in os.environ.get("FEED_SEEDS", default).split():
        reset_server(url)
        counts += fuzz(url, int(seed), statements)
    return counts


@pytest.mark.slow
def test_random_statements(url: str) -> None:
    assert fuzz_each_seed(url, default="1", statements=1000)["comparisons"] > 3


@pytest.mark.slow
def test_random_statements_with_foreign_keys(fk_server: str) -> None:
    assert fuzz_each_seed(fk_server, default="2", statements=4000)["restores"]


@pytest.mark.slow
def test_a_feed_outlasts_its_leader(cluster_factory: ClusterFactory) -> None:
    cluster = cluster_factory(3)
    nodes = ",".join(cluster.hosts)
    with closing(pyrqlite.connect(f"http://{nodes}", autocommit=True)) as connection:
        consumer = Consumer(connection)
        begin(cluster.leader().url, consumer, TABLE, ROWS)
        feed = connection.changes(after=consumer.position)
        connection.execute("UPDATE t SET a = 1")
        consumer.apply([next(feed)])
        cluster.leader().kill()
        connection.execute("DELETE FROM t WHERE id = 1")
        assert [next(feed).row for _ in range(3)] == [(2, 1), (3, 1), None]
        assert resets_in(catch_up(cluster.leader().url, consumer)) == []
