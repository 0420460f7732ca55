"""FOR UPDATE in a subquery or CTE locks its rows, in queries and in writes."""

from contextlib import closing

import pytest

from pyrqlite import Connection, NotSupportedError, OperationalError, PerformanceWarning, sqlite3
from tests.integration.driver.with_replica import nodes_only, replica_is_quick
from tests.support.clients import Connect, query
from tests.support.fake_clock import FakeClock
from tests.support.meter import count_requests
from tests.support.servers import RunningServer

has_replica = replica_is_quick
JOBS = """
    CREATE TABLE job (
        queue TEXT, number INT, state TEXT NOT NULL CHECK (state != ''), after INT,
        PRIMARY KEY (queue, number)
    );
    CREATE TABLE started (number INT);
    CREATE VIEW oldest AS SELECT number FROM job WHERE number = 1;
    INSERT INTO job VALUES ('mail', 1, 'new', NULL), ('mail', 2, 'new', NULL),
        ('mail', 3, 'new', NULL);
"""
HOLD = "SELECT state FROM job WHERE queue = 'mail' AND number = ? FOR UPDATE"
NEXT = "SELECT number FROM job WHERE state = ? OR after ORDER BY number LIMIT 1 FOR UPDATE {}"
TAKE = f"UPDATE job SET state = ? WHERE number IN ({NEXT}) AND queue = ? RETURNING number"
TAKE_VALUES = ["running", "new", "mail"]
FORMS = {
    "in": (TAKE, TAKE_VALUES),
    "cte": (
        f"WITH next AS ({NEXT}) UPDATE job SET state = 'running' FROM next "
        "WHERE job.number = next.number RETURNING job.number",
        ["new"],
    ),
    "delete": (f"DELETE FROM job WHERE number = ({NEXT}) RETURNING number", ["new"]),
    "insert": (f"INSERT INTO started SELECT * FROM ({NEXT}) RETURNING number", ["new"]),
    "query": (f"WITH next AS ({NEXT}) SELECT number FROM next", ["new"]),
    "json": (
        "DELETE FROM job WHERE number IN (SELECT number FROM job WHERE number IN "
        "(SELECT value FROM json_each(?)) FOR UPDATE {}) RETURNING number",
        ["[1, 2]"],
    ),
    "named": (
        "UPDATE job SET state = :state WHERE number = (SELECT j.number FROM job AS j WHERE NOT "
        "EXISTS (SELECT 1 FROM started WHERE started.number = j.number) ORDER BY 1 FOR UPDATE {} "
        "LIMIT :count) RETURNING number",
        {"state": "running", "count": 1},
    ),
}


@pytest.fixture(autouse=True)
def jobs(other: Connection, fake_clock: FakeClock) -> None:
    other.executescript(JOBS)


@pytest.fixture
def holder(connect: Connect) -> Connection:
    """Another process, which holds the first job."""
    connection = connect(process=1)
    connection.execute(HOLD, [1])
    return connection


@pytest.mark.every_case
@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("autocommit", [False, True])
def test_held_row_is_skipped(
    connect: Connect, holder: Connection, form: str, autocommit: bool
) -> None:
    sql, values = FORMS[form]
    worker = connect(autocommit=autocommit, lock_timeout=0)
    assert worker.execute(sql.format("SKIP LOCKED"), values).fetchall() == [(2,)]
    worker.commit()

    holder.execute("UPDATE job SET state = 'done' WHERE queue = 'mail' AND number = 1")
    holder.commit()


@pytest.mark.parametrize("policy", ["", "NOWAIT"])
@pytest.mark.parametrize("form", [form for form in FORMS if form != "json"])
def test_held_row_is_awaited(connect: Connect, holder: Connection, form: str, policy: str) -> None:
    sql, values = FORMS[form]
    worker = connect(lock_timeout=0)
    with pytest.raises(OperationalError, match="database is locked"):
        worker.execute(sql.format(policy), values)

    holder.rollback()
    assert worker.execute(sql.format(policy), values).fetchall() == [(1,)]
    with pytest.raises(OperationalError, match="database is locked"):
        holder.execute(f"{HOLD} NOWAIT", [1])
    assert holder.execute(f"{HOLD} NOWAIT", [2]).fetchall() == [("new",)]


@pytest.mark.main
def test_workers_take_different_jobs(connect: Connect, other: Connection) -> None:
    workers = [connect(process=number, lock_timeout=0) for number in range(4)]
    sql = TAKE.format("SKIP LOCKED")
    taken = [worker.execute(sql, TAKE_VALUES).fetchall() for worker in workers]
    assert taken == [[(1,)], [(2,)], [(3,)], []]

    for worker in workers[:3]:
        worker.commit()
    assert query(other, "SELECT DISTINCT state FROM job") == [("running",)]


@pytest.mark.every_case
@pytest.mark.parametrize(
    "subquery",
    [
        "SELECT j.number FROM job AS j WHERE j.number = job.number AND j.number = 1",
        "SELECT number FROM first",
        "SELECT min(number) FROM job",
        "SELECT number FROM job ORDER BY number DESC LIMIT 1 OFFSET 2",
        "SELECT number FROM job WHERE is_first(number)",
        "SELECT number FROM job WHERE number LIKE '1'",
        "SELECT number FROM oldest",
    ],
)
def test_other_subqueries_lock_the_table(
    connect: Connect, holder: Connection, subquery: str
) -> None:
    worker = connect(autocommit=True, lock_timeout=0)
    worker.create_function("is_first", 1, lambda number: number == 1)
    worker.execute("PRAGMA case_sensitive_like = ON")
    first = "WITH first AS (SELECT * FROM job WHERE number = 1)" if " first" in subquery else ""
    sql = f"{first} DELETE FROM job WHERE number IN ({subquery} FOR UPDATE)"
    with pytest.raises(OperationalError, match="database is locked"):
        worker.execute(sql)

    holder.rollback()
    assert worker.execute(sql).rowcount == 1


def test_executemany_locks_the_table(connect: Connect, holder: Connection) -> None:
    worker = connect(autocommit=True, lock_timeout=0)
    sql = TAKE.format("SKIP LOCKED")
    with pytest.warns(PerformanceWarning), pytest.raises(OperationalError, match="is locked"):
        worker.executemany(sql, [TAKE_VALUES] * 2)

    holder.rollback()
    assert worker.executemany(sql, [TAKE_VALUES] * 2).rowcount == 2


@pytest.mark.parametrize(
    "script",
    [
        "UPDATE job SET state = 'taken' WHERE number IN (SELECT 1 FROM job FOR UPDATE)",
        "BEGIN; SELECT * FROM job FOR UPDATE; UPDATE job SET state = 'taken' WHERE number = 1; END",
    ],
)
def test_script_waits(connect: Connect, holder: Connection, script: str) -> None:
    worker = connect(autocommit=True, lock_timeout=0)
    with pytest.raises(OperationalError, match="database is locked"):
        worker.executescript(script)
    worker.rollback()

    holder.rollback()
    worker.executescript(script)
    assert query(holder, "SELECT number FROM job WHERE state = 'taken'") == [(1,)]


def test_script_skips_a_held_row(connect: Connect, holder: Connection) -> None:
    worker = connect(autocommit=True, lock_timeout=0)
    free = "SELECT number FROM job ORDER BY number LIMIT 1 FOR UPDATE SKIP LOCKED"
    worker.executescript(f"INSERT INTO started VALUES (({free}))")
    assert query(worker, "SELECT number FROM started") == [(2,)]


def test_executemany_of_sqlite3_skips_a_held_row(server: RunningServer, holder: Connection) -> None:
    with closing(sqlite3.connect(server.url)) as worker:
        sql = TAKE.format("SKIP LOCKED").removesuffix(" RETURNING number")
        worker.executemany(sql, [TAKE_VALUES])
        worker.commit()
        assert query(worker, "SELECT number FROM job WHERE state = 'running'") == [(2,)]


def test_column_keeps_its_name(other: Connection) -> None:
    cursor = other.execute("SELECT ?, (SELECT number FROM job LIMIT 1 FOR UPDATE)", [7])
    assert cursor.column_names == ("?", "(SELECT number FROM job LIMIT 1)")


def test_queued_write_is_refused(other: Connection) -> None:
    with pytest.raises(NotSupportedError, match="queued"):
        other.execute(TAKE.format(""), TAKE_VALUES, queue=True)


@nodes_only
def test_autocommit_needs_one_request_unless_rows_are_locked(
    other: Connection, holder: Connection
) -> None:
    sql = TAKE.format("SKIP LOCKED")
    assert other.execute(sql, TAKE_VALUES).fetchall() == [(2,)]
    holder.rollback()

    sent = count_requests(other)
    assert other.execute(sql, TAKE_VALUES).fetchall() == [(1,)]
    assert len(sent.paths) == 1


@nodes_only
def test_polls_of_an_empty_queue_only_read(other: Connection) -> None:
    sql = TAKE.format("SKIP LOCKED")
    values = ["running", "late", "mail"]
    for _ in range(2):  # the first creates the table of tickets
        other.execute(sql, values)

    sent = count_requests(other)
    assert other.execute(sql, values).fetchall() == []
    assert sent.paths == ["/db/query"]


def test_emulated_table_does_not_move_the_clause(connect: Connect, holder: Connection) -> None:
    """The PRAGMA's rows are longer than its table's name, and shift the rest of the SQL."""
    sql = (
        "SELECT number FROM job WHERE (SELECT count(*) FROM pragma_foreign_keys) "
        "AND 2 IN (SELECT number FROM job WHERE queue = 'mail' AND number = 2 AND state = 'new') "
        "AND number IN (SELECT number FROM job FOR UPDATE)"
    )
    with pytest.raises(OperationalError, match="database is locked"):
        connect(lock_timeout=0).execute(sql)
