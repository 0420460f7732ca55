"""If one rule of the driver is switched off, the checker finds a difference."""

from collections import Counter

import pytest

from tests.conformance.model.histories import random_program
from tests.conformance.model.mutations import (
    MUTATIONS,
    RAISE,
    WORD,
    Mutation,
    history,
    returns,
)
from tests.conformance.model.program import Difference, Program
from tests.conformance.model.search import Checker
from tests.support.generators.steps import Step
from tests.support.properties import SCALE


@pytest.mark.parametrize("rule", MUTATIONS)
def test_checker_detects_mutation(checker: Checker, rule: str) -> None:
    mutation = MUTATIONS[rule]
    assert checker.difference(mutation.witness) is None
    with mutation.applied():
        difference = checker.difference(mutation.witness)
    assert difference
    assert not difference.kind.startswith(("TypeError", "AttributeError")), "the mutation is broken"


def test_checker_detects_missing_replay(checker: Checker) -> None:
    """The replay guards against incomplete conflict ranges, so disable the version checks entirely."""
    unusual = "SELECT a.n FROM t a JOIN t b USING (id)"
    program = history("serializable", f"0 {unusual}", f"0 {WORD}", f"1 {RAISE}", "0 commit")
    with MUTATIONS["the commit asserts versions"].applied():
        assert checker.difference(program) is None
        with Mutation(
            "_transaction.validation.commit.needs_replay", returns(False), program
        ).applied():
            assert checker.difference(program)


@pytest.mark.skipif(SCALE == 1, reason="takes minutes: set PYRQLITE_EXAMPLES")
@pytest.mark.parametrize("rule", MUTATIONS)
def test_random_programs_detect_mutation(checker: Checker, rule: str) -> None:
    for program in map(random_program, range(round(600 * SCALE))):
        with MUTATIONS[rule].applied():
            difference = checker.difference(program)
        if difference and not checker.difference(program):
            return
    pytest.fail("no program needs this rule")


def test_report_is_a_small_program_that_fails(checker: Checker) -> None:
    texts = ["SELECT 1", "INSERT INTO t VALUES (5)", "SELECT 2", "SELECT changes() AS n"]
    program = Program(
        ("CREATE TABLE t (id INTEGER PRIMARY KEY)", "CREATE TABLE unused (x)"),
        tuple(Step(0, "execute", sql) for sql in texts),
        ("autocommit",),
    )
    with Mutation(
        "_database.state.connection_state.ConnectionState.record", returns(None), program
    ).applied():
        difference = checker.difference(program)
        assert difference
        source = checker.report(program, difference)
        assert [sql for sql in [*texts, "unused"] if sql in source] == texts[1::2]
        with pytest.raises(Difference, match="rows of execute"):
            exec(source, {})
    exec(source, {})


def test_a_refused_write_keeps_the_lock(checker: Checker) -> None:
    """A failed write keeps the lock in `sqlite3` too."""
    refused = "0 UPDATE t SET n = last_insert_rowid()"
    program = history("sqlite3", f"0 {WORD}, ('a')", "0 rollback", refused, f"1 {RAISE}")
    counts: Counter[str] = Counter()
    assert checker.difference(program, counts) is None
    assert counts["unknown functions"] == counts["locked"] == 1
