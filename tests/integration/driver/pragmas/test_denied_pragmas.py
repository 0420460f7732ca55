"""The PRAGMAs that rqlite 10.11.2 denies give SQLite's results."""

import io
import json
import re
import threading
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Any

import apsw
import pytest

import pyrqlite
from pyrqlite import Connection, IntegrityError, InvalidStatementError, NotSupportedError
from pyrqlite._database.reads import downloaded_copy
from pyrqlite._protocol.messages import WireResult
from pyrqlite._sql.pragmas.pragma_table import PRAGMAS
from rqlite_embedded._store.authorizer import WRITER_PRAGMAS
from tests.support.clients import query
from tests.support.guard_inputs import file_that_fails_quick_check
from tests.support.meter import measure
from tests.support.plain_http import post, send_once
from tests.support.proxy import APPLY, READ, TABLE, Message, Proxy, Reply, forward
from tests.support.servers import RunningServer

FIXED_SETTINGS = {name: row.fixed for name, row in PRAGMAS.items() if row.fixed is not None}
CHECKS = {"integrity_check", "quick_check"}
WRITE = "INSERT INTO visit (page) VALUES ('home')"


def test_tuning_needs_no_request(other: Connection) -> None:
    def run() -> None:
        for name, value in FIXED_SETTINGS.items():
            assert query(other, f"PRAGMA {name}") == [(value,)]
        assert query(other, "PRAGMA mmap_size = 134217728") == [(0,)]
        for name in (
            "writable_schema = OFF",
            "auto_vacuum = FULL",
            "optimize",
            "incremental_vacuum",
            "unknown",
        ):
            assert other.execute(f"PRAGMA {name}").description is None

    assert not measure(run).requests


@pytest.mark.every_case
@pytest.mark.parametrize("sql", ["PRAGMA {}", "SELECT * FROM pragma_{}"])
def test_state_of_the_database(other: Connection, sql: str) -> None:
    other.executescript("CREATE TABLE large AS SELECT zeroblob(99999); DELETE FROM large")
    for name in "integrity_check", "quick_check":
        assert query(other, sql.format(name)) == [("ok",)]
    assert query(other, sql.format("freelist_count"))[0][0] > 20

    with closing(apsw.Connection(":memory:")) as plain:
        built_in = {name for _, name in plain.execute("PRAGMA collation_list")}
    assert built_in <= {name for _, name in query(other, sql.format("collation_list"))}


def test_read_only_connection_counts_free_pages(server: RunningServer, other: Connection) -> None:
    other.executescript("CREATE TABLE large AS SELECT zeroblob(99999); DELETE FROM large")
    free = query(other, "PRAGMA freelist_count")

    other.execute("PRAGMA query_only = ON")
    assert query(other, "PRAGMA freelist_count") == free


@pytest.fixture
def db(other: Connection) -> Connection:
    other.executescript("""
        CREATE TABLE visit (id INTEGER PRIMARY KEY, page TEXT CHECK (page != ''));
        CREATE VIEW checked AS SELECT * FROM pragma_quick_check;
        CREATE VIEW health AS SELECT * FROM checked;
    """)
    return other


def alone(connection: Connection, sql: str) -> None:
    connection.execute(sql, level="strong")


def after_a_write(connection: Connection, sql: str) -> None:
    with connection.transaction():
        connection.execute(WRITE)
        connection.execute(sql)


def in_a_script(connection: Connection, sql: str) -> None:
    connection.executescript(f"{WRITE}; {sql}")


def in_a_file(connection: Connection, sql: str) -> None:
    connection.admin.load(io.BytesIO(f"{WRITE}; {sql};".encode()))


Route = Callable[[Connection, str], None]
by_each_route = pytest.mark.parametrize("route", [alone, after_a_write, in_a_script, in_a_file])


def logged_sql(proxy: Proxy) -> str:
    """Return the SQL of all requests that have entered the Raft log."""
    logged = (each for each in proxy.seen if each.step != READ or "level=strong" in each.target)
    statements = [statement for message in logged for statement in json.loads(message.body)]
    return ";".join(sql if isinstance(sql, str) else sql[0] for sql in statements)


class BackupProxy(Proxy):
    """A proxy that also forwards backups, and the status that a load reads."""

    def get(self, target: str) -> tuple[int, bytes]:
        if target.startswith("/db/backup"):
            response = send_once(self._upstream, "GET", target)
            return response.status, response.body
        return super().get(target)


def walk(server: RunningServer, route: Route, statements: list[str]) -> None:
    """Assert that no statement is denied, and that none logs a check or a denied PRAGMA."""
    with BackupProxy(server.url) as proxy:
        for sql in statements:
            with (
                closing(pyrqlite.connect(proxy.url, autocommit=True)) as connection,
                suppress(InvalidStatementError, pyrqlite.ProgrammingError),
            ):
                try:
                    route(connection, sql)
                except NotSupportedError as error:
                    assert error.sqlite_errorname is None, sql  # noqa: PT017

    # A dry run sends this PRAGMA for older servers, and ignores its error.
    logged = logged_sql(proxy).replace("PRAGMA cache_spill = 16384", "")
    assert set(re.findall(r"PRAGMA (\w+) ?[=(]", logged)) <= WRITER_PRAGMAS.with_argument - CHECKS
    read = set(re.findall(r"(?:PRAGMA |FROM pragma_|, pragma_)(\w+)", logged))
    assert read & with_results() <= WRITER_PRAGMAS.without_argument - CHECKS
    assert "FROM health" not in logged


def pragma_names() -> list[str]:
    with closing(apsw.Connection(":memory:")) as plain:
        return [str(name) for (name,) in plain.execute("PRAGMA pragma_list")]


def with_results() -> set[str]:
    """Return the PRAGMAs that have a table."""
    with closing(apsw.Connection(":memory:")) as plain:
        return {name for name in pragma_names() if plain.pragma("table_info", f"pragma_{name}")}


@pytest.mark.slow
@by_each_route
def test_no_pragma_is_denied_or_logged(server: RunningServer, db: Connection, route: Route) -> None:
    forms = ("PRAGMA {}", "PRAGMA {} = 1", "SELECT * FROM pragma_{}")
    walk(server, route, [form.format(name) for name in pragma_names() for form in forms])


@pytest.mark.every_case
@by_each_route
def test_checks_stay_out_of_the_log(server: RunningServer, db: Connection, route: Route) -> None:
    statements = [
        "PRAGMA integrity_check",
        "SELECT * FROM pragma_quick_check('visit', 'main'), pragma_optimize",
        "SELECT * FROM visit, pragma_quick_check(page)",
        "SELECT * FROM health",
        "INSERT INTO visit (page) SELECT * FROM pragma_writable_schema",
    ]
    walk(server, route, statements)


def test_tables_take_arguments(db: Connection) -> None:
    assert query(db, "SELECT * FROM pragma_quick_check(?, ?)", "visit", "main") == [("ok",)]
    assert query(db, "SELECT * FROM pragma_integrity_check(5)") == [("ok",)]
    assert query(db, "SELECT * FROM pragma_cache_size('main')") == [(-2000,)]
    assert query(db, "SELECT count(optimize) FROM pragma_optimize(?)", 2) == [(0,)]
    assert query(db, "SELECT ? FROM pragma_quick_check(?) WHERE ?", 7, "visit", 1) == [(7,)]
    assert query(db, "SELECT * FROM temp.pragma_cache_size") == [(-2000,)]
    with pytest.raises(InvalidStatementError, match="no such table: it's"):
        db.execute("SELECT * FROM pragma_quick_check(?)", ["it's"])
    with pytest.raises(NotSupportedError, match="a literal or a parameter"):
        db.execute("SELECT * FROM sqlite_schema, pragma_quick_check(name)")
    with pytest.raises(NotSupportedError, match="a view cannot read pragma_quick_check"):
        db.execute("SELECT * FROM health")


def test_script_can_depend_on_a_check(server: RunningServer, other: Connection) -> None:
    script = "SELECT json(quick_check) FROM pragma_quick_check WHERE quick_check != 'ok'"
    other.executescript(script)
    with pytest.raises(NotSupportedError, match="every node would run this query"):
        other.executescript(f"CREATE VIEW guard AS {script}; SELECT * FROM guard")
    other.executescript("CREATE TABLE pragma_optimize (a); SELECT * FROM pragma_optimize")


@pytest.mark.parametrize(
    ("change", "script"),
    [
        (
            "DROP VIEW note; CREATE VIEW note AS SELECT * FROM pragma_quick_check",
            "SELECT * FROM note",
        ),
        ("CREATE VIEW new AS SELECT * FROM pragma_quick_check", "SELECT * FROM new"),
        (
            "CREATE VIRTUAL TABLE new USING fts5(body)",
            "INSERT INTO new (new) VALUES ('integrity-check')",
        ),
    ],
    ids=["changed view", "new view", "new index"],
)
@pytest.mark.every_case
def test_script_notices_the_check_of_another_client(
    server: RunningServer, other: Connection, change: str, script: str
) -> None:
    other.executescript("CREATE VIEW note AS SELECT 1 AS a")
    other.executescript("SELECT * FROM note")
    post(server.url, "/db/execute", change.split("; "))

    with pytest.raises(NotSupportedError, match="every node would run"):
        other.executescript(script)


def test_file_can_read_a_table_with_the_name_of_a_pragma(db: Connection) -> None:
    in_a_file(db, "CREATE TABLE pragma_optimize (a); SELECT * FROM pragma_optimize")
    in_a_file(db, "SELECT * FROM pragma_optimize; PRAGMA foreign_keys")
    assert query(db, "SELECT count(*) FROM visit") == [(2,)]


def test_bound_command_is_recognized_as_a_check(db: Connection) -> None:
    db.execute("CREATE VIRTUAL TABLE note USING fts5(body)")
    query(db, "SELECT * FROM note")
    command = "INSERT INTO note (note) VALUES (?)"

    assert measure(lambda: db.execute(command, ["Integrity-Check"])).entries == 0
    assert measure(lambda: db.execute(command, ["optimize"])).entries > 0


def test_script_cannot_check_a_full_text_index_that_it_creates(db: Connection) -> None:
    check = "INSERT INTO note (note) VALUES ('integrity-check')"
    with pytest.raises(NotSupportedError, match="integrity check of note"):
        in_a_script(db, f"CREATE VIRTUAL TABLE note USING fts5(body); {check}")

    in_a_script(db, f"CREATE TABLE note (note); {check}")
    assert query(db, "SELECT * FROM note") == [("integrity-check",)]


@pytest.mark.every_case
@pytest.mark.parametrize("route", [in_a_script, in_a_file])
def test_write_cannot_read_a_check_through_new_ddl(db: Connection, route: Route) -> None:
    for script in (
        "CREATE VIEW new AS SELECT * FROM health; CREATE TABLE stored AS SELECT * FROM new",
        f"CREATE TRIGGER new AFTER INSERT ON visit BEGIN SELECT * FROM checked; END; {WRITE}",
    ):
        with pytest.raises(NotSupportedError, match="differ between nodes"):
            route(db, script)


def test_file_may_set_the_defaults(db: Connection) -> None:
    in_a_file(db, "PRAGMA ignore_check_constraints = OFF; PRAGMA short_column_names = ON")
    with pytest.raises(NotSupportedError, match="cannot be set"):
        in_a_file(db, "PRAGMA ignore_check_constraints = ON")
    assert query(db, "SELECT count(*) FROM visit") == [(1,)]


def test_check_after_writes(db: Connection) -> None:
    db.execute("CREATE VIRTUAL TABLE note USING fts5(body)")
    with db.transaction():
        db.execute(WRITE)
        db.execute("INSERT INTO note VALUES ('tea')")
        assert query(db, "PRAGMA integrity_check") == [("ok",)]

        db.execute("CREATE TABLE new (a)")
        with pytest.raises(NotSupportedError, match=r"no such table: new\): commit first"):
            db.execute("PRAGMA integrity_check(new)")

    with db.transaction():
        db.execute("CREATE VIRTUAL TABLE own USING fts5(body)")
        db.execute("UPDATE own_content SET c0 = 'tea'")
        with pytest.raises(NotSupportedError, match="shadow table own_content"):
            db.execute("PRAGMA integrity_check")


def test_check_of_a_full_text_index_stays_out_of_the_log(db: Connection) -> None:
    db.executescript("CREATE VIRTUAL TABLE note USING fts5(body); CREATE TABLE task (task)")
    check = "INSERT INTO note (note) VALUES ('integrity-check')"
    query(db, "SELECT * FROM note, task")

    assert measure(lambda: db.execute(check)).entries == 0
    with pytest.raises(pyrqlite.OperationalError, match="has no column"):
        db.execute("INSERT INTO note (note, typo) VALUES (?, 1)", ["integrity-check"])
    for route in after_a_write, in_a_script, in_a_file:
        with pytest.raises(NotSupportedError, match="integrity check of note"):
            route(db, check)
        route(db, check.replace("note", "task"))
    assert query(db, "SELECT count(*) FROM task") == [(3,)]


@pytest.mark.since(10, 11, 2, reason="an older server runs the check itself")
def test_copy_is_checked_in_another_thread(db: Connection, monkeypatch: pytest.MonkeyPatch) -> None:
    run_on_file = downloaded_copy._run_on_file
    threads = []

    def record(*arguments: Any) -> WireResult:
        threads.append(threading.current_thread().name)
        return run_on_file(*arguments)

    monkeypatch.setattr(downloaded_copy, "_run_on_file", record)
    assert query(db, "PRAGMA quick_check") == [("ok",)]
    assert threads == ["pyrqlite check"]


@pytest.mark.rqlited
def test_check_reports_a_problem(rqlited_node: RunningServer) -> None:
    send_once(rqlited_node.url, "POST", "/db/load", file_that_fails_quick_check())
    with closing(pyrqlite.connect(rqlited_node.url, autocommit=True)) as connection:
        assert query(connection, "PRAGMA quick_check") == [("NULL value in t.a",)]

        connection.execute("BEGIN")
        connection.execute("DELETE FROM t")
        with pytest.raises(NotSupportedError, match=r"NULL value in t.a\): commit first"):
            connection.execute("PRAGMA quick_check")
        connection.commit()
        assert query(connection, "PRAGMA quick_check") == [("ok",)]


@by_each_route
@pytest.mark.parametrize(
    "sql", ["SELECT * FROM pragma_typo", "SELECT * FROM missing", "CREATE TABEL a (b)"]
)
def test_mistake_gets_sqlites_error(db: Connection, route: Route, sql: str) -> None:
    with pytest.raises(InvalidStatementError, match=r"no such table|syntax error"):
        route(db, sql)


def deny(text: str) -> Callable[[Proxy, Message], Reply]:
    """Return the action of a later server, which denies the statements that contain `text`."""

    def act(proxy: Proxy, message: Message) -> Reply:
        if text.encode() not in message.body:
            return forward(proxy, message)

        statements = json.loads(message.body)
        for index, statement in enumerate(statements):
            if text in str(statement):
                statements[index] = "PRAGMA writable_schema"

        response = proxy.forward(message._replace(body=json.dumps(statements).encode()))
        return Reply(response.replace(b"\r\n", b"\r\nX-Rqlite-Version: v12.3.4\r\n", 1), True)

    return act


@pytest.mark.since(10, 11, 2, reason="an older server denies nothing")
@pytest.mark.every_case
@pytest.mark.parametrize(
    ("route", "sql", "pragma"),
    [
        (alone, WRITE, "table_xinfo"),
        (after_a_write, "SELECT * FROM visit", "table_xinfo"),
        (in_a_file, "SELECT 1", "analysis_limit"),
    ],
)
def test_denial_of_the_drivers_sql_names_the_version(
    server: RunningServer, db: Connection, route: Route, sql: str, pragma: str
) -> None:
    acts = dict.fromkeys((READ, APPLY, TABLE), [deny(pragma)] * 50)
    message = f"rqlite 12.3.4 denied SQL that the driver added, which uses PRAGMA .*{pragma}"
    with (
        Proxy(server.url, acts) as proxy,
        closing(pyrqlite.connect(proxy.url, autocommit=True)) as connection,
        pytest.raises(NotSupportedError, match=message),
    ):
        route(connection, sql)


@by_each_route
def test_trigger_may_say_not_authorized(db: Connection, route: Route) -> None:
    db.execute(
        "CREATE TRIGGER guard BEFORE DELETE ON visit BEGIN SELECT RAISE(ABORT, 'not authorized'); END"
    )
    db.execute(WRITE)
    with pytest.raises(pyrqlite.DatabaseError, match="not authorized") as caught:
        route(db, "DELETE FROM visit")
    assert route is in_a_file or type(caught.value) is IntegrityError
