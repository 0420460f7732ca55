"""In a mixed-version cluster, a write never succeeds on only some of the nodes.

The embedded server acts as an upgraded leader that reports other nodes in its node list.
"""

import io
from collections.abc import Iterator, Mapping
from contextlib import closing
from unittest import mock

import pytest

import pyrqlite
from pyrqlite import Connection, NotSupportedError
from pyrqlite._cluster.discovery import nodes_in
from pyrqlite._cluster.node_info import NodeInfo
from pyrqlite._cluster.retry_policies import with_deadline
from pyrqlite._database.delivery import server_versions
from pyrqlite._database.writes.feature_gate import admit_write
from pyrqlite._protocol.capabilities import Capabilities
from pyrqlite._transport.sans_io import Request, Response, SendAll
from rqlite_embedded._api.status import API_VERSION
from tests.support.fake_clock import FakeClock
from tests.support.meter import count_requests, measure
from tests.support.proxy import READ, Message, Proxy, Reply, forward
from tests.support.servers import Server, reset_server

OLD, NEW, DOWN = "v10.2.7", API_VERSION, None
# These stand for syntax that only NEW has.
NEW_DDL = "CREATE DOMAIN d"
NEW_WRITE = "UPDATE t SET doc = NEWER SYNTAX 1"
ROUTES = ["autocommit", "script", "transaction", "queue", "load"]


class Cluster:
    """A connection to a server that reports a second node with a configurable version."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.version: str | None = NEW
        self.error: str | None = None

    def nodes_in(self, outcome: object) -> Mapping[str, NodeInfo]:
        is_up = self.version is not DOWN
        other = NodeInfo("other", "", None, True, False, is_up, self.version, error=self.error)
        return {**(nodes_in(outcome) or {}), "other": other}

    def becomes(self, version: str | None) -> None:
        """Set the second node's version, and expire the cached node list."""
        self.version = version
        self.connection._session.database.capabilities.next_listing = 0.0


@pytest.fixture
def cluster(embedded_server: Server, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    reset_server(embedded_server.url)
    with closing(pyrqlite.connect(embedded_server.url, autocommit=True)) as connection:
        made = Cluster(connection)
        monkeypatch.setattr(server_versions, "nodes_in", made.nodes_in)
        connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, x REAL, doc TEXT)")
        connection.execute("INSERT INTO t VALUES (1, 0.5, '[]')")
        yield made


def run(connection: Connection, route: str, sql: str) -> None:
    """Send a write by one of the driver's routes."""
    if route == "transaction":
        with connection.transaction():
            connection.execute("INSERT INTO t (x) VALUES (1)")
            connection.execute(sql)
    elif route == "script":
        connection.executescript(sql)
    elif route == "load":
        connection.admin.load(io.BytesIO(f"{sql};".encode()))
    else:
        connection.execute(sql, queue=route == "queue")


@pytest.mark.parametrize("route", ROUTES)
def test_unsupported_follower_gets_no_write(cluster: Cluster, route: str) -> None:
    connection = cluster.connection
    cluster.becomes("v10.2.6")
    sent = count_requests(connection)
    with pytest.raises(NotSupportedError, match=r"10\.2\.6 is not supported: upgrade rqlite"):
        run(connection, route, "INSERT INTO t VALUES (9, 0, '')")
    assert set(sent.paths) <= {"/nodes", "/db/query"}

    cluster.becomes("10")  # built from source
    assert connection.execute("SELECT id FROM t").fetchall() == [(1,)]
    run(connection, route, "INSERT INTO t VALUES (9, 0, '')")


def test_new_sql_is_refused(cluster: Cluster) -> None:
    connection = cluster.connection
    cluster.becomes(OLD)
    create = "CREATE TABLE u (a)"
    for sql in (NEW_DDL, NEW_WRITE, "MERGE INTO t"):
        with pytest.raises(NotSupportedError, match="upgrade all nodes first"):
            connection.execute(sql)
    with pytest.raises(NotSupportedError, match="upgrade all nodes first"):
        connection.executescript(f"{create}; {NEW_DDL}")
    with connection.transaction():
        connection.execute(create)
        with pytest.raises(NotSupportedError):
            connection.execute(NEW_DDL)
    found = connection.execute("SELECT sql FROM sqlite_schema WHERE name = 'u'").fetchall()
    assert found == [(create,)]
    cluster.becomes(NEW)
    with pytest.raises(pyrqlite.DatabaseError, match="syntax error"):  # the server decides
        connection.execute(NEW_DDL)


def test_reads_look_for_a_node_that_was_never_seen(cluster: Cluster) -> None:
    connection = cluster.connection
    connection._session.database.capabilities.record_nodes({"1": NEW})
    cluster.becomes(DOWN)
    connection.execute("DELETE FROM t")
    sent = count_requests(connection)

    for _ in range(2):  # the second time, the node is known
        cluster.becomes(NEW)
        connection.execute("SELECT * FROM t")
    assert [request.path for request in sent.requests].count("/nodes") == 1


def test_sandbox_works_while_a_node_is_down(cluster: Cluster) -> None:
    connection = cluster.connection
    connection._session.database.capabilities.record_nodes({"1": NEW})
    cluster.becomes(DOWN)

    def edit() -> None:
        with connection.transaction():
            for number in range(3):
                connection.execute("UPDATE t SET doc = json_array(?) WHERE id = 1", [number / 3])

    assert measure(edit).entries == 1


def test_down_node_does_not_block_application(cluster: Cluster) -> None:
    connection = cluster.connection
    connection._session.database.capabilities.record_nodes({"1": NEW})
    cluster.becomes(DOWN)
    connection.execute("UPDATE t SET doc = json_array_insert(doc, '$[0]', if(x, 1, 2))")
    connection.execute("CREATE TRIGGER g DELETE ON t BEGIN SELECT RAISE(ABORT, 'a' || 1); END")
    assert connection.execute("SELECT doc FROM t").fetchall() == [("[1]",)]


class TestSilentNode:
    @pytest.fixture(autouse=True)
    def silence(self, cluster: Cluster) -> None:
        cluster.error = "timeout waiting for node to respond"
        cluster.becomes(DOWN)
        cluster.connection.execute("DELETE FROM t")

    def test_list_runs_in_the_background_unless_the_last_one_never_came(
        self, cluster: Cluster
    ) -> None:
        database = cluster.connection._session.database
        for is_awaited in (False, True):
            probe = next(server_versions.list_versions(database))
            assert isinstance(probe, SendAll)
            assert probe.sends[0].request.is_background is not is_awaited

    def start_list(self, cluster: Cluster) -> Request:
        probe = next(server_versions.list_versions(cluster.connection._session.database))
        assert isinstance(probe, SendAll)
        return probe.sends[0].request

    def finish_list(self, cluster: Cluster, request: Request) -> None:
        [node] = cluster.connection.options.nodes()
        assert request.background is not None
        request.background.on_response(request.background.send(node, request))

    def test_list_that_has_arrived_is_followed_by_another(self, cluster: Cluster) -> None:
        self.finish_list(cluster, self.start_list(cluster))
        assert self.start_list(cluster).is_background

        cluster.becomes(DOWN)
        cluster.connection.execute("DELETE FROM t")
        assert self.start_list(cluster).is_background

    def test_error_response_is_no_list(self, cluster: Cluster) -> None:
        background = self.start_list(cluster).background
        assert background is not None
        background.on_response(Response(503, {}, b"", cluster.connection.options.nodes()[0]))

        assert cluster.connection._session.cluster.nodes.has_silent_member
        assert not self.start_list(cluster).is_background

    @pytest.mark.every_case
    @pytest.mark.parametrize("was_known", [False, True])
    def test_node_that_appears_causes_a_full_refresh(
        self, cluster: Cluster, was_known: bool
    ) -> None:
        session = cluster.connection._session
        session.database.capabilities.unknown_nodes = frozenset([] if was_known else ["other"])
        session.cluster.nodes.configuration = "unchanged"

        request = self.start_list(cluster)
        cluster.version = NEW
        cluster.error = None
        self.finish_list(cluster, request)

        assert session.cluster.nodes.configuration == ("unchanged" if was_known else None)
        assert not self.start_list(cluster).is_background

    @pytest.mark.every_case
    @pytest.mark.parametrize("is_pending", [False, True])
    def test_new_sql_waits_for_the_list(self, cluster: Cluster, is_pending: bool) -> None:
        if is_pending:
            self.start_list(cluster)
        else:
            cluster.becomes(DOWN)
        cluster.version = OLD
        with pytest.raises(NotSupportedError):
            cluster.connection.execute(NEW_WRITE)


def test_list_leaves_half_of_a_short_deadline(embedded_server: Server) -> None:
    with closing(
        pyrqlite.connect(embedded_server.url, autocommit=True, deadline=0.8)
    ) as connection:
        probe = next(admit_write(connection._session))

    assert isinstance(probe, SendAll)
    assert "timeout=0.400s" in probe.sends[0].request.target


def test_list_that_a_deadline_cut_short_is_repeated_in_the_background(cluster: Cluster) -> None:
    cluster.connection.execute("DELETE FROM t")
    database = cluster.connection._session.database
    assert list(with_deadline(server_versions.list_versions(database), 0)) == []

    probe = next(server_versions.list_versions(database))
    assert isinstance(probe, SendAll)
    assert probe.sends[0].request.is_background


TRIGGERS = """
    CREATE TABLE log (id INTEGER PRIMARY KEY, n INT);
    CREATE TABLE noted (id INTEGER PRIMARY KEY, n INT, CONSTRAINT small CHECK (n < 9));
    CREATE TRIGGER note AFTER UPDATE OF n ON noted BEGIN
        INSERT INTO log (n) VALUES (new.n); UPDATE noted SET id = id WHERE id = new.id;
    END;
    CREATE TRIGGER total AFTER DELETE ON noted BEGIN INSERT INTO log (n) SELECT n FROM noted; END;
"""
LINES = """
    CREATE TABLE line (id INTEGER PRIMARY KEY, price, count, total AS (price * count));
    CREATE TRIGGER changed BEFORE UPDATE ON line BEGIN INSERT INTO log (n) VALUES (new.total); END;
"""


@pytest.mark.every_case
@pytest.mark.parametrize("route", ROUTES)
def test_write_that_can_differ_waits_for_the_upgrade(cluster: Cluster, route: str) -> None:
    reasons = {
        "UPDATE t SET x = (SELECT max(x) + 1 FROM t) WHERE id = 1": "reads rows in an order",
        "DELETE FROM noted WHERE id = 1": "trigger total reads rows in an order",
        "UPDATE t SET doc = date('2027-01-08', 'floor')": "gives date.. an argument",
        "UPDATE line SET count = 2 WHERE id = 1": "trigger changed reads a generated column",
    }
    if route != "queue":
        reasons |= {
            "CREATE TABLE copy AS SELECT n FROM log": "reads rows in an order",
            "ALTER TABLE t ADD CONSTRAINT positive CHECK (x > 0)": "adds or drops a constraint",
            "ALTER TABLE noted DROP CONSTRAINT small": "adds or drops a constraint",
            "CREATE INDEX due ON t (date(doc, 'floor'))": "gives date.. an argument",
            "ANALYZE": "gathers statistics",
        }
    connection = cluster.connection
    connection.executescript(TRIGGERS + LINES)

    cluster.becomes(OLD)
    for sql, reason in reasons.items():
        with pytest.raises(NotSupportedError, match=f"{reason}.*upgrade all nodes first"):
            run(connection, route, sql)
    assert connection.execute("SELECT * FROM t").fetchall() == [(1, 0.5, "[]")]

    cluster.becomes(NEW)
    for sql in reasons:
        run(connection, route, sql)


@pytest.mark.every_case
@pytest.mark.parametrize("route", ["script", "transaction", "load"])
def test_trigger_that_is_as_new_as_the_write(cluster: Cluster, route: str) -> None:
    connection = cluster.connection
    connection.executescript(TRIGGERS)
    cluster.becomes(OLD)
    update = "UPDATE line SET count = 2"

    def define_and_update() -> None:
        if route != "transaction":
            run(connection, route, LINES + update)
            return
        with connection.transaction():
            for sql in [*LINES.strip().splitlines(), update]:
                connection.execute(sql)

    with pytest.raises(NotSupportedError, match="reads a generated column"):
        define_and_update()


@pytest.mark.every_case
@pytest.mark.parametrize("route", ["autocommit", "script"])
def test_tied_rows_are_accepted_with_a_tie_breaker(cluster: Cluster, route: str) -> None:
    connection = cluster.connection
    connection.executescript("CREATE INDEX t_x ON t (x); CREATE INDEX t_doc ON t (doc)")
    cluster.becomes(OLD)
    delete = "DELETE FROM t WHERE id IN (SELECT id FROM t WHERE {} LIMIT 1)"

    with pytest.raises(NotSupportedError, match="reads rows in an order"):
        run(connection, route, delete.format("x = 0.5 OR doc = '[]'"))
    run(connection, route, delete.format("x = 0.5"))
    assert connection.execute("SELECT id FROM t WHERE x = 0.5").fetchall() == []


def test_changed_argument_in_a_parameter(cluster: Cluster) -> None:
    cluster.becomes(OLD)
    insert = "INSERT INTO t (doc) VALUES (date(:day, :shift))"
    rows = [{"day": "2027-01-08", "shift": shift} for shift in ("+1 day", "End of year")]

    with pytest.raises(NotSupportedError, match="whose meaning has changed"):
        cluster.connection.executemany(insert, rows)
    assert cluster.connection.execute(insert, rows[0]).rowcount == 1


def test_constraint_change_needs_current_versions(cluster: Cluster, fake_clock: FakeClock) -> None:
    alter = "ALTER TABLE t ADD CHECK (x > 0)"
    fake_clock.advance(2)
    cluster.version = OLD
    with pytest.raises(NotSupportedError, match="adds or drops a constraint"):
        cluster.connection.execute(alter)

    cluster.connection._session.database.capabilities.record_nodes({"1": NEW})
    cluster.becomes(DOWN)
    with pytest.raises(NotSupportedError, match="version of node other is unknown"):
        cluster.connection.execute(alter)


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("sqlite", "path"), [((3, 53, 2), "/db/request"), ((3, 55, 0), "/db/execute")]
)
@pytest.mark.parametrize("is_script", [False, True])
def test_old_server_rejects_a_constraint_in_a_dry_run(
    cluster: Cluster, is_script: bool, sqlite: tuple[int, ...], path: str
) -> None:
    """A failed write stays in the log, and could succeed when a newer server replays it."""
    connection = cluster.connection
    connection._session.database.capabilities.sqlite_version = sqlite
    sent = count_requests(connection)
    run = connection.executescript if is_script else connection.execute
    before = "UPDATE t SET x = 0; " if is_script else ""

    with mock.patch.object(Capabilities, "record_result"), pytest.raises(pyrqlite.IntegrityError):
        run(f"{before}ALTER TABLE t ADD CHECK (x > 1)")
    assert [each.path for each in sent.requests if b"ADD CHECK" in (each.body or b"")] == [path]


def test_node_that_was_down_is_soon_listed_again(fake_clock: FakeClock, cluster: Cluster) -> None:
    capabilities = cluster.connection._session.database.capabilities
    cluster.becomes(DOWN)
    cluster.connection.execute("DELETE FROM t")

    cluster.version = "v10.12.0"
    fake_clock.advance(5)
    cluster.connection.execute("DELETE FROM t")
    assert capabilities.is_mixed


def test_ordinary_writes_work_during_an_upgrade(cluster: Cluster) -> None:
    connection = cluster.connection
    connection.executescript(TRIGGERS)
    cluster.becomes(OLD)

    for begin in "SELECT 1", "BEGIN":
        connection.execute(begin)
        connection.execute("UPDATE t SET doc = json_set(doc, '$[0]', ?)", ["a text"])
        connection.execute("UPDATE t SET x = x + ? WHERE x > 0", [0.25])
        connection.executemany("INSERT INTO noted (n) VALUES (?)", [(1,), (2,)])
        connection.execute("UPDATE noted SET n = n + 1 WHERE id = ?", [1])
        connection.commit()

    assert connection.execute("SELECT x, doc FROM t").fetchall() == [(1.0, '["a text"]')]
    assert connection.execute("SELECT n FROM log").fetchall() == [(2,), (3,)]


def test_releases_with_the_same_sqlite_accept_all_writes(
    cluster: Cluster, embedded_server: Server
) -> None:
    update = "UPDATE t SET x = (SELECT max(x) + 1 FROM t)"
    cluster.becomes("v10.11.1")
    with pytest.raises(NotSupportedError, match="reads rows in an order"):
        cluster.connection.execute(update)  # the other node cannot be asked

    with Proxy(embedded_server.url) as other:
        urls = f"{embedded_server.url},{other.url.removeprefix('http://')}"
        with closing(pyrqlite.connect(urls, autocommit=True)) as connection:
            assert connection.execute(update).rowcount == 1
            assert connection._session.database.capabilities.is_mixed


def test_uniform_cluster_is_not_listed_again(cluster: Cluster) -> None:
    capabilities = cluster.connection._session.database.capabilities
    listed_at = capabilities.listed_at
    cluster.connection.execute("CREATE INDEX i ON t (x)")
    cluster.connection.execute("UPDATE t SET doc = json_array_insert(doc, '$[0]', 1)")
    cluster.connection.executescript("DROP INDEX i; DELETE FROM t")
    assert capabilities.listed_at == listed_at


@pytest.mark.parametrize("way", ["alone", "transaction", "script"])
def test_statistics_table_is_created_before_a_write_uses_it(cluster: Cluster, way: str) -> None:
    connection = cluster.connection
    connection.execute("DROP TABLE IF EXISTS sqlite_stat1")
    connection.autocommit = way != "transaction"
    (connection.executescript if way == "script" else connection.execute)(
        'DELETE FROM main."SQLITE_STAT1"'
    )
    connection.commit()
    assert connection.execute("SELECT count(*) FROM sqlite_stat1").fetchall() == [(0,)]


def test_down_node_does_not_hide_a_syntax_error(
    cluster: Cluster,
) -> None:
    connection = cluster.connection
    connection._session.database.capabilities.record_nodes({"1": NEW})
    cluster.becomes(DOWN)

    with pytest.raises(pyrqlite.DatabaseError, match="syntax error"):
        connection.execute("CREATE TABEL u (a)")


def test_releases_with_another_sqlite_refuse_writes(
    cluster: Cluster, embedded_server: Server
) -> None:
    def as_older(proxy: Proxy, message: Message) -> Reply:
        body = message.body.replace(b"sqlite_version()", b"'3.53.0'")
        return forward(proxy, message._replace(body=body))

    cluster.becomes("v10.11.1")
    with Proxy(embedded_server.url, {READ: [as_older] * 20}) as other:
        urls = f"{embedded_server.url},{other.url.removeprefix('http://')}"
        with (
            closing(pyrqlite.connect(urls, autocommit=True)) as connection,
            pytest.raises(NotSupportedError, match="reads rows in an order"),
        ):
            connection.execute("UPDATE t SET x = (SELECT max(x) + 1 FROM t)")
