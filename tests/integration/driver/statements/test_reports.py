"""A query that may be slow runs as an ordinary read before, or instead of, entering the Raft log."""

from typing import Any

import apsw
import pytest

from pyrqlite import Connection, OperationalError, SerializationError
from pyrqlite._plan.conflicts.predicate import FetchLimits
from pyrqlite._plan.packing.packed_query import count_query
from pyrqlite._protocol.endpoints import EXECUTE, REQUEST, parameters_of
from pyrqlite._sql.statement import parse
from pyrqlite._transaction.statements import trial_read
from pyrqlite._transport.sans_io import Request
from tests.support.clients import Connect
from tests.support.fake_clock import FakeClock
from tests.support.guard_inputs import SLOW_QUERY
from tests.support.io_modes import SYNC
from tests.support.limits import fetch_limits
from tests.support.meter import record_requests

READ = "/db/query"
DRY_RUN = "/db/request"
WRITE = "UPDATE sale SET cents = 2 WHERE id = 1"
VIEW = "SELECT max(cents) + 4242 FROM per_shop"
REPORTS = {
    "view": VIEW,
    "with": "WITH s AS (SELECT cents FROM sale) SELECT sum(cents) + 4242 FROM s",
    "using": "SELECT sum(a.cents) + 4242 FROM sale a JOIN sale b USING (id)",
    "match": "SELECT count(*) + 4242 FROM memo WHERE memo MATCH 'fox'",
    "scan": "SELECT sum(cents) + 4242 FROM sale",
    "equality": "SELECT sum(cents) + 4242 FROM sale WHERE shop = 1",
}
SEARCH = ["INSERT INTO memo VALUES ('fox')", "SELECT count(*) FROM memo"]
LATER_STATEMENTS = {"write": [WRITE], "search": SEARCH, "virtual write": ["DELETE FROM memo"]}


@pytest.fixture
def schema_script() -> str:
    return """
        CREATE TABLE sale (id INTEGER PRIMARY KEY, shop INT, cents INT, note TEXT DEFAULT '{}');
        CREATE INDEX by_shop ON sale (shop);
        INSERT INTO sale (id, shop, cents)
            WITH s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < 100)
            SELECT i, i % 5, 1 FROM s;
        CREATE VIEW per_shop AS SELECT shop, sum(cents) AS cents FROM sale GROUP BY shop;
        CREATE VIEW series AS
            WITH s(i) AS (SELECT sum(cents) FROM sale UNION ALL SELECT i + 1 FROM s WHERE i < 110)
            SELECT i FROM s;
        CREATE VIRTUAL TABLE memo USING fts5(body);
    """


@pytest.fixture
def requests(monkeypatch: pytest.MonkeyPatch, fake_clock: FakeClock) -> list[Request]:
    return record_requests(monkeypatch)


def paths(requests: list[Request]) -> list[str]:
    """Return the paths of the requests that contain a report."""
    return [request.path for request in requests if b"+ 4242" in (request.body or b"")]


class TestBeforeTheFirstWrite:
    @pytest.mark.parametrize("report", REPORTS)
    @pytest.mark.parametrize("later", LATER_STATEMENTS)
    def test_commit_repeats_a_read(
        self,
        client: Connection,
        requests: list[Request],
        fake_clock: FakeClock,
        report: str,
        later: str,
    ) -> None:
        fake_clock.be_slow()
        for sql in [REPORTS[report], *LATER_STATEMENTS[later]]:
            client.execute(sql)

        requests.clear()
        client.commit()
        assert paths(requests) == [READ]

    def test_lookup_by_key_needs_no_request_of_its_own(
        self, client: Connection, requests: list[Request]
    ) -> None:
        for sql in ["SELECT cents FROM sale WHERE id = 1", *SEARCH]:
            client.execute(sql)

        requests.clear()
        client.commit()
        assert [request.path for request in requests] == [DRY_RUN, "/db/execute"]

    @pytest.mark.parametrize("path", [READ, DRY_RUN, "/db/execute"])
    @pytest.mark.parametrize("io_mode", [SYNC], ids=["sync"])
    def test_change_before_any_request_of_the_commit_conflicts(
        self, client: Connection, other: Connection, monkeypatch: pytest.MonkeyPatch, path: str
    ) -> None:
        changes = [WRITE]

        def interfere(request: Request) -> None:
            if request.path == path and changes:
                other.execute(changes.pop())

        for sql in [VIEW, *SEARCH]:
            client.execute(sql)
        record_requests(monkeypatch, interfere)
        with pytest.raises(SerializationError):
            client.commit()

    @pytest.mark.parametrize("io_mode", [SYNC], ids=["sync"])
    def test_overtaken_commit_takes_the_lock(
        self, client: Connection, other: Connection, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        for sql in [VIEW, *SEARCH]:
            client.execute(sql)
        transaction = client._transaction
        assert transaction is not None

        def interfere(request: Request) -> None:
            if b"FROM memo" in (request.body or b"") and not transaction.lock.has_database:
                other.execute("UPDATE sale SET note = note || ' '")

        requests = record_requests(monkeypatch, interfere)
        client.commit()
        assert paths(requests) == [READ] * 3


class TestTrials:
    def test_one_trial_per_statement(self, client: Connection, requests: list[Request]) -> None:
        client.execute(WRITE)
        for _ in range(2):
            assert client.execute(VIEW).fetchall() == [(4263,)]
        assert paths(requests) == [READ, DRY_RUN, DRY_RUN]

    def test_no_trial_for_one_table(self, client: Connection, requests: list[Request]) -> None:
        client.execute(SEARCH[0])
        client.execute(REPORTS["match"])
        assert paths(requests) == [DRY_RUN]

    def test_no_trial_after_ddl(self, client: Connection, requests: list[Request]) -> None:
        client.execute("CREATE INDEX by_cents ON sale (cents)")
        client.execute("SELECT count(*) + 4242 FROM memo, sale")
        assert paths(requests) == [DRY_RUN]

    def test_trial_after_a_new_table(self, client: Connection, requests: list[Request]) -> None:
        client.execute("CREATE TABLE IF NOT EXISTS sale (id)")
        client.execute("SELECT count(*) + 4242 FROM memo, sale")
        assert paths(requests) == [READ, DRY_RUN]

    def test_trial_for_a_window(self, client: Connection, requests: list[Request]) -> None:
        client.execute(SEARCH[0])
        client.execute("SELECT count(*) OVER (ORDER BY body) + 4242 FROM memo")
        assert paths(requests) == [READ, DRY_RUN]

    def test_no_trial_after_a_very_large_delete(
        self, client: Connection, requests: list[Request], monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(trial_read, "MAX_LIMITS", FetchLimits(rows=50, bytes=1000))
        client.execute("DELETE FROM sale WHERE id > 5")
        assert client.execute(VIEW).fetchall() == [(4243,)]
        assert paths(requests) == [DRY_RUN]

    def test_error_on_committed_rows_is_ignored(
        self, client: Connection, other: Connection
    ) -> None:
        other.execute("UPDATE sale SET note = 'no JSON' WHERE id = 1")
        client.execute("UPDATE sale SET note = '[]' WHERE id = 1")
        query = "SELECT count(json(note)) FROM sale JOIN per_shop USING (shop)"
        assert client.execute(query).fetchall() == [(100,)]

    def test_timeout_prevents_the_dry_run(
        self, client: Connection, requests: list[Request], monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(trial_read, "TIME_LIMIT_MARGIN", 60)
        client.execute(SEARCH[0])
        with pytest.raises(OperationalError, match="timed out in a trial"):
            client.execute(f"SELECT count(*), ({SLOW_QUERY}) + 4242 FROM memo", timeout=0.01)

        client.commit()
        assert paths(requests) == [READ]
        assert client.execute("SELECT * FROM memo").fetchall() == [("fox",)]

    @pytest.mark.parametrize("source", ["sale", "per_shop"])
    def test_slow_query_returns_to_the_sandbox(
        self,
        client: Connection,
        requests: list[Request],
        monkeypatch: pytest.MonkeyPatch,
        source: str,
    ) -> None:
        monkeypatch.setattr(trial_read, "_QUICK_SECONDS", 0.001)
        query = f"""
            SELECT count(*) + 4242 FROM sale a CROSS JOIN sale b, sale c, sale d, {source} e
            WHERE a.id = 1 AND a.cents = 1 AND b.cents + c.cents + d.cents + e.cents > 0
        """
        with fetch_limits(10):
            client.execute(WRITE)  # the query is slow only without this write
            assert client.execute(query).fetchall() == [(4242,)]
        assert paths(requests) == [READ]

    @pytest.mark.every_case
    @pytest.mark.parametrize(
        ("limit", "rival_writes", "locked"),
        [
            ("statements.trial_read._QUICK_SECONDS", 1, []),
            ("statements.trial_read._QUICK_SECONDS", 9, [3]),
            ("dry_run_cost._SLOW_QUERY_SECONDS", 9, [3]),
        ],
        ids=["one rival", "in the sandbox", "in a dry run"],
    )
    @pytest.mark.parametrize("io_mode", [SYNC], ids=["sync"])
    def test_slow_query_takes_the_lock_after_two_rejected_commits(
        self,
        client: Connection,
        other: Connection,
        monkeypatch: pytest.MonkeyPatch,
        limit: str,
        rival_writes: int,
        locked: list[int],
    ) -> None:
        seconds = 0.001 if "QUICK" in limit else 0
        monkeypatch.setattr(f"pyrqlite._transaction.{limit}", seconds)
        with fetch_limits(10):
            client.execute(WRITE)
            client.execute(
                "SELECT count(*) FROM sale a, sale b, sale c WHERE a.id + b.id + c.id > 0"
            )
        transaction = client._transaction
        assert transaction is not None
        has_lock = []

        def interfere(request: Request) -> None:
            if request.path == "/db/execute" and WRITE.encode() in (request.body or b""):
                has_lock.append(transaction.lock.has_database)
                if not has_lock[-1] and len(has_lock) <= rival_writes:
                    other.execute("UPDATE sale SET note = note || ' '")

        record_requests(monkeypatch, interfere)
        client.commit()
        assert [number for number, is_held in enumerate(has_lock, 1) if is_held] == locked

    def test_recursive_view_uses_the_sandbox(
        self, client: Connection, requests: list[Request]
    ) -> None:
        client.execute(WRITE)
        assert client.execute("SELECT count(*) + 4242 FROM series").fetchall() == [(4252,)]
        assert paths(requests) == []

    @pytest.mark.parametrize(
        "query",
        [
            "SELECT a, a, work(a) FROM t -- a comment",
            "SELECT a FROM t ORDER BY work(a);",
            "SELECT (SELECT max(work(t.a + u.a)) FROM t u) FROM t",
            "SELECT work(a) FROM t UNION ALL SELECT work(-a) FROM t",
            "WITH s AS (SELECT work(a) FROM t) SELECT * FROM s",
        ],
    )
    def test_trial_does_all_the_work(self, query: str) -> None:
        calls: list[Any] = []
        sqlite = apsw.Connection(":memory:")
        sqlite.create_scalar_function("work", lambda *row: calls.append(row), deterministic=True)
        sqlite.execute("CREATE TABLE t (a); INSERT INTO t VALUES (1), (2), (3)")

        rows = sqlite.execute(query).fetchall()
        expected = len(calls)
        calls.clear()
        assert sqlite.execute(count_query(parse(query).text)).get == len(rows)
        assert len(calls) == expected


class TestTimeLimits:
    @pytest.mark.parametrize("level", ["strong", "linearizable"])
    @pytest.mark.parametrize(
        ("options", "limit"),
        [({}, "61000ms"), ({"deadline": 30}, "31000ms"), ({"timeout": None}, None)],
    )
    def test_only_reads_have_a_limit(
        self,
        connect: Connect,
        requests: list[Request],
        level: str,
        options: dict[str, Any],
        limit: str | None,
    ) -> None:
        connection = connect(level=level, **options)
        requests.clear()
        for sql in [VIEW, WRITE, VIEW, *SEARCH]:
            connection.execute(sql)
        connection.commit()
        connection.executescript(f"{WRITE}; {VIEW}")
        connect(level=level, autocommit=True, **options).execute(f"{WRITE} RETURNING id")

        reads = [r for r in requests if r.path == READ and r.parameters.get("level") == level]
        assert {request.parameters.get("db_timeout") for request in reads} == {limit}

        writes = [request for request in requests if request.path != READ]
        assert {request.path for request in writes} == {DRY_RUN, "/db/execute"}
        assert not any("db_timeout" in request.for_new_socket().target for request in writes)

    def test_write_endpoints_drop_a_limit(self) -> None:
        for endpoint in EXECUTE, REQUEST:
            assert "db_timeout" not in parameters_of(endpoint._replace(time_limit=1))

    def test_dry_run_is_marked_for_the_failover(
        self, client: Connection, requests: list[Request]
    ) -> None:
        client.execute(SEARCH[0])
        assert requests[-1].may_delay_writes
