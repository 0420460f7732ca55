"""A stream returns one committed state, whoever writes while its pages are read."""

import json
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import count
from pathlib import Path
from typing import Any

import pytest

import pyrqlite
from pyrqlite import Connection, OperationalError, SerializationError
from pyrqlite._database.reads import paged_read
from pyrqlite._transport.sans_io import Request
from rqlite_embedded import EmbeddedServer, Options
from tests.integration.driver.with_replica import connect, has_replica, nodes_only  # noqa: F401
from tests.support.clients import Connect, as_another_client, as_process, query, write_unless_locked
from tests.support.io_modes import SYNC, IOMode, asyncio_is_slow
from tests.support.meter import count_requests, measure
from tests.support.plain_http import send_once
from tests.support.servers import ClusterFactory, RunningServer

io_mode = asyncio_is_slow

SCHEMA = """
CREATE TABLE account (id INTEGER PRIMARY KEY, balance INTEGER, note TEXT);
WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 40)
INSERT INTO account SELECT i, 100, '' FROM n;
CREATE TABLE report (total);
"""
ACCOUNTS = "SELECT id, balance FROM account ORDER BY id"
TRANSFER = "UPDATE account SET balance = balance + iif(id = 1, -1, 1) WHERE id IN (1, 40)"
APPEND = "INSERT INTO account (balance) VALUES (0)"


@pytest.fixture
def schema_script() -> str:
    return SCHEMA


@pytest.fixture(autouse=True)
def _no_result_is_small(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(paged_read, "_SMALL_BYTES", 0)


@pytest.fixture
def large(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make every result too large for one request."""
    monkeypatch.setattr(paged_read, "LARGE_BYTES", 0)
    monkeypatch.setattr(paged_read, "_LAST_RESORT_BYTES", 0)


@pytest.fixture
def rival(connect: Connect) -> Connection:  # noqa: F811
    """Another process, which does not wait for the database lock."""
    return connect(process=1, autocommit=True, lock_timeout=0)


@pytest.fixture
def outside(server: RunningServer) -> Callable[[str], object]:
    """Send a write as another program."""
    return lambda sql: send_once(server.url, "POST", "/db/execute", json.dumps([sql]).encode())


def is_later_page(request: Request) -> bool:
    body = request.body or b""
    return (b") > (?" in body or b") < (?" in body) and b"EXPLAIN" not in body


def between_pages(connection: Connection, action: Callable[[], object]) -> None:
    """Call `action` before each page but the first."""

    def before(request: Request) -> None:
        if is_later_page(request):
            action()

    count_requests(connection).before = before


def stream(connection: Connection, sql: str = ACCOUNTS) -> Iterator[Any]:
    return connection.cursor().stream(sql, size=5)


def assert_one_state(connection: Connection) -> None:
    rows = list(stream(connection))
    assert [key for key, _ in rows] == list(range(1, len(rows) + 1))
    assert sum(balance for _, balance in rows) == 4000


@pytest.mark.parametrize("is_large", [False, True], ids=["moderate", "large"])
@pytest.mark.parametrize("mode", ["autocommit", "implicit", "explicit"])
def test_busy_writer(
    client: Connection, rival: Connection, mode: str, is_large: bool, request: pytest.FixtureRequest
) -> None:
    if is_large:
        request.getfixturevalue("large")
    client.autocommit = mode == "autocommit"
    if mode == "explicit":
        client.execute("BEGIN")

    applied: list[bool] = []
    between_pages(client, lambda: applied.append(write_unless_locked(rival, TRANSFER)))
    assert_one_state(client)
    assert applied[0]
    assert all(applied) != is_large

    rival.execute(TRANSFER)  # the lock is free again
    client.commit()


@pytest.mark.usefixtures("large")
def test_workers_update_the_rows_of_a_loop(client: Connection, rival: Connection) -> None:
    seen = []
    for key, balance in stream(client):
        seen.append((key, balance))
        rival.execute("UPDATE account SET id = id + 100, balance = 0 WHERE id = ?", [key + 7])
    assert seen == [(key, 100) for key in range(1, 41)]
    client.commit()


@pytest.mark.usefixtures("large", "each_age")
@pytest.mark.parametrize("is_changed", [False, True])
def test_commit_validates_only_the_pages_that_were_returned(
    client: Connection, rival: Connection, is_changed: bool
) -> None:
    is_streaming = True
    between_pages(client, lambda: is_streaming and write_unless_locked(rival, TRANSFER))
    total = sum(balance for (balance,) in stream(client, "SELECT balance FROM account"))
    is_streaming = False
    client.execute("INSERT INTO report VALUES (?)", [total])

    rival.execute("UPDATE account SET note = 'not shown'")
    if is_changed:
        rival.execute("UPDATE account SET balance = 0 WHERE id = 22")
        with pytest.raises(SerializationError):
            client.commit()
    else:
        client.commit()
        assert query(rival, "SELECT total FROM report") == [(4000,)]


@pytest.mark.main
@pytest.mark.usefixtures("large")
def test_write_that_is_undone_between_pages(client: Connection, rival: Connection) -> None:
    rival.execute("UPDATE account SET balance = iif(id = 1, 4000, 0)")
    swap = "UPDATE account SET balance = 4000 - balance WHERE id IN (1, 40)"
    between_pages(client, lambda: write_unless_locked(rival, swap))
    assert_one_state(client)


@pytest.mark.main
def test_another_program_is_busy(client: Connection, outside: Callable[[str], object]) -> None:
    between_pages(client, lambda: outside(TRANSFER))
    assert_one_state(client)


@pytest.mark.usefixtures("large")
@pytest.mark.parametrize("is_tracked", [False, True])
def test_another_program_changes_a_large_result(
    client: Connection, rival: Connection, outside: Callable[[str], object], is_tracked: bool
) -> None:
    if is_tracked:
        rival.admin.track()
    writes = [TRANSFER]
    between_pages(client, lambda: writes and outside(writes.pop()))
    assert_one_state(client)

    writes += [TRANSFER] * 1000
    with pytest.raises(OperationalError, match="kept changing"):
        next(stream(client))
    rival.execute(TRANSFER)  # the lock is free again


@pytest.mark.usefixtures("large")
def test_another_program_appends_as_fast_as_pages_are_read(
    client: Connection, outside: Callable[[str], object]
) -> None:
    between_pages(client, lambda: outside(APPEND + ", (0)" * 4))
    assert_one_state(client)


@pytest.mark.usefixtures("large")
@pytest.mark.every_case
@pytest.mark.parametrize("limit", ["", "LIMIT 22", "LIMIT 22 OFFSET 3"])
def test_descending_result_beside_new_rows(
    client: Connection, outside: Callable[[str], object], limit: str
) -> None:
    between_pages(client, lambda: outside(APPEND))
    sql = f"SELECT id FROM account WHERE id > 0 OR balance = 1 ORDER BY id DESC {limit}"
    keys = [key for (key,) in stream(client, sql)]
    assert keys[0] > 40
    assert keys == list(range(keys[0], 0, -1))[: 22 if limit else None]

    between_pages(client, lambda: outside(TRANSFER))
    with pytest.raises(OperationalError, match="kept changing"):
        next(stream(client, f"{ACCOUNTS} DESC"))


@pytest.mark.usefixtures("large")
def test_descending_result_loses_its_first_rows(
    client: Connection, outside: Callable[[str], object]
) -> None:
    writes = ["DELETE FROM account WHERE id > 38"]
    between_pages(client, lambda: writes and outside(writes.pop()))
    rows = stream(client, "SELECT id FROM account ORDER BY id DESC LIMIT 22")
    assert [key for (key,) in rows] == list(range(38, 16, -1))


@pytest.mark.usefixtures("large")
@pytest.mark.parametrize("io_mode", [SYNC], ids=["sync"])
def test_stream_does_not_wait_for_a_lock_of_its_own_thread(
    client: Connection, other: Connection, rival: Connection, outside: Callable[[str], object]
) -> None:
    rival.admin.track()
    other.execute("BEGIN IMMEDIATE")
    between_pages(client, lambda: outside(APPEND))
    assert_one_state(client)


@nodes_only
@pytest.mark.usefixtures("large")
def test_quiet_table_needs_no_lock_and_is_read_once_if_tracked(
    other: Connection, rival: Connection
) -> None:
    pages = []
    between_pages(other, lambda: pages.append(rival.execute("INSERT INTO report VALUES (0)")))
    assert_one_state(other)
    untracked = len(pages)

    other.admin.track()
    assert_one_state(other)
    assert len(pages) - untracked < untracked * 0.6


@nodes_only
def test_result_of_one_page_is_read_once(other: Connection) -> None:
    query(other, ACCOUNTS)
    cost = measure(lambda: list(other.cursor().stream(ACCOUNTS)))
    assert len(cost.requests) == 2  # the query plan, and the page


@nodes_only
@pytest.mark.parametrize("is_large", [False, True], ids=["moderate", "large"])
def test_table_is_altered(
    client: Connection, rival: Connection, is_large: bool, request: pytest.FixtureRequest
) -> None:
    ddl = ["ALTER TABLE account DROP COLUMN note"]
    between_pages(client, lambda: ddl and rival.execute(ddl.pop()))
    rows = stream(client, "SELECT * FROM account")
    if is_large:
        request.getfixturevalue("large")
        with pytest.raises(OperationalError, match="altered"):
            next(rows)
    else:
        assert list(rows) == [(key, 100) for key in range(1, 41)]


@nodes_only
def test_pages_by_rowid_survive_a_vacuum(client: Connection, rival: Connection) -> None:
    rival.executescript(
        "CREATE TABLE tag (name TEXT PRIMARY KEY, n);"
        "INSERT INTO tag SELECT 'tag ' || id, id FROM account; DELETE FROM tag WHERE n % 3 = 1"
    )
    between_pages(client, lambda: rival.execute("VACUUM"))
    assert list(stream(client, "SELECT * FROM tag")) == query(rival, "SELECT * FROM tag")


@nodes_only
def test_database_that_the_driver_has_never_written(
    other: Connection, outside: Callable[[str], object]
) -> None:
    outside("DROP TABLE _pyrqlite_versions")
    between_pages(other, lambda: outside(TRANSFER))
    assert_one_state(other)


def test_read_only_connection_never_makes_writers_wait(
    client: Connection, rival: Connection, request: pytest.FixtureRequest
) -> None:
    client.execute("PRAGMA query_only = ON")
    between_pages(client, lambda: as_another_client(rival.execute, TRANSFER))
    assert_one_state(client)

    request.getfixturevalue("large")
    with pytest.raises(OperationalError, match=r"read-only.*pyrqlite backup"):
        next(stream(client))


@pytest.mark.parametrize("is_read_only", [False, True])
def test_one_request_is_only_the_last_resort(
    client: Connection, rival: Connection, monkeypatch: pytest.MonkeyPatch, is_read_only: bool
) -> None:
    """One request takes several times the result's size on the node."""
    monkeypatch.setattr(paged_read, "LARGE_BYTES", 0)
    client.execute(f"PRAGMA query_only = {is_read_only}")

    applied: list[bool] = []
    between_pages(client, lambda: applied.append(write_unless_locked(rival, TRANSFER)))
    assert_one_state(client)
    assert all(applied) == is_read_only


@nodes_only
@pytest.mark.usefixtures("has_replica")
def test_user_who_may_only_read(tmp_path: Path, request: pytest.FixtureRequest) -> None:
    users = [{"username": name, "password": "secret", "perms": [name]} for name in ("all", "query")]
    (tmp_path / "users.json").write_text(json.dumps(users))
    with (
        EmbeddedServer(None, Options(auth=str(tmp_path / "users.json"))) as server,
        closing(pyrqlite.connect(server.url, user="all", password="secret")) as writer,
        closing(pyrqlite.connect(server.url, user="query", password="secret")) as reader,
    ):
        writer.autocommit = True
        writer.executescript(SCHEMA)
        write = TRANSFER
        between_pages(reader, lambda: writer.execute(write))
        assert_one_state(reader)

        request.getfixturevalue("large")
        with pytest.raises(OperationalError, match="`execute` permission"):
            next(stream(reader))

        write = APPEND
        assert_one_state(reader)


@nodes_only
@pytest.mark.cluster
@pytest.mark.slow
@pytest.mark.usefixtures("large", "has_replica")
@pytest.mark.parametrize("page", [0, 4], ids=["before the lock", "under the lock"])
def test_leader_fails_between_pages(
    cluster_factory: ClusterFactory, io_mode: IOMode, page: int
) -> None:
    cluster = cluster_factory()
    url = "http://" + ",".join(node.url.removeprefix("http://") for node in cluster.nodes)
    with (
        closing(io_mode.connect(url, autocommit=False)) as reader,
        closing(pyrqlite.connect(url, autocommit=True, lock_timeout=0, **as_process(1))) as writer,
    ):
        writer.executescript(SCHEMA)
        numbers = count()

        def disturb() -> None:
            write_unless_locked(writer, TRANSFER)
            if next(numbers) == page:
                cluster.leader().kill()

        between_pages(reader, disturb)
        assert_one_state(reader)
        reader.commit()
        writer.execute(TRANSFER)


@pytest.mark.usefixtures("large")
@pytest.mark.parametrize("are_new", [False, True], ids=["old nulls", "new nulls"])
def test_page_that_ends_among_null_keys(
    other: Connection, outside: Callable[[str], object], are_new: bool
) -> None:
    other.executescript(
        "CREATE TABLE tag (name TEXT PRIMARY KEY); INSERT INTO tag SELECT id FROM account"
    )
    writes = ["INSERT INTO tag SELECT NULL FROM account LIMIT 12"]
    if not are_new:
        other.execute(writes.pop())
    between_pages(other, lambda: writes and outside(writes.pop()))

    sql = "SELECT name FROM tag ORDER BY name"
    assert list(stream(other, sql)) == query(other, sql)


@pytest.mark.usefixtures("large")
def test_descending_result_shrinks_to_one_page(
    other: Connection, outside: Callable[[str], object]
) -> None:
    between_pages(other, lambda: outside("DELETE FROM account WHERE id > 3"))
    assert list(stream(other, f"{ACCOUNTS} DESC")) == [(3, 100), (2, 100), (1, 100)]


@nodes_only
@pytest.mark.usefixtures("large")
def test_table_is_altered_before_the_first_page_grows(
    other: Connection, outside: Callable[[str], object]
) -> None:
    def before(request: Request) -> None:
        if is_later_page(request):
            outside(APPEND)
        elif b") >= (?" in (request.body or b""):
            outside("ALTER TABLE account RENAME note TO remark")

    count_requests(other).before = before
    with pytest.raises(OperationalError, match="altered"):
        next(stream(other, "SELECT * FROM account ORDER BY id DESC"))


@nodes_only
@pytest.mark.usefixtures("large")
def test_tracking_triggers_are_dropped_between_pages(
    other: Connection, outside: Callable[[str], object]
) -> None:
    other.admin.track()
    triggers = "SELECT name FROM sqlite_schema WHERE type = 'trigger' AND tbl_name GLOB '_*'"
    writes = [f"DROP TRIGGER {name}" for (name,) in query(other, triggers)] + [TRANSFER]
    between_pages(other, lambda: writes and outside(writes.pop(0)))
    assert_one_state(other)


@nodes_only
@pytest.mark.usefixtures("large")
def test_pages_under_the_lock_come_from_the_leader(
    connect: Connect,  # noqa: F811
    rival: Connection,
) -> None:
    reader = connect(autocommit=True, level="none")
    reader.execute(TRANSFER)  # loads the schema, without which there are no pages
    levels = {}

    def before(request: Request) -> None:
        if is_later_page(request):
            is_locked = not write_unless_locked(rival, TRANSFER)
            levels[is_locked] = request.parameters.get("level")

    count_requests(reader).before = before
    assert_one_state(reader)
    assert levels[False] == "none"
    assert levels[True] != "none"


@nodes_only
@pytest.mark.usefixtures("large")
def test_stream_does_not_wait_for_the_lock_of_its_own_transaction(
    connect: Connect,  # noqa: F811
    outside: Callable[[str], object],
) -> None:
    reader = connect(lock_timeout=0)
    with ThreadPoolExecutor(1) as pool:
        pool.submit(reader.execute, "BEGIN IMMEDIATE").result()

    writes = [TRANSFER]
    between_pages(reader, lambda: writes and outside(writes.pop()))
    assert_one_state(reader)


@nodes_only
@pytest.mark.usefixtures("large")
@pytest.mark.parametrize(
    ("clause", "sizes"), [("LIMIT 12", [5, 2]), ("DESC", [5] * 7 + [-1]), ("DESC LIMIT 12", [5, 2])]
)
def test_pages_of_a_quiet_table_have_only_the_rows_needed(
    other: Connection, clause: str, sizes: list[int]
) -> None:
    other.admin.track()
    sent = count_requests(other)
    sql = f"{ACCOUNTS} {clause}"

    assert list(stream(other, sql)) == query(other, sql)

    # A page's last parameters are its LIMIT and OFFSET.
    pages = [json.loads(each.body)[-1] for each in filter(is_later_page, sent.requests)]
    assert [page[-2] for page in pages] == sizes


@nodes_only
@pytest.mark.usefixtures("large")
def test_another_program_renames_a_column(
    other: Connection, outside: Callable[[str], object]
) -> None:
    ddl = ["ALTER TABLE account RENAME note TO remark"]
    between_pages(other, lambda: ddl and outside(ddl.pop()))

    with pytest.raises(OperationalError, match="altered"):
        next(stream(other, "SELECT * FROM account"))


@nodes_only
@pytest.mark.usefixtures("large")
def test_quiet_descending_result_keeps_its_first_page(other: Connection) -> None:
    sent = count_requests(other)
    assert len(list(stream(other, f"{ACCOUNTS} DESC"))) == 40
    assert not any(b") >= (?" in (each.body or b"") for each in sent.requests)
