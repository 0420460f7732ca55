"""`localtime` means the application's zone, or the statement is refused."""

import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite import NotSupportedError
from pyrqlite.admin import check
from tests.support.clients import query
from tests.support.fake_clock import FakeClock
from tests.support.meter import count_requests
from tests.support.node_contents import differing_tables, replay, wait_for_replication
from tests.support.plain_http import post
from tests.support.rqlited import NodeOptions, RqlitedNode
from tests.support.servers import ClusterFactory, embedded_process

pytestmark = pytest.mark.skipif(not hasattr(time, "tzset"), reason="needs time.tzset")

BERLIN = "CET-1CEST,M3.5.0,M10.5.0/3"
SCHEMA = """
    CREATE TABLE sale (id INTEGER PRIMARY KEY, n, made DEFAULT (datetime('now', 'localtime')), paid);
    CREATE VIEW days AS SELECT date(made, 'localtime') AS day FROM sale;
    CREATE TRIGGER touch AFTER UPDATE OF n ON sale BEGIN
        UPDATE sale SET paid = datetime(CURRENT_TIMESTAMP, 'localtime') WHERE id = new.id;
    END;
    INSERT INTO sale VALUES (1, 0, '2026-03-01 23:30', NULL)
"""


@contextmanager
def in_zone(zone: str) -> Iterator[None]:
    """Move this process, and the processes that it starts, to a time zone."""
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("TZ", zone)
            time.tzset()
            yield
    finally:
        time.tzset()


@pytest.fixture(params=["embedded", pytest.param("rqlited", marks=pytest.mark.rqlited)])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    """A server with `SCHEMA`. Both the server and this process are in Berlin's zone."""
    with in_zone(BERLIN), ExitStack() as stack:
        if request.param == "rqlited":
            url = request.getfixturevalue("rqlited_factory")(NodeOptions(zone=BERLIN)).url
        else:
            _, url = stack.enter_context(embedded_process(tmp_path))

        post(url, "/db/execute?noparse&norwtime", [SCHEMA])
        yield url


@pytest.mark.parametrize("autocommit", [False, True])
@pytest.mark.parametrize(
    ("sql", "place"),
    [
        ("SELECT time('12:00', 'localtime')", "this statement"),
        ("SELECT time(made, ?) FROM sale", "this statement"),
        ("SELECT day FROM days", "view days"),
        ("SELECT count(*) FROM days WHERE day = '2026-03-02'", "view days"),
    ],
)
def test_first_statement_in_another_zone(url: str, sql: str, place: str, autocommit: bool) -> None:
    with in_zone("IST-5:30"), closing(pyrqlite.connect(url, autocommit=autocommit)) as connection:
        with pytest.raises(
            NotSupportedError, match=rf"{place} .*UTC\+2 in July.*UTC\+5:30.*same TZ"
        ):
            connection.execute(sql, ["utc"] * sql.count("?"))

        connection.commit()
        assert query(connection, "SELECT id, n FROM sale") == [(1, 0)]


NOW = "datetime('now', 'localtime')"
LAST_MADE = "SELECT made FROM sale ORDER BY id DESC LIMIT 1"
LOCAL_NOW_STEPS = [
    [f"SELECT {NOW}"],
    ["SELECT datetime(?, ?)"],
    ["SELECT datetime(CURRENT_TIMESTAMP, 'localtime') FROM sale WHERE id = 1"],
    ["DELETE FROM sale WHERE id = 99", "SELECT datetime(?, ?) FROM sale LIMIT 1"],
    ["INSERT INTO words VALUES ('a')", f"SELECT {NOW} FROM words('a') LIMIT 1"],
    ["INSERT INTO sale (n) VALUES (0)", LAST_MADE],
    ["INSERT INTO sale (made) VALUES (datetime(?, ?))", LAST_MADE],
    ["UPDATE sale SET n = 1, paid = NULL", "SELECT paid FROM sale WHERE id = 1"],
    ["DELETE FROM audit", "DELETE FROM sale WHERE id = 2", "SELECT at FROM audit"],
    [f"UPDATE sale SET paid = 0 WHERE id = 1 RETURNING {NOW}"],
    [f"CREATE TABLE copy AS SELECT {NOW} AS at", "SELECT at FROM copy"],
]


@pytest.mark.parametrize("begin", ["SELECT 1", "BEGIN"])
def test_local_now_in_another_zone(url: str, begin: str) -> None:
    with (
        in_zone("IST-5:30"),
        closing(pyrqlite.connect(url, autocommit=True, clock=lambda: 0)) as connection,
    ):
        connection.executescript(f"""
            CREATE VIRTUAL TABLE words USING fts5(word);
            CREATE VIEW present AS SELECT {NOW} AS at;
            CREATE TABLE audit (sale, at DEFAULT ({NOW}));
            CREATE TRIGGER removed AFTER DELETE ON sale BEGIN
                INSERT INTO audit (sale) VALUES (old.id);
            END
        """)

        for steps in LOCAL_NOW_STEPS:
            connection.execute(begin)
            for sql in steps:
                cursor = connection.execute(sql, ["now", "localtime"] * sql.count("?, ?"))
            assert cursor.fetchall() == [("1970-01-01 05:30:00",)], steps
            assert "seconds" not in (cursor.description or [])[0][0]
            connection.commit()

        stored = "SELECT made, paid, (SELECT at FROM audit), (SELECT at FROM copy) FROM sale WHERE id = 3"
        assert query(connection, stored) == [("1970-01-01 05:30:00",) * 4]

        connection.execute(begin)
        for sql in ("SELECT at FROM present", f"SELECT {NOW}, date(made, 'localtime') FROM sale"):
            with pytest.raises(NotSupportedError, match="same TZ"):
                connection.execute(sql)
        connection.rollback()


@pytest.mark.parametrize("begin", ["SELECT 1", "BEGIN"])
def test_bound_now_in_utc_needs_no_zone(url: str, begin: str) -> None:
    sql = "SELECT unixepoch(?, ?)"
    with (
        in_zone("IST-5:30"),
        closing(pyrqlite.connect(url, autocommit=True, clock=lambda: 60)) as connection,
    ):
        connection.execute(begin)
        assert query(connection, sql, "now", "utc") == [(60,)]
        connection.execute("UPDATE sale SET paid = unixepoch(?, ?)", ["now", "utc"])
        assert query(connection, f"{sql}, paid FROM sale", "now", "utc") == [(60, 60)]
        connection.commit()

        with pytest.raises(NotSupportedError, match="same TZ"):
            connection.execute(sql, ["2026-01-01", "utc"])


def test_default_that_only_a_trigger_uses(url: str) -> None:
    with in_zone("UTC"), closing(pyrqlite.connect(url, autocommit=True)) as connection:
        connection.executescript("""
            CREATE TABLE audit (sale, at DEFAULT (time('now', 'start of day', 'localtime')));
            CREATE TRIGGER removed AFTER DELETE ON sale BEGIN
                INSERT INTO audit (sale) VALUES (old.id);
            END
        """)

        with pytest.raises(NotSupportedError, match=r"the DEFAULT of audit\.at .*same TZ"):
            connection.execute("DELETE FROM sale")

        assert query(connection, "SELECT id FROM sale") == [(1,)]


def test_application_changes_its_zone(url: str) -> None:
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        connection.execute("UPDATE sale SET n = 1")
        with in_zone("UTC"), pytest.raises(NotSupportedError, match="view days"):
            connection.execute("UPDATE sale SET n = (SELECT count(day) FROM days)")

        connection.execute("UPDATE sale SET n = 3")


def test_view_that_another_client_creates_later(url: str, fake_clock: FakeClock) -> None:
    post(url, "/db/execute", ["DROP VIEW days"])
    with in_zone("UTC"), closing(pyrqlite.connect(url, autocommit=True)) as connection:
        connection.execute("SELECT 1")
        post(
            url, "/db/execute?noparse&norwtime", ["CREATE VIEW v AS SELECT time(2460000, 'utc') t"]
        )
        fake_clock.advance(2)

        with pytest.raises(NotSupportedError, match="view v"):
            connection.execute("SELECT max(t) FROM v")


@pytest.mark.rqlited
def test_reader_notices_a_node_in_another_zone(rqlited_factory: Callable[..., RqlitedNode]) -> None:
    node = rqlited_factory()
    noon = "SELECT time('12:00', 'localtime')"
    with in_zone("UTC"), closing(pyrqlite.connect(node.url, autocommit=True)) as connection:
        assert query(connection, noon) == [("12:00:00",)]

        node.kill()
        node.options = replace(node.options, zone="JST-9")
        node.restart()

        with pytest.raises(NotSupportedError, match=r"UTC\+9"):
            connection.execute(noon)


def test_view_at_level_none(url: str) -> None:
    with (
        in_zone("UTC"),
        closing(pyrqlite.connect(url, autocommit=True, level="none")) as connection,
        pytest.raises(NotSupportedError, match="view days"),
    ):
        connection.execute("SELECT day FROM days")


def test_other_statements_work_in_another_zone(url: str) -> None:
    with (
        in_zone("UTC"),
        closing(pyrqlite.connect(url, autocommit=True, clock=lambda: 0)) as connection,
    ):
        connection.execute("INSERT INTO sale (id, made) VALUES (2, datetime('now', 'utc'))")

        sql = "SELECT datetime(made, ?), ? FROM sale WHERE id = 2"
        assert query(connection, sql, "1 day", "utc") == [("1970-01-02 00:00:00", "utc")]


@pytest.mark.parametrize("begin", ["SELECT 1", "BEGIN", "BEGIN IMMEDIATE"])
@pytest.mark.parametrize(
    ("now", "local"),
    [(1_768_000_000, "2026-01-10 00:06:40"), (1_784_000_000, "2026-07-14 05:33:20")],
)
def test_local_now_in_the_same_zone(url: str, begin: str, now: int, local: str) -> None:
    with closing(pyrqlite.connect(url, autocommit=True, clock=lambda: now)) as connection:
        connection.execute(begin)
        connection.execute("INSERT INTO sale (id) VALUES (2)")
        connection.execute("UPDATE sale SET n = datetime('now', 'localtime') WHERE id = 2")
        connection.commit()

        assert query(connection, "SELECT n, made, paid FROM sale WHERE id = 2") == [(local,) * 3]


def test_bound_local_now(url: str) -> None:
    """SQLAlchemy binds both arguments of `func.datetime("now", "localtime")`."""
    insert = "INSERT INTO sale (paid, n) VALUES (datetime(?, ?), ?)"
    now = ["now", "localtime"]
    with closing(pyrqlite.connect(url, autocommit=True, clock=lambda: 1_768_000_000)) as connection:
        for begin in ("SELECT 1", "BEGIN"):
            connection.execute(begin)
            connection.execute(insert, [*now, 1])
            connection.executemany(insert, [[*now, 1]] * 100)
            connection.executemany(
                "INSERT INTO sale (n, paid) VALUES (random(), datetime(?,?))", [now] * 2
            )
            connection.execute(
                "UPDATE sale SET paid = datetime(CURRENT_TIMESTAMP, :zone) WHERE id = :id",
                {"zone": "localtime", "id": 1},
            )
            connection.commit()

        for other in (["2001-01-01", "+3 days"], ["2001-01-01", "localtime"]):
            with pytest.raises(NotSupportedError, match="time zone"):
                connection.executemany(insert, [[*now, 1], [*other, 1]])

        stored = query(connection, "SELECT paid, count(*) FROM sale GROUP BY paid")
        assert stored == [("2026-01-10 00:06:40", 207)]


def test_later_queries_ask_only_for_the_zone(url: str) -> None:
    sql = "SELECT date(made, 'localtime') FROM sale"
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        connection.execute(sql)
        sent = count_requests(connection)
        assert query(connection, sql) == [("2026-03-02",)]

    [request] = sent.requests
    assert b"pragma_function_list" not in (request.body or b"")


@pytest.mark.cluster
def test_follower_in_another_zone(cluster_factory: ClusterFactory) -> None:
    cluster = cluster_factory(options=NodeOptions(raft_timeout="1s", zone=BERLIN))
    follower = cluster.followers()[0]
    follower.options = replace(follower.options, zone="JST-9")
    replay(cluster, [follower])

    with (
        in_zone(BERLIN),
        closing(pyrqlite.connect(cluster.leader().url, autocommit=True)) as connection,
    ):
        connection.executescript(SCHEMA)
        connection.execute("INSERT INTO sale (id) VALUES (2)")
        connection.execute("UPDATE sale SET n = 1")

    wait_for_replication(cluster)
    assert differing_tables(cluster) == set()

    findings = check(cluster.leader().url, probes=False).findings
    [problem] = [finding.problem for finding in findings if finding.kind == "zones"]
    assert "UTC+9" in problem
    assert "UTC+1" in problem


DAILY = """
    CREATE TABLE daily (day, made DEFAULT (date('2026-03-01 23:30', 'localtime')));
    CREATE TRIGGER counted AFTER DELETE ON sale BEGIN
        INSERT INTO daily VALUES (date(old.made, 'localtime'), 0);
    END
"""
ZONED_WRITES = {
    "DELETE FROM sale": "trigger counted",
    "INSERT INTO daily VALUES ((SELECT max(day) FROM days), 0)": "view days",
}


@pytest.mark.cluster
def test_stored_sql_needs_all_nodes_in_one_zone(
    cluster_factory: ClusterFactory, fake_clock: FakeClock
) -> None:
    cluster = cluster_factory(options=NodeOptions(raft_timeout="1s", zone=BERLIN))
    leader = cluster.leader()
    follower = cluster.followers()[0]
    follower.options = replace(follower.options, zone="JST-9")
    replay(cluster, [follower])

    with in_zone(BERLIN), closing(pyrqlite.connect(leader.url, autocommit=True)) as connection:
        connection.executescript(f"{SCHEMA}; {DAILY}")
        for sql, place in ZONED_WRITES.items():
            for run in connection.execute, connection.executescript:
                with pytest.raises(NotSupportedError, match=rf"{place} uses .* is UTC\+9"):
                    run(sql)
            with pytest.raises(NotSupportedError, match=place), connection.transaction():
                connection.execute(sql)

        follower.options = replace(follower.options, zone=BERLIN)
        replay(cluster, [follower])
        fake_clock.advance(2)
        connection.execute("INSERT INTO daily SELECT day, 0 FROM days")

        # A node that is down does not stop the writes.
        follower.kill()
        fake_clock.advance(61)
        connection.execute("DELETE FROM sale")
        assert query(connection, "SELECT day FROM daily") == [("2026-03-02",)] * 2


@pytest.mark.cluster
def test_stored_sql_is_refused_if_the_nodes_cannot_be_asked(
    cluster_factory: ClusterFactory,
) -> None:
    url = cluster_factory(options=NodeOptions(raft_timeout="1s", zone=BERLIN)).leader().url

    with (
        in_zone(BERLIN),
        closing(pyrqlite.connect(url, autocommit=True, discovery=False)) as connection,
    ):
        connection.executescript(f"{SCHEMA}; {DAILY}")
        with pytest.raises(NotSupportedError, match="list all nodes in the URL"):
            connection.execute("DELETE FROM sale")


@pytest.mark.parametrize("begin", ["SELECT 1", "BEGIN"])
def test_computed_modifier_of_a_query(url: str, begin: str) -> None:
    with in_zone("JST-9"), closing(pyrqlite.connect(url, autocommit=True)) as connection:
        if begin == "BEGIN":
            connection.execute(begin)
        for _ in range(2):  # the first query reveals the node's zone
            with pytest.raises(NotSupportedError, match="computed date modifier"):
                connection.execute("SELECT time(made, lower(?)) FROM sale", ["LOCALTIME"])

        cursor = connection.execute("SELECT time(made, lower(?)) FROM sale", ["+1 HOUR"])
        assert cursor.fetchall() == [("00:30:00",)]
        assert [column[0] for column in cursor.description or ()] == ["time(made, lower(?))"]
        connection.rollback()


def test_zone_that_differs_only_in_other_months(url: str) -> None:
    longer_summer = "MET-1MEST,M2.1.0,M11.5.0"

    with (
        in_zone(longer_summer),
        closing(pyrqlite.connect(url, autocommit=True)) as connection,
        pytest.raises(NotSupportedError, match="other offsets"),
    ):
        connection.execute("SELECT time('2026-03-01 12:00', 'localtime')")
