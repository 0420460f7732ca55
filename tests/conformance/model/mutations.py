"""Deliberate bugs in the driver, and the programs that expose them."""

from collections.abc import Callable, Generator
from contextlib import nullcontext
from typing import Any, NamedTuple, cast
from unittest import mock

from pyrqlite import SerializationError
from pyrqlite._database.state.cursor_result import CursorResult
from pyrqlite._plan.conflicts.conflict_ranges import has_buckets
from pyrqlite._plan.conflicts.read_write_sets import ReadWriteSets
from pyrqlite._sql import tree
from pyrqlite._transaction.log.statement_log import StatementLog
from tests.conformance.model.program import Mode, Program
from tests.conformance.model.races import NOISE
from tests.support.generators.steps import Call, NewKeys, Rival, Step


class Mutation(NamedTuple):
    target: str  # in `pyrqlite`
    replacement: object
    witness: Program  # a short program that needs the rule

    def applied(self) -> Any:
        return mock.patch(f"pyrqlite.{self.target}", self.replacement)


def returns(value: object) -> Callable[..., object]:
    return lambda *_, **__: value


def flow_returns(value: object) -> Callable[..., object]:
    def flow(*_: object, **__: object) -> Generator[None, None, object]:
        yield from ()
        return value

    return flow


def row_by_row(
    session: Any, transaction: Any, split: Any, parameter_sets: Any, run: Any
) -> Generator[Any, Any, object]:
    found = yield from run(split.query, [split.query_values(parameter_sets[0])])
    for row in found.rows:
        write, values = split.write(parameter_sets[0], [row], len(row))
        yield from run(write, [values])
    return CursorResult(rowcount=len(found.rows))


def volatile_after_subquery(*, on_target: bool) -> Callable[..., bool]:
    """Return a `shows_volatile` that exempts too many tables from the commit's recheck.

    If a write has a volatile trigger and a subquery, all tables that it changes are exempt.
    `on_target` selects subqueries on the write's own table, rather than on other tables.
    """
    original = StatementLog.shows_volatile

    def shows_volatile(log: StatementLog, rw_sets: ReadWriteSets) -> bool:
        for write in log.writes:
            root = write.plan.statement.tree
            if not (write.plan.trigger_inputs.has_rows and isinstance(root, tree.Write)):
                continue
            sources = {source.name.folded for source in root.walk(tree.TableRef)}
            target = {root.target.name.folded}
            matches = sources == target if on_target else bool(sources - target)
            if matches and write.rw_sets.written & rw_sets.tables:
                return True
        return original(log, rw_sets)

    return shows_volatile


def untracked_change_after(write: str) -> Program:
    """Build a program that reads `t` after an audited write, and then meets an external write."""
    program = history(
        "serializable", f"0 {write}", "0 SELECT sum(n) FROM t", f"shell {RAISE}", "0 commit"
    )

    # Two random triggers keep the write out of the sandbox, so that the read needs a dry run.
    body = "AFTER UPDATE ON t BEGIN INSERT INTO noise VALUES ('t', random()); END"
    audits = (f"CREATE TRIGGER a {body}", f"CREATE TRIGGER b {body}")
    return program._replace(setup=(*SETUP, NOISE, *audits), tracks=False)


def make_race_program(own: str, rival: str, *ddl: str) -> Program:
    """Build a program whose rival writes between the commit's recheck and its write request."""
    program = history(
        "serializable", f"1 {WORD}", f"0 {own}", "0 DELETE FROM word WHERE name = 'a'"
    )
    commit = Step(0, "commit", pause=0.05, rival=Rival(2, rival))
    return program._replace(setup=(*SETUP, *ddl), steps=(*program.steps, commit))


def history(mode: Mode, *lines: str) -> Program:
    """Build a program from lines such as "0 begin". Client 0 uses `mode`, and client 1 autocommit."""
    steps: list[Step] = []
    for tag, line in enumerate(lines):
        who, sql = line.split(" ", 1)
        if who == "shell":
            steps.append(Step(0, "shell", sql))
        elif sql.startswith("add"):
            table = sql.partition(" to ")[2] or "t"
            with_key = f"INSERT INTO {table} (id, tag) VALUES (new_key(0), {tag})"
            insert = f"INSERT INTO {table} (tag) VALUES ({tag})"
            keys = NewKeys(table, (tag,), with_key)
            steps.append(Step(int(who), "execute", insert, (), keys, True))
        elif sql == "immediate":
            steps.append(Step(int(who), "begin", sql))
        elif sql.islower():
            steps.append(Step(int(who), cast(Call, sql)))
        else:
            steps.append(Step(int(who), "execute", sql, rereads=RAISE if sql == GET else ""))
    return Program(SETUP, tuple(steps), (mode, "autocommit"))


SETUP = (
    "CREATE TABLE t (id INTEGER PRIMARY KEY, n INT, tag INT)",
    "CREATE TABLE word (name TEXT PRIMARY KEY)",
    "CREATE TABLE link (id INTEGER PRIMARY KEY, next REFERENCES link)",
    "INSERT INTO t (n) VALUES (1), (2)",
)
GET, RAISE = "SELECT n FROM t WHERE id = 1", "UPDATE t SET n = n + 1 WHERE id = 1"
WORD, ROWID = "INSERT INTO word VALUES ('a')", "SELECT last_insert_rowid() AS id"
STALE_READ = history("serializable", f"0 {GET}", f"0 {WORD}", f"1 {RAISE}", "0 commit")
CLAIM = "UPDATE t SET tag = n WHERE id = (SELECT id FROM t ORDER BY id LIMIT 1)"
MINE, FILL = "0 CREATE TEMP TABLE mine (k, v)", "0 INSERT INTO mine SELECT id, n FROM t"
TRANSACTION = "_transaction.transaction.Transaction"
MUTATIONS = {
    "unknown is unknown": Mutation(
        "_database.state.connection_state.ConnectionState.defer_rowid",
        returns(None),
        history("serializable", "0 add", f"0 {WORD}", f"0 {ROWID}"),
    ),
    "keys follow time": Mutation(
        "_database.writes.key_reservation.key_to_follow",
        flow_returns(0),
        history(
            "serializable",
            *["0 add", "0 commit"] * 4,
            "shell INSERT INTO t (id) VALUES (900)",
            "0 add",
        ),
    ),
    "a write holds for its schema": Mutation(
        "_database.schema_loader.fingerprint",
        returns(None),
        history(
            "serializable",
            f"1 {RAISE}",
            "0 SELECT * FROM t",
            f"0 {WORD}",
            "shell ALTER TABLE t ADD COLUMN x",
            "0 commit",
        ),
    ),
    "a restore ends transactions": Mutation(
        "_database.system_tables.version_table.raise_watermark",
        lambda clock: ["DELETE FROM _pyrqlite_versions WHERE ? < 0", clock.next()],
        history(
            "serializable",
            f"1 {RAISE}",
            "0 backup",
            f"1 {RAISE}",
            f"0 {GET}",
            f"0 {WORD}",
            "0 restore",
            "1 UPDATE t SET n = 7 WHERE id = 2",
            "0 commit",
        ),
    ),
    "observed results are compared": Mutation(
        "_transaction.log.digest.Digest.matches",
        returns(True),
        history("serializable", f"0 {RAISE} RETURNING n", f"1 {RAISE}", "0 commit"),
    ),
    "own rows are validated": Mutation(
        "_transaction.statements.transaction_read.validates_own_rows",
        returns(False),
        history("read committed", f"0 {RAISE}", f"0 {GET}", f"1 {RAISE}", "0 commit"),
    ),
    "a change drops the copy of a table": Mutation(
        "_transaction.log.row_cache.CachedRows.is_valid",
        returns(True),
        history(
            "autocommit",
            "0 begin",
            f"0 {RAISE}",
            "1 DELETE FROM t WHERE id = 2",
            "1 INSERT INTO word VALUES ('b')",
            "0 SELECT * FROM word",
            "0 UPDATE t SET n = 7 WHERE id = 2",
        )._replace(copies=True),
    ),
    "one state is shown": Mutation(
        "_transaction.read_policy.ReadPolicy.shows_one_state",
        returns(False),
        history("autocommit", "0 begin", f"0 {GET}", f"1 {RAISE}", "0 SELECT sum(n) FROM t"),
    ),
    "failed stays failed": Mutation(f"{TRANSACTION}._stay_failed", returns(None), STALE_READ),
    "the commit asserts versions": Mutation(
        "_transaction.log.statement_log.StatementLog.asserted", returns({}), STALE_READ
    ),
    "a lone client has no conflict": Mutation(
        "_transaction.validation.commit.needs_replay",
        mock.Mock(side_effect=SerializationError("no")),
        history("serializable", f"0 {RAISE}", "0 commit"),
    ),
    "the query of a split write is validated": Mutation(
        f"{TRANSACTION}.validating_reads",
        returns(nullcontext()),
        history("read committed", f"0 {CLAIM}", f"1 {RAISE}", "0 commit"),
    ),
    "a split write is one statement": Mutation(
        "_transaction.statements.split_write.run_split",
        row_by_row,
        history("serializable", "0 INSERT INTO link SELECT id, 3 - id FROM t"),
    ),
    "a split write does not see its own changes": Mutation(
        "_plan.write_splitting._sees_own_changes",
        returns(False),
        history(
            "serializable",
            "0 UPDATE t SET n = 5 + (SELECT total(n) FROM t o WHERE o.id < t.id)",
            "0 commit",
        ),
    ),
    "first rows make up for changed ones": Mutation(
        "_sandbox.loaded_predicates.LoadedPredicates.record_write",
        returns(None),
        history(
            "serializable",
            f"1 INSERT INTO t (id) VALUES {', '.join(f'({n})' for n in range(3, 30))}",
            "0 DELETE FROM t WHERE id < 20",
            f"0 {CLAIM}",
        ),
    ),
    "a function sees the rows of the commit": Mutation(
        "_transaction.log.statement_log.StatementLog.asserted",
        returns({}),
        history("serializable", "0 UPDATE t SET tag = py(n)", f"1 {RAISE}", "0 commit"),
    ),
    "TEMP follows a rollback": Mutation(
        "_client_objects.connection_sandbox.ConnectionSandbox.rollback",
        lambda sandbox: sandbox.commit(),
        history("autocommit", MINE, "0 begin", FILL, "0 rollback", "0 SELECT * FROM mine"),
    ),
    "TEMP follows a savepoint": Mutation(
        "_client_objects.connection_sandbox.ConnectionSandbox.rollback_to",
        returns(None),
        history(
            "autocommit",
            *[MINE, "0 begin", "0 SAVEPOINT s", FILL, "0 ROLLBACK TO s", "0 SELECT * FROM mine"],
        ),
    ),
    "a subquery on the target keeps the recheck": Mutation(
        "_transaction.log.statement_log.StatementLog.shows_volatile",
        volatile_after_subquery(on_target=True),
        untracked_change_after("UPDATE t SET tag = (SELECT max(id) FROM t) WHERE id = 2"),
    ),
    "a subquery on another table keeps the recheck": Mutation(
        "_transaction.log.statement_log.StatementLog.shows_volatile",
        volatile_after_subquery(on_target=False),
        untracked_change_after("UPDATE t SET tag = (SELECT count(*) FROM word) WHERE id = 2"),
    ),
    "a generated column has no buckets": Mutation(
        "_plan.conflicts.conflict_ranges.has_buckets",
        lambda table, column: has_buckets(table, column) or bool(column and column.hidden),
        make_race_program(
            "SELECT count(*) FROM t WHERE twice = 4",
            RAISE,
            "ALTER TABLE t ADD twice INT AS (n * 2)",
            "CREATE INDEX i ON t (twice)",
        ),
    ),
    "a resent write is applied once": Mutation(
        "_database.system_tables.idempotency_keys.IdempotencyKey.use",
        returns("SELECT 1"),
        Program(
            SETUP,
            (
                Step(0, "execute", WORD),
                Step(0, "execute", RAISE),
                Step(0, "execute", RAISE, lost_response=1),
            ),
            ("autocommit",),
        ),
    ),
    "known is known": Mutation(
        "_database.state.connection_state.ConnectionState.record",
        lambda state, _: state.forget(),
        history("serializable", "0 add", f"0 {ROWID}"),
    ),
}


def on_replica(mode: Mode, *lines: str) -> Program:
    """Return a program whose `lines` run after the replica is in use."""
    program = history(mode, f"1 {RAISE}", f"1 {GET}", f"1 {GET}", *lines)
    counter = "CREATE TABLE counter (id INTEGER PRIMARY KEY AUTOINCREMENT, tag INT)"
    untrackable = "CREATE TABLE search (n, rowid, oid, _rowid_)"
    setup = (*program.setup, untrackable, counter, "INSERT INTO counter (id) VALUES (7)")
    return program._replace(setup=setup, replica=True)
