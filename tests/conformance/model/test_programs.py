"""A short run of the model checker."""

from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from itertools import count, islice
from unittest import mock

import apsw
import pytest

from pyrqlite._database.state.session import Session
from pyrqlite._plan.conflicts.conflict_ranges import ConflictRange
from pyrqlite._plan.determinism.row_order.scan_order import Loop, ScanOrder, StandaloneQuery
from pyrqlite._protocol.messages import WireResult
from pyrqlite._sandbox import key_sets
from pyrqlite._sandbox.loaded_predicates import LoadedPredicates
from pyrqlite._transaction import independent_batches
from pyrqlite._transaction.log.log_entries import LoggedStatement
from pyrqlite._transaction.log.next_keys import NextKeys
from pyrqlite._transaction.statements import first_write, transaction_write
from pyrqlite._transaction.validation import reader_snapshot
from pyrqlite._transaction.workspace.large_values import LargeValues
from pyrqlite._transport.sans_io import Flow
from tests.conformance.model.histories import (
    random_program,
    reader_program,
    small_programs,
    with_replica,
)
from tests.conformance.model.jobs import batch_program, job_program
from tests.conformance.model.large_tables import large_program, tied_program
from tests.conformance.model.low_limits import PATHS
from tests.conformance.model.program import Difference, Mode, Program
from tests.conformance.model.search import Checker, refuses_too_much
from tests.support.generators.steps import Call, NewKeys, Step
from tests.support.properties import SCALE


def run_programs(checker: Checker, programs: Iterable[Program]) -> Counter[str]:
    """Fail at the first difference from SQLite. Return how often each event occurred."""
    counts: Counter[str] = Counter()
    for program in programs:
        if difference := checker.difference(program, counts):
            pytest.fail(checker.report(program, difference), pytrace=False)
    assert not refuses_too_much(counts), counts
    return counts


def expect_no_difference(checker: Checker, programs: Iterable[Program]) -> Counter[str]:
    """Run programs with several clients, some of whose transactions must conflict."""
    counts = run_programs(checker, programs)
    assert counts["commits"] > counts["conflicts"] > 0
    return counts


@pytest.mark.parametrize(
    ("checker", "programs"),
    [
        ("embedded", 10),
        pytest.param("rqlited", 6, marks=pytest.mark.rqlited),
        pytest.param("cluster", 4, marks=pytest.mark.cluster),
    ],
    indirect=["checker"],
)
@pytest.mark.every_case
def test_random_programs(checker: Checker, programs: int) -> None:
    counts = expect_no_difference(checker, map(random_program, range(round(programs * SCALE))))

    for fault in "lost responses", "untracked writes", "rivals before a commit":
        assert counts[fault] > 0, counts


@pytest.mark.parametrize(
    "checker", ["embedded", pytest.param("rqlited", marks=pytest.mark.rqlited)], indirect=True
)
@pytest.mark.every_case
@pytest.mark.slow
def test_large_tables(checker: Checker) -> None:
    expect_no_difference(checker, map(large_program, range(round(6 * SCALE))))


@pytest.mark.parametrize(
    "checker", ["embedded", pytest.param("rqlited", marks=pytest.mark.rqlited)], indirect=True
)
def test_tied_writes(checker: Checker) -> None:
    counts = run_programs(checker, map(tied_program, range(round(6 * SCALE))))

    assert counts["commits"] > 0


def test_tied_writes_reveal_a_tie_breaker_that_ignores_the_plan(checker: Checker) -> None:
    def in_key_order(queries: Sequence[StandaloneQuery], *_: object) -> tuple[ScanOrder, ...]:
        tables = (query.relations[0].table for query in queries)
        return tuple((Loop(0, table.name, ()),) if table else () for table in tables)

    with mock.patch("pyrqlite._plan.plan.scan_orders", in_key_order):
        assert any(checker.difference(tied_program(seed)) for seed in range(6))


def test_rows_and_keys_that_come_with_a_lock(
    checker: Checker, monkeypatch: pytest.MonkeyPatch
) -> None:
    take = NextKeys.take
    keys = []

    def record_key(next_keys: NextKeys, session: Session, query: str) -> WireResult | None:
        keys.append(take(next_keys, session, query))
        return keys[-1]

    lock_and_fetch = mock.Mock(wraps=first_write._lock_and_fetch)
    monkeypatch.setattr(first_write, "_lock_and_fetch", lock_and_fetch)
    monkeypatch.setattr(NextKeys, "take", record_key)

    programs = map(random_program, count(100))
    locking = (program for program in programs if program.modes[0] in ("sqlite3", "facade"))
    run_programs(checker, islice(locking, round(6 * SCALE)))

    assert any(key is not None for key in keys)
    assert any(call.args[2] for call in lock_and_fetch.call_args_list), "no row was looked up"


def test_imports_in_chunks(checker: Checker) -> None:
    paths = [
        (key_sets, "merged_predicate"),
        (transaction_write, "_write_slices"),
        (independent_batches, "_may_mix_keys"),
        (independent_batches, "_is_overwrite"),
    ]
    with ExitStack() as stack:
        spies = [
            stack.enter_context(mock.patch.object(module, name, wraps=getattr(module, name)))
            for module, name in paths
        ]
        counts = run_programs(
            checker, (batch_program(seed, 50) for seed in range(round(10 * SCALE)))
        )

    assert counts["commits"] > 0
    assert [spy.called for spy in spies] == [True] * len(paths)


def test_imports_reveal_unchecked_duplicates_between_chunks(checker: Checker) -> None:
    def accept(*_: object) -> Flow[bool]:
        yield from ()
        return True

    with mock.patch.object(independent_batches.IndependentBatches, "_copy", accept):
        assert any(checker.difference(batch_program(seed, 50)) for seed in range(30))


@pytest.mark.parametrize(
    ("checker", "has_replica"),
    [
        ("embedded", False),
        ("embedded", True),
        pytest.param("rqlited", False, marks=pytest.mark.rqlited),
        pytest.param("cluster", False, marks=pytest.mark.cluster),
    ],
    indirect=["checker"],
)
def test_jobs_with_low_limits(checker: Checker, has_replica: bool) -> None:
    programs = [job_program(seed, 60) for seed in range(max(8, round(8 * SCALE)))]
    if has_replica:
        programs = [with_replica(program, seed) for seed, program in enumerate(programs)]

    counts = expect_no_difference(checker, programs)

    assert [path for path in PATHS if not counts[path]] == []


def test_programs_with_stand_ins(checker: Checker) -> None:
    seeds = range(max(8, round(8 * SCALE)))
    programs = (random_program(seed, 60)._replace(stand_ins=True) for seed in seeds)

    counts = expect_no_difference(checker, programs)

    assert counts["fetches with stand-ins"] > counts["reads of stand-ins"] > 0


def test_programs_reveal_a_stand_in_that_is_read(checker: Checker) -> None:
    programs = (random_program(seed, 60)._replace(stand_ins=True) for seed in range(30))

    with mock.patch.object(LargeValues, "require", return_value=[]):
        assert any(map(checker.difference, programs))


def test_jobs_reveal_a_page_that_ignores_changed_rows(checker: Checker) -> None:
    with mock.patch.object(LoadedPredicates, "_unchanged", return_value=1000):
        assert any(checker.difference(job_program(seed, 60)) for seed in range(30))


@pytest.mark.parametrize(
    "checker", ["embedded", pytest.param("rqlited", marks=pytest.mark.rqlited)], indirect=True
)
def test_readers_whose_results_change(checker: Checker) -> None:
    counts = run_programs(checker, map(reader_program, range(round(6 * SCALE))))

    assert counts["conflicts"] > 0


def test_readers_reveal_a_search_that_checks_only_its_bucket(checker: Checker) -> None:
    def own_ranges(entry: LoggedStatement) -> frozenset[ConflictRange]:
        return entry.rw_sets.read_set

    with mock.patch.object(reader_snapshot, "_ranges_at_any_time", own_ranges):
        assert any(checker.difference(reader_program(seed)) for seed in range(30))


def test_large_tables_reveal_a_sandbox_without_statistics(checker: Checker) -> None:
    with mock.patch("pyrqlite._sql.planner_statistics.Statistics.inserts", return_value=()):
        assert any(checker.difference(large_program(seed)) for seed in range(6))


def test_conflict_of_a_lone_client_is_a_difference(checker: Checker) -> None:
    setup = ("CREATE TABLE t (id INTEGER PRIMARY KEY, n); INSERT INTO t VALUES (1, 0)",)
    steps = (
        Step(0, "execute", "UPDATE t SET n = n + 1 WHERE id = 1"),
        Step(0, "execute", "SELECT n FROM t WHERE id = 1"),
        Step(0, "commit", pause=0.05),
    )
    with mock.patch("pyrqlite._transaction.log.digest.Digest.matches", return_value=False):
        difference = checker.difference(Program(setup, steps, ("read committed",)))
    assert difference is not None
    assert difference.kind == "conflict of a lone client"


@pytest.mark.slow
def test_small_histories(checker: Checker) -> None:
    expect_no_difference(checker, islice(small_programs(), 0, None, max(1, round(499 / SCALE))))


def test_pipeline_after_restore_without_key_table(checker: Checker) -> None:
    def insert(tag: int) -> Step:
        keys = NewKeys("t", (tag,), f"INSERT INTO t VALUES (new_key(0), {tag})")
        return Step(0, "execute", f"INSERT INTO t (tag) VALUES ({tag})", (), keys)

    steps = (
        *(Step(0, "executescript", "DELETE FROM t"), Step(0, "backup")),
        *(insert(1), Step(0, "commit"), insert(2), Step(0, "commit"), Step(0, "restore")),
        insert(3)._replace(call="pipeline"),
    )
    program = Program(("CREATE TABLE t (id INTEGER PRIMARY KEY, tag)",), steps, ("serializable",))
    assert checker.difference(program) is None


def test_trigger_refuses_a_pipeline_that_is_replayed(checker: Checker) -> None:
    setup = (
        "CREATE TABLE t (id INTEGER PRIMARY KEY)",
        "CREATE TRIGGER quota BEFORE INSERT ON t BEGIN SELECT RAISE(ABORT, 'full'); END",
    )
    script = "INSERT INTO t VALUES (1); DELETE FROM t WHERE id IN (SELECT id FROM t LIMIT 1)"
    program = Program(setup, (Step(0, "pipeline", script),), ("serializable",))
    assert checker.difference(program) is None


def test_failed_batch_of_the_facade_keeps_its_first_rows(checker: Checker) -> None:
    batch = Step(0, "executemany", "INSERT INTO t VALUES (?)", [(1,), (1,)])
    steps = (batch, Step(0, "commit"), Step(0, "execute", "SELECT * FROM t"))
    assert checker.difference(Program(("CREATE TABLE t (n UNIQUE)",), steps, ("facade",))) is None


def test_changes_survives_commit_in_sqlite3_mode(checker: Checker) -> None:
    insert = Step(0, "execute", "INSERT INTO t VALUES (changes())")
    steps = (insert, Step(0, "commit")) * 2
    assert checker.difference(Program(("CREATE TABLE t (n)",), steps, ("sqlite3",))) is None


def test_returning_all_columns_after_outside_ddl(checker: Checker) -> None:
    steps = (
        Step(0, "execute", "INSERT INTO t VALUES (1)"),
        Step(0, "execute", "INSERT INTO t VALUES (2)"),
        Step(0, "shell", "ALTER TABLE t ADD extra DEFAULT 4"),
        Step(0, "begin"),
        Step(0, "execute", "INSERT INTO t (id) VALUES (7) RETURNING *"),
    )
    program = Program(("CREATE TABLE t (id INTEGER PRIMARY KEY)",), steps, ("autocommit",))
    assert checker.difference(program) is None


def test_returning_all_columns_of_a_dry_run_after_outside_ddl(checker: Checker) -> None:
    steps = (
        Step(0, "executescript", "INSERT INTO t VALUES (1)"),
        Step(0, "shell", "ALTER TABLE t ADD extra DEFAULT 4"),
        Step(0, "execute", "UPDATE t SET id = (SELECT count(*) FROM t) RETURNING *"),
    )
    program = Program(("CREATE TABLE t (id INTEGER PRIMARY KEY)",), steps, ("serializable",))
    assert checker.difference(program) is None


def test_rowid_is_consistent_with_earlier_results(checker: Checker) -> None:
    steps = (
        Step(0, "begin"),
        Step(0, "execute", "INSERT INTO t VALUES ('a')"),
        Step(0, "execute", "SELECT count(*) FROM done"),
        Step(1, "executescript", "INSERT INTO done VALUES (1); INSERT INTO t VALUES ('b')"),
        Step(0, "execute", "INSERT INTO t VALUES ('c')", (), None, True),
    )
    setup = ("CREATE TABLE t (name)", "CREATE TABLE done (n)")
    assert checker.difference(Program(setup, steps, ("serializable", "autocommit"))) is None


@pytest.mark.parametrize(
    "checker", ["embedded", pytest.param("rqlited", marks=pytest.mark.rqlited)], indirect=True
)
@pytest.mark.parametrize("mode", ["serializable", "read committed"])
def test_reservation_moves_key_reported_by_dry_run(checker: Checker, mode: Mode) -> None:
    def insert(client: int, tag: int) -> Step:
        keys = NewKeys("t", (tag,), f"INSERT INTO t VALUES (new_key(0), {tag})")
        return Step(client, "execute", f"INSERT INTO t (tag) VALUES ({tag})", (), keys, True)

    # After a write that may set keys, the driver reserves none.
    steps = (
        Step(0, "execute", "UPDATE t SET id = id + 1"),
        *(insert(0, 1), insert(1, 2), Step(0, "commit")),
    )
    setup = ("CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, tag)",)
    assert checker.difference(Program(setup, steps, (mode, mode))) is None


def test_ddl_is_consistent_with_earlier_results(checker: Checker) -> None:
    steps = (
        Step(0, "begin"),
        Step(0, "execute", "SELECT name FROM t WHERE id = 2"),
        Step(1, "executescript", "UPDATE t SET name = 'b' WHERE id = 2"),
        Step(0, "execute", "CREATE UNIQUE INDEX i ON t (name)"),
    )
    setup = (
        "CREATE TABLE t (id INTEGER PRIMARY KEY, name)",
        "INSERT INTO t VALUES (1, 'a'), (2, 'a')",
    )
    assert checker.difference(Program(setup, steps, ("serializable", "autocommit"))) is None


@pytest.mark.parametrize("earlier_inserts", [0, 2], ids=["new range", "old range"])
@pytest.mark.parametrize("removal", [Step(1, "execute", "DELETE FROM t"), Step(0, "restore")])
@pytest.mark.parametrize("mode", ["serializable", "sqlite3"])
def test_new_key_does_not_collide_with_row_already_read(
    checker: Checker, mode: Mode, removal: Step, earlier_inserts: int
) -> None:
    def insert(tag: int) -> Step:
        keys = NewKeys("t", (tag,), f"INSERT INTO t VALUES (new_key(0), {tag})")
        return Step(0, "execute", f"INSERT INTO t (tag) VALUES ({tag})", (), keys, True)

    steps = (
        *(step for tag in range(earlier_inserts) for step in (insert(tag), Step(0, "commit"))),
        Step(0, "backup"),
        Step(1, "execute", f"INSERT INTO t VALUES ({earlier_inserts + 1}, 8)"),
        *(Step(0, "begin"), Step(0, "execute", "SELECT * FROM t"), removal, insert(9)),
    )
    setup = ("CREATE TABLE t (id INTEGER PRIMARY KEY, tag)",)
    assert checker.difference(Program(setup, steps, (mode, "autocommit"))) is None


@pytest.mark.parametrize("key", [1, 9], ids=["a row", "no row"])
@pytest.mark.parametrize(
    "first", ["SELECT 1", "SELECT n FROM t WHERE id = 2", "UPDATE t SET n = 5 WHERE id = {}"]
)
@pytest.mark.parametrize("reads_first", [False, True])
def test_a_transaction_sees_one_set_of_columns(
    checker: Checker, reads_first: bool, first: str, key: int
) -> None:
    steps = (
        Step(1, "execute", "UPDATE t SET n = 0 WHERE id = 1"),
        Step(0, "begin"),
        *[Step(0, "execute", "SELECT n FROM t WHERE id = 3")] * reads_first,
        Step(0, "execute", first.format(key)),
        Step(0, "execute", f"SELECT * FROM t WHERE id = {key}"),
        Step(1, "execute", "ALTER TABLE t ADD extra DEFAULT 4"),
        Step(0, "execute", "SELECT * FROM t WHERE id = 2"),
    )
    setup = ("CREATE TABLE t (id INTEGER PRIMARY KEY, n)", "INSERT INTO t VALUES (1, 1), (2, 2)")
    assert checker.difference(Program(setup, steps, ("serializable", "autocommit"))) is None


def test_dry_run_key_is_consistent_with_earlier_results(checker: Checker) -> None:
    keys = NewKeys("t", (9,), "INSERT INTO t VALUES (new_key(0), 9)")
    steps = (
        Step(1, "execute", "INSERT INTO t VALUES (1, 1)"),
        Step(0, "backup"),
        Step(1, "executescript", "INSERT INTO t VALUES (2, 2); INSERT INTO other VALUES (1)"),
        Step(0, "begin"),
        Step(0, "execute", "UPDATE t SET tag = 5 WHERE id = 1"),
        Step(0, "execute", "SELECT * FROM other"),
        Step(1, "restore"),
        Step(0, "execute", "INSERT INTO t (tag) VALUES (9)", (), keys, True),
    )
    setup = ("CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, tag)", "CREATE TABLE other (n)")
    assert checker.difference(Program(setup, steps, ("sqlite3", "autocommit"), fk=False)) is None


@pytest.mark.parametrize("verb", ["INSERT", "INSERT OR IGNORE"])
def test_another_client_may_get_the_key_of_an_undone_row(checker: Checker, verb: str) -> None:
    def insert(client: int, tag: int) -> Step:
        keys = NewKeys("t", (tag,), f"{verb} INTO t VALUES (new_key(0), {tag})")
        return Step(client, "execute", f"{verb} INTO t (tag) VALUES ({tag})", (), keys)

    steps = (
        *(Step(0, "begin"), Step(0, "execute", "SAVEPOINT s"), insert(0, 1)),
        *(Step(0, "execute", "ROLLBACK TO s"), Step(0, "execute", "INSERT INTO u VALUES (1)")),
        *(insert(1, 3)._replace(call="queue"), Step(0, "commit")),  # ignores the lock
    )
    setup = ("CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, tag)", "CREATE TABLE u (n)")
    counts: Counter[str] = Counter()
    assert checker.difference(Program(setup, steps, ("sqlite3", "autocommit")), counts) is None
    assert counts["reused keys"] == 1, counts


def _insert(client: int, tag: int, verb: str = "INSERT") -> Step:
    keys = NewKeys("t", (tag,), f"{verb} INTO t (id, tag) VALUES (new_key(0), {tag})")
    return Step(client, "execute", f"{verb} INTO t (tag) VALUES ({tag})", (), keys, True)


def test_an_undone_insert_counts_as_the_first(checker: Checker) -> None:
    steps = (
        *(step for tag in range(4) for step in (_insert(0, tag), Step(0, "commit"))),
        *(Step(0, "begin"), Step(0, "execute", "SAVEPOINT s"), _insert(0, 4)),
        *(Step(0, "execute", "ROLLBACK TO s"), Step(1, "execute", "INSERT INTO t VALUES (900, 9)")),
        *(_insert(0, 5), Step(0, "commit")),
    )
    setup = ("CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, tag)",)
    assert checker.difference(Program(setup, steps, ("read committed", "autocommit"))) is None


def test_the_next_key_of_an_earlier_state_must_not_be_committed(checker: Checker) -> None:
    steps = (
        Step(0, "execute", "UPDATE t SET tag = 0 WHERE id = 7"),
        Step(0, "execute", "SELECT * FROM t ORDER BY tag LIMIT 1"),
        Step(1, "queue", "INSERT INTO t VALUES (900, 900)"),
        *(_insert(0, 2, "INSERT OR IGNORE"), Step(0, "commit")),
    )
    setup = ("CREATE TABLE t (id INTEGER PRIMARY KEY, tag)", "INSERT INTO t VALUES (1, 1)")
    program = Program(setup, steps, ("sqlite3", "autocommit"))
    counts: Counter[str] = Counter()
    assert checker.difference(program, counts) is None
    assert counts["outdated keys"] == counts["conflicts"] == 1, counts
    with mock.patch(
        "pyrqlite._transaction.log.statement_log.StatementLog.asserted", return_value={}
    ):
        difference = checker.difference(program)
    assert difference
    assert difference.kind == "order of keys"


def test_new_row_has_externally_added_column(checker: Checker) -> None:
    steps = (
        *(_insert(0, 1), Step(0, "commit"), _insert(0, 2), Step(0, "commit")),
        Step(1, "shell", "ALTER TABLE t ADD COLUMN extra DEFAULT 4"),
        *(_insert(0, 3), Step(0, "execute", "SELECT * FROM t WHERE id = 3")),
    )
    setup = ("CREATE TABLE t (id INTEGER PRIMARY KEY, tag)",)
    assert checker.difference(Program(setup, steps, ("serializable", "autocommit"))) is None


@pytest.mark.parametrize("source", ["t", "v"])
@pytest.mark.parametrize("call", ["shell", "execute"])
@pytest.mark.parametrize(
    "last", ["INSERT INTO u VALUES (1)", "SELECT name FROM pragma_table_info('t') ORDER BY cid"]
)
def test_column_names_are_part_of_the_result(
    checker: Checker, source: str, call: Call, last: str
) -> None:
    steps = (
        *(Step(0, "begin"), Step(0, "execute", f"SELECT * FROM {source}")),
        Step(1, call, "ALTER TABLE t RENAME COLUMN old TO new"),
        *(Step(0, "execute", last), Step(0, "commit")),
    )
    setup = (
        "CREATE TABLE t (id INTEGER PRIMARY KEY, old)",
        "CREATE VIEW v AS SELECT * FROM t",
        "CREATE TABLE u (n)",
    )
    assert checker.difference(Program(setup, steps, ("serializable", "autocommit"))) is None


@pytest.mark.parametrize("recurs", [False, True])
def test_other_sqlite_version_excuses_only_reproducible_differences(recurs: bool) -> None:
    found = Difference("rows", "")
    runs = iter([found, None, found if recurs else None])
    checker = Checker("embedded")
    checker._other_apsw = apsw
    with mock.patch.object(checker, "_difference", side_effect=lambda *_: next(runs)):
        assert checker.difference(Program((), (), ())) is (None if recurs else found)


@pytest.mark.parametrize(
    "checker", ["embedded", pytest.param("rqlited", marks=pytest.mark.rqlited)], indirect=True
)
@pytest.mark.parametrize(
    "removal",
    [Step(0, "restore"), Step(0, "shell", "ALTER TABLE t DROP COLUMN extra")],
    ids=["restore", "drop"],
)
@pytest.mark.parametrize("fk", [False, True])
def test_update_after_a_read_that_finds_a_column_removed(
    checker: Checker, removal: Step, fk: bool
) -> None:
    steps = (
        Step(0, "shell", "ALTER TABLE t ADD COLUMN extra"),
        Step(0, "begin"),
        Step(0, "execute", "SELECT * FROM missing WHERE id = 3"),  # reloads the schema
        removal,
        Step(0, "execute", "SELECT * FROM t WHERE id = 1 AND n > 0 ORDER BY n, id"),
        Step(0, "execute", "UPDATE t SET n = 5 WHERE id = 1"),
        Step(0, "commit"),
    )
    setup = ("CREATE TABLE t (id INTEGER PRIMARY KEY, n REAL)", "INSERT INTO t VALUES (1, 2)")
    assert checker.difference(Program(setup, steps, ("autocommit",), fk=fk)) is None
