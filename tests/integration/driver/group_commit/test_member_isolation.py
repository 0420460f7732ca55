"""Concurrent writes share one request, and each has the same outcome as if sent alone."""

import json
import sqlite3
from contextlib import closing
from functools import partial
from itertools import chain
from typing import Any

import pytest

import pyrqlite
from pyrqlite import (
    IntegrityError,
    NotSupportedError,
    OutcomeUnknownError,
    ProgrammingError,
    SerializationError,
)
from pyrqlite._database.group_commit import Coalesced
from pyrqlite._plan.binding.system_table_names import VERSIONS
from tests.integration.driver.group_commit.failures import (
    CONTENTS,
    FAILURES,
    SCHEMA,
    SUCCESSES,
    oracle,
    outcome,
)
from tests.integration.driver.proxied_sites import Site
from tests.support.io_modes import SYNC
from tests.support.proxy import (
    APPLY,
    Message,
    Proxy,
    Reply,
    drop_request,
    drop_response,
    forward,
    wrap_action,
)
from tests.support.write_groups import SECONDS, Call, gather_writes, run_as_group

TABLE = "CREATE TABLE t (id INTEGER PRIMARY KEY, n UNIQUE)"
INSERT = "INSERT INTO t (n) VALUES (?)"
# Queueing is the same for all writes. `test_queues.py` covers it with both threads and tasks.
blocking = pytest.mark.parametrize("io_mode", [SYNC], ids=["sync"])


def inserts(site: Site, *values: Any, **options: Any) -> list[Call]:
    return [site.write(INSERT, [value], **options) for value in values]


def version(site: Site, name: str) -> int:
    return sum(n for (n,) in site.rows(f"SELECT n FROM {VERSIONS} WHERE name = '{name}'"))


def check_each_failure(site: Site, *, has_keys: bool, setting: str = "", **options: Any) -> None:
    calls = []
    writes = [
        (sql, f"member {number}")
        for number, sql in enumerate(chain(*zip(FAILURES, SUCCESSES, strict=True)))
    ]
    for write in writes:
        connection = site.connect(**options)
        connection.execute(setting)
        calls.append(partial(outcome, connection, *write))
    with closing(oracle(has_keys=has_keys)) as plain:
        outcomes = run_as_group(calls)
        assert outcomes == [outcome(plain, *write) for write in writes]
        assert list(map(site.rows, CONTENTS)) == [plain.execute(sql).fetchall() for sql in CONTENTS]
    assert not site.has_open_transaction()


@pytest.mark.parametrize("exactly_once", [True, False])
def test_no_failure_reaches_another_member(site: Site, exactly_once: bool) -> None:
    site.create(SCHEMA)
    check_each_failure(site, has_keys=False, exactly_once=exactly_once)
    [group] = [request for request in site.writes if b"member " in request.body]
    # A time limit would also fail the wire statements that end a transaction.
    assert "db_timeout" not in group.target
    assert "transaction" not in group.target


@blocking
def test_foreign_keys_fail_only_their_member(fk_site: Site) -> None:
    fk_site.create(SCHEMA)
    check_each_failure(fk_site, has_keys=True)
    assert sum(b"member " in request.body for request in fk_site.writes) == 1


@blocking
def test_foreign_keys_are_on_again_after_a_group_without_them(fk_site: Site) -> None:
    site = fk_site
    site.create(SCHEMA)
    check_each_failure(site, has_keys=False, setting="PRAGMA foreign_keys = OFF")
    assert (
        max(request.body.count(b"member ") for request in site.writes if b"= OFF" in request.body)
        > 8
    )
    connections = [site.connect(), site.connect()]
    for connection in connections:
        connection.execute("PRAGMA foreign_keys = OFF")
    failed = run_as_group([partial(member.execute, FAILURES[3], ["x"]) for member in connections])
    assert list(map(type, failed)) == [IntegrityError] * 2
    with pytest.raises(IntegrityError, match="FOREIGN KEY"):
        site.write(FAILURES[-2], ["orphan"])()


@blocking
def test_or_fail_keeps_no_part_of_its_statement(site: Site) -> None:
    site.create(TABLE)
    _, failed, last = run_as_group(
        [
            *inserts(site, 1),
            site.write("INSERT OR FAIL INTO t (n) VALUES (2), (1)"),
            *inserts(site, 3),
        ]
    )
    assert (type(failed), last) == (NotSupportedError, (1, 2))
    assert site.rows("SELECT n FROM t") == [(1,), (3,)]


def test_second_of_two_conflicting_commits_in_a_group_fails(site: Site) -> None:
    site.create(f"{TABLE}; INSERT INTO t VALUES (1, 10), (2, 20), (3, 30)")
    connections = [site.connect(autocommit=False) for _ in range(3)]
    for connection, key in zip(connections, (1, 1, 2), strict=True):
        [(n,)] = connection.execute("SELECT n FROM t WHERE id = ?", [key]).fetchall()
        connection.execute("UPDATE t SET n = ? WHERE id = ?", [n + 1, key])
        connection.execute("INSERT INTO warm VALUES (?)", [n])
    first, second, third, own = run_as_group(
        [*(member.commit for member in connections), *inserts(site, 5)]
    )
    assert (first, type(second), third, own) == (None, SerializationError, None, (1, 4))
    assert site.rows("SELECT n FROM t ORDER BY id") == [(11,), (21,), (30,), (5,)]
    assert site.rows("SELECT a FROM warm WHERE a > 1") == [(10,), (20,)]
    assert len(site.writes) == 1


@blocking
@pytest.mark.parametrize("keys", ["ON", "OFF"])
@pytest.mark.parametrize("verb", ["INSERT", "INSERT OR ROLLBACK"])
def test_failed_write_rolls_back_its_whole_commit(fk_site: Site, keys: str, verb: str) -> None:
    site = fk_site
    site.create("CREATE TABLE t (n UNIQUE, parent REFERENCES t (n)); INSERT INTO t VALUES (0, 0)")
    connections = [site.connect(autocommit=False) for _ in range(2)]
    for connection, values in zip(connections, [(1, 0, 2), (3, 4, 5)], strict=True):
        connection.execute(f"PRAGMA foreign_keys = {keys}")
        with connection.pipeline():
            for n in values:
                connection.execute(f"{verb} INTO t VALUES ({n}, 0)")
    failed, other = run_as_group([member.commit for member in connections])
    assert (type(failed), other) == (IntegrityError, None)
    assert site.rows("SELECT n FROM t ORDER BY n") == [(0,), (3,), (4,), (5,)]
    assert len(site.writes) == 1


@blocking
@pytest.mark.parametrize(
    "write", ["UPDATE t SET n = 7 WHERE id = 1", "INSERT INTO t (n) VALUES (7)"]
)
def test_open_transaction_sees_member_version_bump(site: Site, write: str) -> None:
    site.create(f"{TABLE}; INSERT INTO t VALUES (1, 10)")
    reader = site.connect(autocommit=False)
    for key in (1, 2):
        reader.execute("SELECT n FROM t WHERE id = ?", [key]).fetchall()
    reader.execute("INSERT INTO warm VALUES (2)")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("pyrqlite._transaction.validation.commit._MAX_UNCHECKED_SECONDS", 1e9)
        run_as_group([site.write("INSERT INTO warm VALUES (3)"), site.write(write)])
        with pytest.raises(SerializationError):
            reader.commit()


@blocking
def test_member_learns_its_rowid_after_a_write_that_changes_nothing(site: Site) -> None:
    site.create(f"{TABLE}; CREATE TABLE doc (uuid TEXT PRIMARY KEY, n)")
    members = [site.connect(autocommit=False) for _ in range(2)]
    for number, member in enumerate(members):
        with member.pipeline():
            member.execute("DELETE FROM t")
            member.execute(
                "INSERT INTO doc VALUES (?, 0) ON CONFLICT DO UPDATE SET n = 1", [number]
            )
    site.proxy.seen.clear()

    run_as_group([member.commit for member in members])

    assert len(site.writes) == 1
    rowids = [member.execute("SELECT last_insert_rowid()").fetchone() for member in members]
    assert rowids == [(1,), (2,)]


@blocking
def test_version_bump_commits_with_member_rows(site: Site) -> None:
    site.create(TABLE)
    site.proxy.script(APPLY, drop_request)
    run_as_group(inserts(site, 1, 2, 3, exactly_once=False))
    wire_statements = json.loads(site.writes[0].body)
    ends = [
        number + 1 for number, statement in enumerate(wire_statements) if statement == "ROLLBACK"
    ]
    seen = []
    for start, end in zip([0, *ends], ends, strict=False):  # a read may run between any two members
        site.post(*wire_statements[start:end])
        seen.append((len(site.rows("SELECT * FROM t")), version(site, "t*"), version(site, "")))
    first = seen[1][1]
    assert seen[0][:2] == (0, 0)
    assert seen[0][2] < first
    # With equal times, a node that accepts a member that the leader rejects would be ahead for later members.
    assert seen[1:] == [
        (1 + position, first + 2 * position, first + 2 * position) for position in range(3)
    ]


@blocking
@pytest.mark.parametrize("ahead", [0, 10**9], ids=["equal clocks", "another clock is ahead"])
def test_many_members_do_not_look_like_a_restore(site: Site, ahead: int) -> None:
    site.create(TABLE)
    site.post(f"UPDATE {VERSIONS} SET n = n + {ahead} WHERE name IN ('', 'watermark')")
    everything = version(site, "*")
    run_as_group(inserts(site, *range(8)))
    assert version(site, "watermark") >= version(site, "") == version(site, "t*")
    reader = site.connect(autocommit=False)
    reader.execute("SELECT * FROM t").fetchall()
    reader.execute(INSERT, [9])
    reader.commit()
    assert version(site, "*") == everything


@blocking
def test_a_group_notices_a_restore(site: Site) -> None:
    site.create(TABLE)
    site.post(f"UPDATE {VERSIONS} SET n = n / 2")
    before = version(site, "")
    run_as_group(inserts(site, 1, 2, 3))
    assert before < version(site, "*") < version(site, "") <= version(site, "watermark")


@blocking
@pytest.mark.parametrize(
    "change",
    [
        "CREATE INDEX other ON t (n, id)",
        f"UPDATE {VERSIONS} SET n = (SELECT max(n) FROM {VERSIONS}) WHERE name IN ('', 'schema')",
        f"REPLACE INTO {VERSIONS} VALUES ('=', 1)",
        "UPDATE _pyrqlite_generation SET number = number + (1 << 24)",
        "DELETE FROM _pyrqlite_generation",
    ],
    ids=["definitions", "newer DDL", "locked", "other epoch", "no generation"],
)
def test_no_member_runs_if_the_check_of_its_group_fails(site: Site, change: str) -> None:
    site.create(TABLE)
    run_as_group(inserts(site, 1, 2))  # leaves the group's token behind
    counts = []

    def before() -> None:
        site.post(change)

    def after() -> None:
        counts.append(len(site.rows("SELECT * FROM t")))
        site.post(f"DELETE FROM {VERSIONS} WHERE name = '='")

    site.proxy.script(APPLY, wrap_action(before, forward, after))
    assert sorted(run_as_group(inserts(site, 3, 4))) == [(1, 3), (1, 4)]
    assert counts == [2]


@blocking
def test_database_name_mismatch_fails_each_member(site: Site) -> None:
    site.create(TABLE)
    calls = inserts(site, 1, 2, name="mine")
    site.write("INSERT INTO warm VALUES (1)", name="mine")()
    rename = (
        f"UPDATE {VERSIONS} SET name = '_pyrqlite_name other' WHERE name GLOB '_pyrqlite_name *'"
    )
    site.post(rename)
    assert list(map(type, run_as_group(calls))) == [ProgrammingError] * 2
    assert site.rows("SELECT * FROM t") == []


@pytest.mark.main
def test_after_a_lost_response_each_member_is_applied_once(site: Site) -> None:
    site.create(f"{TABLE}; INSERT INTO t VALUES (1, 0)")
    site.proxy.script(APPLY, drop_response)
    add = "INSERT INTO warm VALUES (7)"
    first, failed, last = run_as_group([site.write(add), *inserts(site, 0), site.write(add)])
    assert (first, type(failed), last) == ((1, 3), IntegrityError, (1, 4))
    # Deliver the request again, now that the failed member would succeed.
    site.post("DELETE FROM t")
    site.post(*json.loads(site.writes[0].body))
    assert site.rows("SELECT * FROM t") == []
    assert site.rows("SELECT count(*) FROM warm WHERE a = 7") == [(2,)]


@blocking
def test_without_keys_a_lost_response_is_unknown_to_each_member(site: Site) -> None:
    site.create(TABLE)
    site.proxy.script(APPLY, drop_response)
    calls = [*inserts(site, 1, 2, exactly_once=False), *inserts(site, 3)]
    first, second, third = run_as_group(calls)
    assert (type(first), type(second), third) == (OutcomeUnknownError, OutcomeUnknownError, (1, 3))
    assert site.rows("SELECT n FROM t") == [(1,), (2,), (3,)]


@blocking
def test_response_with_missing_results_counts_as_lost(site: Site) -> None:
    def shorten(proxy: Proxy, message: Message) -> Reply:
        proxy.forward(message)
        return Reply(b'HTTP/1.1 200 -\r\nContent-Length: 16\r\n\r\n{"results":[{}]}', True)

    site.create(TABLE)
    site.proxy.script(APPLY, shorten)
    assert run_as_group(inserts(site, 1, 2)) == [(1, 1), (1, 2)]


@blocking
@pytest.mark.parametrize("status", [400, 413])
def test_members_are_sent_separately_if_request_is_rejected(site: Site, status: int) -> None:
    site.create(TABLE)
    site.proxy.script(
        APPLY, lambda *_: Reply(b"HTTP/1.1 %d -\r\nContent-Length: 0\r\n\r\n" % status, True)
    )
    assert sorted(run_as_group(inserts(site, 1, 2))) == [(1, 1), (1, 2)]


@blocking
def test_each_member_keeps_its_values(site: Site) -> None:
    site.create(TABLE)
    good = [b"\0blob", "x'00'", 1e308, -(2**63), "a'; --", None]
    calls = [*inserts(site, "\ud800", 2**63), site.write(INSERT), *inserts(site, *good)]
    surrogate, large, missing, *_ = run_as_group(calls)
    assert isinstance(surrogate, UnicodeEncodeError)
    assert isinstance(large, OverflowError)
    assert isinstance(missing, ProgrammingError)
    assert [n for (n,) in site.rows("SELECT n FROM t ORDER BY id")] == good
    assert len(site.writes) == 1


@blocking
def test_member_is_not_treated_as_external_write(site: Site) -> None:
    site.create(TABLE)
    with closing(pyrqlite.connect(site.url)) as connection:
        connection.admin.track("t")
    site.write(INSERT, [0])()
    before = version(site, "t!")
    first, failed, last = run_as_group(inserts(site, 1, 1, 2))
    assert (first, type(failed), last) == ((1, 2), IntegrityError, (1, 3))
    assert (version(site, "t!"), version(site, "driver")) == (before, 0)


def test_deadline_affects_only_its_member(site: Site) -> None:
    def wait_for_hasty() -> None:
        assert isinstance(hasty.exception(SECONDS), OutcomeUnknownError)

    site.create(TABLE)
    site.proxy.script(APPLY, wrap_action(wait_for_hasty, forward, bool))
    with pytest.MonkeyPatch.context() as patch, gather_writes() as group:
        patch.setattr("pyrqlite._database.group_commit._MIN_TIMEOUT", 0.0)
        hasty = group.add(site.write(INSERT, [1], deadline=2, exactly_once=False))
        patient = group.add(site.write(INSERT, [2], exactly_once=False))
    assert patient.result()[0] == 1


@blocking
def test_ungroupable_writes_do_not_wait_for_group(site: Site) -> None:
    site.create(f"""
        {TABLE};
        CREATE TABLE notes (body);
        CREATE VIRTUAL TABLE words USING fts5(body);
        CREATE TRIGGER copy AFTER INSERT ON notes BEGIN INSERT INTO words VALUES (new.body); END
    """)
    other, locking = site.connect(exactly_once=False), site.connect(autocommit=False)
    capturing = site.connect()

    def with_lock() -> None:
        locking.lock("a name")
        locking.execute("INSERT INTO warm VALUES (5)")
        locking.commit()

    alone: list[tuple[Call, Any]] = [
        (lambda: other.execute(f"{INSERT} RETURNING n", [2]).fetchall(), [(2,)]),
        (lambda: capturing.execute("UPDATE t SET n = 3 RETURNING n").fetchall(), [(3,)]),
        # FTS5 flushes its index at a savepoint, which changes the count.
        (site.write("INSERT INTO words VALUES ('a'), ('b'), ('c')"), (3, 3)),
        (site.write("INSERT INTO notes VALUES ('a'), ('b')"), (2, 2)),
        (site.write(INSERT, ["large" * 10_000]), (1, 2)),
        (with_lock, None),
        (lambda: other.execute("CREATE TABLE more (a)").rowcount, -1),
    ]
    with gather_writes() as group:
        waiting = group.add(site.write("INSERT INTO warm VALUES (4)"))
        assert [group.add(call).result(0) for call, _ in alone] == [
            expected for _, expected in alone
        ]
        assert not waiting.done()
    assert waiting.result()[0] == 1


@blocking
def test_the_writers_of_a_new_process_prepare_together(site: Site) -> None:
    site.post(TABLE)
    with gather_writes(Coalesced) as group:
        futures = list(map(group.add, inserts(site, *range(8))))
    assert sorted(future.result() for future in futures) == [(1, 1 + number) for number in range(8)]
    first, second, *_ = site.proxy.seen
    assert "level=linearizable" in first.target
    assert "level=linearizable" not in second.target


@blocking
@pytest.mark.parametrize("is_lost", [False, True])
def test_insert_returning_only_its_key_joins_group(site: Site, is_lost: bool) -> None:
    def returned(connection: Any, sql: str) -> Any:
        cursor = connection.execute(sql)
        return cursor.fetchall(), [column[0] for column in cursor.description], cursor.rowcount

    writes = [
        "INSERT INTO t (n) VALUES (1) RETURNING id",
        "INSERT OR IGNORE INTO t (n) VALUES (1) RETURNING id",
        "INSERT INTO t VALUES (0, 2) RETURNING t.id AS key, id",
        "REPLACE INTO t VALUES ('-7', 2) RETURNING id",
        "INSERT INTO t (n) SELECT 3 WHERE 0 RETURNING id",
        "INSERT INTO t DEFAULT VALUES RETURNING id",
    ]
    site.create(TABLE)
    site.proxy.script(APPLY, drop_response if is_lost else forward)
    outcomes = run_as_group([partial(returned, site.connect(), sql) for sql in writes])
    with closing(sqlite3.connect(":memory:")) as plain:
        plain.execute(TABLE)
        assert outcomes == [returned(plain, sql) for sql in writes]
    assert is_lost or len(site.proxy.seen) == 1


@blocking
def test_commit_that_checks_foreign_keys_goes_alone(site: Site) -> None:
    site.create(TABLE)
    connections = [site.connect(autocommit=False) for _ in range(2)]
    for number, connection in enumerate(connections):
        connection.execute("INSERT INTO t VALUES (?1, ?1)", [number])
        connection._session.transaction.log.foreign_keys.check_at_commit()

    assert run_as_group([connection.commit for connection in connections]) == [None, None]

    assert len(site.writes) == 2
    assert site.rows("SELECT count(*) FROM t") == [(2,)]
