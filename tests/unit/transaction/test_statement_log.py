"""The statement log records the reads and writes needed to validate a commit."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyrqlite._database.state.transaction_mode import Isolation
from pyrqlite._plan.conflicts.conflict_ranges import READS_ALL, WRITES_ALL, ConflictRange
from pyrqlite._plan.plan import WritePlan, plan
from pyrqlite._protocol.error_mapping import statement_error
from pyrqlite._protocol.messages import WireResult
from pyrqlite._sql.statement import parse
from pyrqlite._transaction.log import read_set as read_set_module
from pyrqlite._transaction.log import statement_log as log_module
from pyrqlite._transaction.log.digest import Digest
from pyrqlite._transaction.log.log_entries import (
    LateError,
    LoggedRead,
    LoggedStatement,
    Source,
    Write,
)
from pyrqlite._transaction.log.read_set import Dependency
from pyrqlite._transaction.log.statement_log import StatementLog
from pyrqlite.errors import (
    IntegrityError,
    OperationalError,
    ProgrammingError,
    SerializationError,
    UniqueConflictError,
)
from tests.support.properties import examples
from tests.support.sqlite_oracle import Database

SCHEMA = Database("CREATE TABLE t(id INTEGER PRIMARY KEY, x)", "CREATE TABLE u(a)").schema


def read(sql: str, time: int, *rows: tuple[Any, ...], follows_writes: bool = False) -> LoggedRead:
    def rows_in(results: Any) -> list[tuple[Any, ...]]:
        return [tuple(row) for row in results[-1].check().values]

    rw_sets = plan(parse(sql), SCHEMA).rw_sets_for([()])
    source = Source.DRY_RUN if follows_writes else Source.COMMITTED
    return LoggedRead(sql, rw_sets, [sql], rows_in, list(rows), time=time, source=source)


def write(sql: str, *, has_result: bool = True) -> Write:
    planned = WritePlan.of(parse(sql), SCHEMA)
    return Write(
        sql,
        planned.rw_sets_for([()]),
        [sql],
        plan=planned,
        source=Source.DRY_RUN if has_result else Source.PIPELINE,
        late_error=LateError.CONFLICT if has_result else LateError.ORIGINAL,
    )


def result(*rows: list[Any], error: str | None = None) -> WireResult:
    return WireResult(["x"], [""], list(rows), None, 0, error)


def make_log(*entries: LoggedRead | Write) -> StatementLog:
    log = StatementLog(Isolation.SERIALIZABLE)
    for entry in entries:
        log.add_write(entry) if isinstance(entry, Write) else log.add_read(entry)
    return log


def possibly_stale_after(log: StatementLog, time: int, *newer: list[Any]) -> list[LoggedStatement]:
    """Return the possibly stale entries after a probe at `time` finds these (range, version) pairs."""
    log.read_set.advance(log.read_set.version_query(), result(*newer), time)
    return log.read_set.possibly_stale(Dependency.OBSERVED)


def test_all_conflict_ranges_have_the_earliest_time_until_a_probe_moves_it() -> None:
    log = make_log(read("SELECT * FROM t WHERE id = 1", 5), read("SELECT * FROM t WHERE id = 2", 3))
    assert log.asserted() == {"t!": 3, "t:1": 3, "t:2": 3, WRITES_ALL: 3}
    assert not log.read_set.has_consistent_snapshot
    assert possibly_stale_after(log, 8, ["t:1", 4]) == []  # that write came before the read
    assert set(log.asserted().values()) == {8}
    assert log.read_set.has_consistent_snapshot


def test_probe_does_not_advance_later_reads() -> None:
    log = make_log(read("SELECT * FROM t WHERE id = 1", 5))
    probe = log.read_set.version_query()
    log.add_read(read("SELECT * FROM u", 6))  # from another task
    log.read_set.advance(probe, result(), 9)
    assert log.asserted()[ConflictRange("u*")] <= 6


def test_too_many_conflict_ranges_collapse_to_reads_all(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(read_set_module, "_MAX_ASSERTED", 2)
    log = make_log(read("SELECT * FROM t WHERE id IN (1, 2)", 5))
    assert log.asserted() == {READS_ALL: 5, WRITES_ALL: 5}


def test_entries_in_changed_ranges_are_possibly_stale() -> None:
    one, other = read("SELECT * FROM t WHERE id = 1", 5), read("SELECT * FROM u", 5)
    log = make_log(one, other)
    assert possibly_stale_after(log, 6, ["t:2", 6]) == []
    assert possibly_stale_after(log, 7, ["t:1", 7]) == [one]
    assert possibly_stale_after(log, 8, [WRITES_ALL, 8]) == [one, other]
    log.read_set.mark_revalidated([one], 8)
    assert possibly_stale_after(log, 9) == [other]


def test_all_entries_are_possibly_stale_after_a_restore() -> None:
    entry = read("SELECT * FROM u", 5)
    assert possibly_stale_after(make_log(entry), 4) == [entry]


def test_compaction_keeps_conflict_ranges(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_module, "_MAX_READ_ONLY_ENTRIES", 0)
    log = make_log(read("SELECT * FROM u", 5, (1,), (2,)))
    assert log.entries == []
    assert log.asserted() == {"u*": 5, WRITES_ALL: 5}
    assert possibly_stale_after(log, 6, ["t*", 6]) == []
    assert possibly_stale_after(log, 7, ["u*", 7]) == [log.compacted]


def test_result_comparison() -> None:
    seen = read("SELECT x FROM t WHERE id = 1", 5, (1,), (2,))
    seen.compare([result([2], [1])])
    for other in (result([1]), result([1], [2.0]), result(error="no such table: t")):
        with pytest.raises(SerializationError, match="SELECT x FROM t"):
            seen.compare([other])
    seen = read("SELECT x FROM t ORDER BY x", 5, (1,), (2,))
    seen.is_ordered = True
    with pytest.raises(SerializationError):
        seen.compare([result([2], [1])])


def test_own_writes_change_what_is_read() -> None:
    log = make_log(write("UPDATE t SET x = 1 WHERE id = 3"))
    assert [log.has_changed(plan(parse(sql), SCHEMA).rw_sets_for([()]).read_set) for sql in (
        "SELECT * FROM t WHERE id = 3", "SELECT * FROM t", "SELECT * FROM t WHERE id = 4", "SELECT * FROM u"
    )] == [True, True, False, False]  # fmt: skip
    log.add_write(write("CREATE TABLE v(a)"))
    assert log.has_changed(frozenset({ConflictRange("u*")}))


def test_read_inherits_dependencies_of_an_unobserved_write() -> None:
    update = write("UPDATE t SET x = (SELECT max(a) FROM u) WHERE id = 1", has_result=False)
    log = make_log(update, read("SELECT * FROM t WHERE id = 1", 5, follows_writes=True))
    assert log.asserted() == {"t!": 5, "t:1": 5, "t*": 5, "u*": 5, WRITES_ALL: 5}


def test_savepoint_rollback_discards_writes_but_keeps_reads() -> None:
    log = make_log(write("INSERT INTO t VALUES (1, 1)"))
    log.savepoint("Inner")
    log.add_write(write("INSERT INTO u VALUES (1)"))
    log.add_read(read("SELECT * FROM u", 5))
    log.rollback_to("inner")
    assert log.write_set == {"t*", "t:1"}
    assert len(log.read_set.entries(Dependency.OBSERVED)) == 1
    log.release("INNER")
    with pytest.raises(ProgrammingError, match="no such savepoint"):
        log.rollback_to("inner")


@pytest.mark.parametrize(
    ("has_result", "text", "kind"),
    [
        (True, "UNIQUE constraint failed: t.id", UniqueConflictError),
        (False, "UNIQUE constraint failed: t.id", IntegrityError),
        (True, "database or disk is full", OperationalError),
    ],
)
def test_failures_on_the_server(has_result: bool, text: str, kind: type[Exception]) -> None:
    insert = write("INSERT INTO t VALUES (1, 1)", has_result=has_result)
    insert.check([result()])
    with pytest.raises(kind) as caught:
        insert.check([result(error=text)])
    assert caught.type is kind


VALUES = st.sampled_from([None, 0, 1, 1.0, "1", b"1", "", b"", "\udcff", 2**63 - 1, float("inf")])
ROWS = st.lists(st.lists(VALUES, max_size=2).map(tuple), max_size=3)


@examples(100)
@given(ROWS, ROWS, st.booleans())
def test_digests_are_equal_if_the_rows_are(
    rows: list[Any], others: list[Any], is_large: bool
) -> None:
    for again in (others, rows[::-1], rows * 3):
        assert Digest.of(rows, is_ordered=True, is_large=is_large).matches(again) == (
            repr(rows) == repr(again)
        )
        assert Digest.of(rows, is_large=is_large).matches(again) == (
            sorted(map(repr, rows)) == sorted(map(repr, again))
        )


@pytest.mark.parametrize(
    ("message", "is_validated"),
    [("database or disk is full", False), ("database disk image is malformed", True)],
)
def test_only_an_error_that_data_can_cause_is_validated(message: str, is_validated: bool) -> None:
    log = StatementLog(Isolation.SERIALIZABLE)
    log.add_error(read("SELECT x FROM t", 1), statement_error(message))
    assert bool(log.asserted()) == is_validated
