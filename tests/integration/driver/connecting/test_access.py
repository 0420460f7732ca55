"""Authentication and TLS, against real servers."""

import io
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest

from pyrqlite import (
    AccessDeniedError,
    Connection,
    Error,
    OperationalError,
    ProgrammingError,
    UnreachableError,
)
from tests.support.certificates import Files, tls_options
from tests.support.clients import Connect
from tests.support.rqlited import NodeOptions, RqlitedNode, User, running_node
from tests.support.servers import NodeFactory, Start

PASSWORD = "s:e@c/r?e#t[ü]% +"
PERMISSIONS = (
    *("query", "execute", "status", "ready", "leader-ops", "remove", "snapshot", "backup", "load"),
)
USERS = (
    User("all", PASSWORD, ("all",)),
    User("both", PASSWORD, ("query", "execute")),
    User("reader", PASSWORD, ("query",)),
    User("writer", PASSWORD, ("execute",)),
    User("nobody", PASSWORD, ("join",)),  # rqlited requires at least one permission
    *(User(permission, PASSWORD, (permission,)) for permission in PERMISSIONS),
    User("wörld", PASSWORD, ("query", "execute")),
)


@pytest.fixture(scope="module")
def node_with_users(start_for_module: Start) -> RqlitedNode:
    node = start_for_module(running_node, "guarded", NodeOptions(users=USERS))
    node.send(
        "POST", "/db/execute", b'["CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, a)"]'
    )
    return node


def use(connection: Connection) -> None:
    connection.execute("INSERT INTO t(a) VALUES (?)", (1,))
    connection.executemany("INSERT INTO t(a) VALUES (?)", [(2,), (b"3",)])
    assert connection.execute("SELECT count(*) > 2 FROM t").fetchone() == (1,)
    rows = connection.execute("INSERT INTO t(a) VALUES (4) RETURNING a").fetchall()
    assert rows == [(4,)]


def refusal(call: Callable[[], object]) -> AccessDeniedError | None:
    """Return the call's AccessDeniedError, or None. An unknown-node error counts as permitted."""
    try:
        call()
    except AccessDeniedError as error:
        return error
    except ProgrammingError as error:
        if "nobody" not in str(error):
            raise
    return None


@pytest.mark.rqlited
class TestAuthentication:
    @pytest.mark.parametrize("user", ["all", "both", "wörld"])
    def test_by_keywords(
        self,
        node_with_users: RqlitedNode,
        connect_autocommit: Connect,
        transport: dict[str, Any],
        user: str,
    ) -> None:
        use(connect_autocommit(node_with_users.url, user=user, password=PASSWORD, **transport))

    def test_a_reader_may_set_auto_vacuum(
        self, rqlited_binary: Path, tmp_path: Path, connect_autocommit: Connect
    ) -> None:
        with running_node(rqlited_binary, tmp_path, NodeOptions(users=USERS)) as empty:
            connection = connect_autocommit(empty.url, user="reader", password=PASSWORD)
            connection.execute("PRAGMA auto_vacuum = FULL")
            assert connection.execute("PRAGMA auto_vacuum").fetchall() == [(0,)]

    def test_by_url(
        self, node_with_users: RqlitedNode, connect_autocommit: Connect, transport: dict[str, Any]
    ) -> None:
        place = node_with_users.url.removeprefix("http://")
        url = f"http://{quote('wörld')}:{quote(PASSWORD, safe='')}@{place}/"
        use(connect_autocommit(url))

    @pytest.mark.parametrize(
        ("user", "password"),
        [("all", "wrong"), ("unknown", PASSWORD), ("all", ""), (None, None), ("nobody", PASSWORD)],
    )
    def test_refused(
        self,
        node_with_users: RqlitedNode,
        connect_autocommit: Connect,
        transport: dict[str, Any],
        user: str | None,
        password: str | None,
    ) -> None:
        connection = connect_autocommit(
            node_with_users.url, user=user, password=password, **transport
        )
        for sql in ("SELECT 1", "INSERT INTO t(a) VALUES (1)", "SELECT * FROM t"):
            with pytest.raises(OperationalError, match="credentials") as caught:
                connection.execute(sql)
            assert type(caught.value) is AccessDeniedError
            assert caught.value.http_status == 401
            assert caught.value.node == node_with_users.url
            assert PASSWORD not in str(caught.value)

    def test_reader(self, node_with_users: RqlitedNode, connect_autocommit: Connect) -> None:
        connection = connect_autocommit(node_with_users.url, user="reader", password=PASSWORD)
        for _ in range(2):
            assert connection.execute("SELECT 1, 'x'").fetchall() == [(1, "x")]
            connection.execute("SELECT * FROM t").fetchall()
            connection.execute("SELECT a FROM t LIMIT 1").fetchall()
            connection.execute("PRAGMA table_info(t)").fetchall()
        for sql in ("INSERT INTO t(a) VALUES (1)", "DROP TABLE t", "DELETE FROM t RETURNING id"):
            with pytest.raises(OperationalError, match="permission"):
                connection.execute(sql)
        with pytest.raises(OperationalError, match="permission"):
            connection.executemany("INSERT INTO t(a) VALUES (?)", [(1,)])

    def test_writer(self, node_with_users: RqlitedNode, connect_autocommit: Connect) -> None:
        connection = connect_autocommit(node_with_users.url, user="writer", password=PASSWORD)
        cursor = connection.execute("INSERT INTO t(a) VALUES (?)", ("by writer",))
        assert cursor.rowcount == 1
        connection.executemany("INSERT INTO t(a) VALUES (?)", [(1,), (b"2",)])
        connection.executemany("UPDATE t SET a = ? WHERE id = ?", [(1, 0)])
        connection.executescript(
            "CREATE TABLE IF NOT EXISTS s (a); INSERT INTO s VALUES (1); DROP TABLE s"
        )
        assert connection.execute("DELETE FROM t WHERE a = 'by writer'").rowcount == 1
        with pytest.raises(OperationalError, match="permission"):
            connection.execute("SELECT 1")

    def test_transactions(self, node_with_users: RqlitedNode, connect_autocommit: Connect) -> None:
        def count() -> object:
            connection = connect_autocommit(node_with_users.url, user="all", password=PASSWORD)
            return connection.execute("SELECT count(*) FROM t", level="strong").fetchone()

        both = connect_autocommit(node_with_users.url, user="both", password=PASSWORD)
        with both.transaction():
            both.execute("SELECT max(id) FROM t").fetchone()
            both.execute("INSERT INTO t(a) VALUES (1)")
        before = count()
        for user in ("reader", "writer", "nobody"):
            connection = connect_autocommit(
                node_with_users.url, user=user, password=PASSWORD, autocommit=False
            )

            def work(connection: Connection = connection) -> None:
                connection.execute("SELECT max(id) FROM t").fetchone()
                connection.execute("INSERT INTO t(a) VALUES (1)")
                connection.commit()

            with pytest.raises(AccessDeniedError, match="lacks"):
                work()
            connection.rollback()
        assert count() == before

    @pytest.mark.parametrize("user", [*PERMISSIONS, "nobody"])
    def test_each_permission(
        self, node_with_users: RqlitedNode, connect_autocommit: Connect, user: str
    ) -> None:
        """Each call succeeds with its permission. Otherwise, the error names the permission."""
        connection = connect_autocommit(node_with_users.url, user=user, password=PASSWORD)
        admin = connection.admin
        calls: dict[str, tuple[Callable[[], object], ...]] = {
            "query": (lambda: connection.execute("SELECT a FROM t").fetchall(), connection.ping),
            "execute": (lambda: connection.execute("INSERT INTO t(a) VALUES (1)"),),
            "status": (admin.nodes, admin.status, lambda: admin.status(node=node_with_users.url)),
            "ready": (admin.ready, lambda: admin.ready(node=node_with_users.url)),
            "leader-ops": (admin.leader, lambda: admin.step_down("nobody")),
            # A user who may list nodes gets an unknown-node error instead.
            "remove": () if user == "status" else (lambda: admin.remove_node("nobody"),),
            "snapshot": (admin.snapshot,),
            "backup": (lambda: admin.backup(io.BytesIO()),),
            "load": (lambda: admin.load(io.BytesIO(b"CREATE TABLE IF NOT EXISTS u (a)")),),
        }
        # A node refuses to snapshot if its last change was a membership change.
        use(connect_autocommit(node_with_users.url, user="all", password=PASSWORD))
        for permission, uses in calls.items():
            for call in uses:
                missing = None if permission == user else permission
                if permission == user == "load":  # SQL text is sent as a write
                    missing = "execute"

                refused = refusal(call)
                assert (None if refused is None else refused.permission) == missing
                assert refused is None or f"lacks the {missing} permission" in str(refused)

    def test_boot(
        self, node_with_users: RqlitedNode, connect_autocommit: Connect, tmp_path: Path
    ) -> None:
        file = tmp_path / "copy"
        connect_autocommit(node_with_users.url, user="backup", password=PASSWORD).admin.backup(file)
        with pytest.raises(AccessDeniedError, match="load permission"):
            connect_autocommit(node_with_users.url, user="backup", password=PASSWORD).admin.boot(
                file
            )
        connect_autocommit(node_with_users.url, user="load", password=PASSWORD).admin.boot(file)

    def test_wildcard_user_permissions(
        self, rqlited_factory: NodeFactory, connect_autocommit: Connect
    ) -> None:
        users = (User("*", "", ("query",)), User("boss", "x", ("all",)))
        node = rqlited_factory(NodeOptions(users=users))
        assert connect_autocommit(node.url).execute("SELECT 1").fetchone() == (1,)
        assert connect_autocommit(node.url, user="any", password="thing").execute(
            "SELECT 1"
        ).fetchone() == (1,)
        with pytest.raises(OperationalError):
            connect_autocommit(node.url).execute("CREATE TABLE x (a)")
        connect_autocommit(node.url, user="boss", password="x").execute("CREATE TABLE x (a)")


@pytest.fixture(scope="module")
def tls_node(start_for_module: Start, files: Files) -> RqlitedNode:
    return start_for_module(running_node, "secure", tls_options(files, verify_client=False))


@pytest.fixture(scope="module")
def mutual_tls_node(start_for_module: Start, files: Files) -> RqlitedNode:
    return start_for_module(running_node, "mutual", tls_options(files, verify_client=True))


@pytest.mark.rqlited
class TestTLS:
    def test_trusted(
        self,
        tls_node: RqlitedNode,
        files: Files,
        connect_autocommit: Connect,
        transport: dict[str, Any],
    ) -> None:
        connection = connect_autocommit(tls_node.url, ca_cert=files.ca, **transport)
        for number in range(3):
            assert connection.execute("SELECT ?", (number,)).fetchone() == (number,)

    def test_by_keywords(
        self, tls_node: RqlitedNode, files: Files, connect_autocommit: Connect
    ) -> None:
        connection = connect_autocommit(
            scheme="https", host="127.0.0.1", port=tls_node.http_port, ca_cert=files.ca
        )
        assert connection.execute("SELECT 1").fetchone() == (1,)

    @pytest.mark.filterwarnings("ignore:Unverified HTTPS request")
    def test_insecure(
        self, tls_node: RqlitedNode, connect_autocommit: Connect, transport: dict[str, Any]
    ) -> None:
        connection = connect_autocommit(tls_node.url, insecure=True, **transport)
        assert connection.execute("SELECT 1").fetchone() == (1,)

    def test_own_context(
        self, tls_node: RqlitedNode, files: Files, connect_autocommit: Connect
    ) -> None:
        context = ssl.create_default_context(cafile=files.ca)
        connection = connect_autocommit(tls_node.url, ssl_context=context)
        assert connection.execute("SELECT 1").fetchone() == (1,)

    @pytest.mark.parametrize("trusted", ["another authority", "the system's", "another name"])
    def test_refused(
        self,
        tls_node: RqlitedNode,
        files: Files,
        connect_autocommit: Connect,
        transport: dict[str, Any],
        trusted: str,
    ) -> None:
        host = "localhost" if trusted == "another name" else "127.0.0.1"
        ca = {"another authority": files.other_ca, "another name": files.ca}.get(trusted)
        url = f"https://{host}:{tls_node.http_port}"
        connection = connect_autocommit(url, ca_cert=ca, **transport)
        for sql in ("SELECT 1", "CREATE TABLE never (a)"):
            with pytest.raises(OperationalError, match=r"(?i)certificate|verif") as caught:
                connection.execute(sql)
            assert type(caught.value) is UnreachableError, "nothing was sent, and that is certain"

    def test_plain_http_to_a_tls_node(
        self, tls_node: RqlitedNode, connect_autocommit: Connect, transport: dict[str, Any]
    ) -> None:
        connection = connect_autocommit(f"http://127.0.0.1:{tls_node.http_port}", **transport)
        # The node sends a hint and closes the socket. If the reset arrives first, the driver adds a
        # hint.
        with pytest.raises(Error, match=r"HTTPS|reset by peer.*http or https"):
            connection.execute("SELECT 1")

    def test_tls_to_a_plain_node(
        self, rqlited_node: RqlitedNode, connect_autocommit: Connect, transport: dict[str, Any]
    ) -> None:
        connection = connect_autocommit(
            f"https://127.0.0.1:{rqlited_node.http_port}",
            **transport,
            timeout=2,
            connect_timeout=2,
        )
        with pytest.raises(OperationalError) as caught:
            connection.execute("CREATE TABLE never (a)")
        if (
            "session" not in transport
        ):  # requests cannot tell a failed handshake from a broken response
            assert type(caught.value) is UnreachableError

    def test_client_certificate(
        self,
        mutual_tls_node: RqlitedNode,
        files: Files,
        connect_autocommit: Connect,
        transport: dict[str, Any],
    ) -> None:
        connection = connect_autocommit(
            mutual_tls_node.url, ca_cert=files.ca, client_cert=files.client, **transport
        )
        connection.execute("CREATE TABLE IF NOT EXISTS t (a)")
        apart = connect_autocommit(
            mutual_tls_node.url,
            ca_cert=files.ca,
            client_cert=files.cert,
            client_key=files.key,
            **transport,
        )
        assert apart.execute("SELECT count(*) FROM t").fetchone() == (0,)

    def test_client_certificate_in_a_context(
        self, mutual_tls_node: RqlitedNode, files: Files, connect_autocommit: Connect
    ) -> None:
        context = ssl.create_default_context(cafile=files.ca)
        context.load_cert_chain(files.client)
        assert connect_autocommit(mutual_tls_node.url, ssl_context=context).execute(
            "SELECT 1"
        ).fetchone() == (1,)

    @pytest.mark.parametrize("certificate", ["none", "untrusted"])
    def test_missing_or_untrusted_client_certificate(
        self,
        mutual_tls_node: RqlitedNode,
        files: Files,
        connect_autocommit: Connect,
        transport: dict[str, Any],
        certificate: str,
    ) -> None:
        client = files.untrusted if certificate == "untrusted" else None
        connection = connect_autocommit(
            mutual_tls_node.url, ca_cert=files.ca, client_cert=client, **transport
        )
        with pytest.raises(OperationalError):
            connection.execute("SELECT 1")


def test_if_not_exists_with_one_permission(
    node_with_users: RqlitedNode, connect_autocommit: Connect
) -> None:
    ensure = "CREATE TABLE IF NOT EXISTS ensured (a)"
    reader = connect_autocommit(node_with_users.url, user="reader", password=PASSWORD)
    writer = connect_autocommit(node_with_users.url, user="writer", password=PASSWORD)
    with pytest.raises(AccessDeniedError):
        reader.execute(ensure)

    writer.execute(ensure)
    writer.executescript(ensure)
    reader.execute(ensure)
    writer.execute("DROP TABLE IF EXISTS ensured")
    with pytest.raises(AccessDeniedError):
        reader.execute(ensure)
