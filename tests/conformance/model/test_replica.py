"""Model checks with a lagging replica, showing that each replica rule is necessary."""

from collections import Counter

import pytest

from pyrqlite._feed.log_reader import _short_query
from tests.conformance.model.histories import random_program, with_replica
from tests.conformance.model.mutations import GET, RAISE, WORD, Mutation, on_replica, returns
from tests.conformance.model.program import Program
from tests.conformance.model.search import Checker
from tests.support.properties import SCALE

OTHER = "SELECT n FROM t WHERE id = 2"


def restored_after(write: str, *lines: str) -> Program:
    """Return a program whose replica contains `write`, which a restore in `lines` undoes."""
    return on_replica("serializable", "0 backup", f"shell {write}", "0 follow", *lines)


MANY_ROWS = (
    "REPLACE INTO t (id, n) WITH RECURSIVE s (i) AS"
    " (VALUES (1) UNION ALL SELECT i + 1 FROM s WHERE i < 1500) SELECT i, 9 FROM s"
)
MUTATIONS = {
    "reads run again after a poll notices a restore": Mutation(
        "_replica.optimistic_reads.TransactionReads.is_following",
        returns(True),
        restored_after(RAISE, f"0 {GET}", f"0 {WORD}", "0 restore", "0 follow", "0 commit"),
    ),
    "so do fetches": Mutation(
        "_transaction.log.statement_log.StatementLog.mark_follower_read",
        returns(None),
        restored_after(RAISE, f"0 {RAISE} RETURNING n", "0 restore", "0 follow", "0 commit"),
    ),
    "the watermark reveals a restore before any poll": Mutation(
        "_database.system_tables.version_table.Clock.expect_watermark",
        returns(None),
        restored_after(MANY_ROWS, f"0 {GET}", f"0 {WORD}", "0 restore", "0 commit"),
    ),
    "reads of untracked tables run again": Mutation(
        "_transaction.validation.commit.Committer._are_versioned",
        returns(True),
        on_replica(
            "serializable",
            *(f"0 {GET}", "0 SELECT n FROM search", f"0 {WORD}"),
            *("shell INSERT INTO search (n) VALUES (1)", "0 commit"),
        ),
    ),
    "only writes after the transaction's first read are ignored": Mutation(
        "_replica.optimistic_reads.TransactionReads._without_second_poll",
        lambda reads, session, log, options: options.replace(has_polled=True),
        on_replica("serializable", f"1 {RAISE}", f"0 {RAISE} RETURNING n"),
    ),
    "a short poll includes deleted rows": Mutation(
        "_feed.log_reader._short_query",
        lambda table, packing: _short_query(table, packing).replace("LEFT JOIN", "JOIN"),
        on_replica("autocommit", "1 DELETE FROM t WHERE id = 2", f"0 {OTHER}"),
    ),
    "a read discards prefetched keys": Mutation(
        "_transaction.statements.key_choice._is_current",
        returns(True),
        on_replica(
            "serializable",
            *("0 add to counter", "0 add", "0 commit"),
            *("0 add to counter", "1 INSERT INTO t (id) VALUES (500)", "0 follow"),
            *("0 SELECT id FROM t", "0 add", "0 commit"),
        ),
    ),
    "reads that wait become steps": Mutation(
        "_replica.optimistic_reads.TransactionReads.flush",
        returns(None),
        on_replica(
            "serializable",
            *(f"0 {GET}", "0 commit", f"0 {GET}", f"1 {RAISE}", f"0 {WORD}", "0 commit"),
        ),
    ),
    "its time moves only with the same rows": Mutation(
        "_replica.optimistic_reads.encode",
        returns(b""),
        # Without its write, the transaction would keep a snapshot.
        on_replica(
            "autocommit", "0 begin", f"0 {WORD}", f"0 {GET}", "1 UPDATE t SET n = 9", f"0 {OTHER}"
        ),
    ),
    "it has no sqlite_sequence": Mutation(
        "_replica.replica_reader._INTERNAL",
        (),
        on_replica(
            "autocommit",
            "1 INSERT INTO counter (id) VALUES (8)",
            "1 DELETE FROM counter",
            "0 SELECT seq FROM sqlite_sequence",
        ),
    ),
    "the leader confirms an error": Mutation(
        "_transaction.workspace.prefetch.FetchedPredicates.has_follower_rows",
        False,
        on_replica(
            "serializable", f"1 {WORD}", "0 follow", "0 lag", "shell DELETE FROM word", f"0 {WORD}"
        ),
    ),
    "a lock comes with the leader's clock": Mutation(
        "_database.lock_waits.CLOCK",
        "SELECT 0, 0",
        on_replica("autocommit", f"shell {RAISE}", "0 immediate", f"0 {GET}"),
    ),
}


@pytest.mark.parametrize("rule", MUTATIONS)
def test_checker_detects_mutation(checker: Checker, rule: str) -> None:
    mutation = MUTATIONS[rule]
    assert checker.difference(mutation.witness) is None
    with mutation.applied():
        difference = checker.difference(mutation.witness)
    assert difference
    assert not difference.kind.startswith(("TypeError", "AttributeError")), "the mutation is broken"


@pytest.mark.parametrize(
    ("checker", "programs"),
    [("embedded", 1), pytest.param("rqlited", 4, marks=[pytest.mark.rqlited, pytest.mark.slow])],
    indirect=["checker"],
)
def test_random_programs(checker: Checker, programs: int) -> None:
    counts: Counter[str] = Counter()
    for seed in range(round(programs * SCALE)):
        program = with_replica(random_program(seed), seed)
        if difference := checker.difference(program, counts):
            pytest.fail(checker.report(program, difference), pytrace=False)
    assert counts["replica reads"] > 0


def test_undone_write_is_validated_after_a_restore(checker: Checker) -> None:
    seed = 562575246
    assert checker.difference(with_replica(random_program(seed), seed)) is None


def test_like_on_a_blob_does_not_depend_on_the_sqlite_build(checker: Checker) -> None:
    seed = 333498959
    assert checker.difference(with_replica(random_program(seed), seed)) is None


@pytest.mark.slow
@pytest.mark.cluster
@pytest.mark.parametrize("checker", ["cluster"], indirect=True)
def test_clients_share_a_replica_of_a_cluster(checker: Checker) -> None:
    for seed in (428841034, 428841048, 428841050):
        assert checker.difference(with_replica(random_program(seed), seed)) is None
