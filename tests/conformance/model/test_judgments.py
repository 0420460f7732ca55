"""The model accepts what the driver documents, and rejects the faults that resemble it."""

from collections import Counter
from unittest import mock

import pytest

from pyrqlite import OutcomeUnknownError
from pyrqlite._database.delivery.idempotent_write import IdempotentWrite
from tests.conformance.model.mutations import (
    FILL,
    GET,
    MINE,
    MUTATIONS,
    RAISE,
    WORD,
    history,
    on_replica,
)
from tests.conformance.model.program import READ_PRIVATE, Mode
from tests.conformance.model.search import Checker
from tests.support.generators.steps import Rival, Step

COPIES = {
    "create": ["0 CREATE TEMP TABLE mine AS SELECT id AS k, n AS v FROM t"],
    "insert": [MINE, FILL],
    "update": [
        MINE,
        "0 INSERT INTO mine VALUES (1, 0)",
        "0 UPDATE mine SET v = (SELECT max(n) FROM t WHERE id = k)",
    ],
}


@pytest.mark.parametrize("copy", COPIES)
def test_temp_table_keeps_rows_that_change_before_the_commit(checker: Checker, copy: str) -> None:
    program = history("serializable", *COPIES[copy], f"1 {RAISE}", "0 commit", f"0 {READ_PRIVATE}")
    counts: Counter[str] = Counter()
    assert checker.difference(program, counts) is None
    assert counts["commits"] == 1, counts


@pytest.mark.parametrize("copy", COPIES)
def test_temp_table_may_copy_a_lagging_replica(checker: Checker, copy: str) -> None:
    program = on_replica("autocommit", f"shell {RAISE}", *COPIES[copy], f"0 {READ_PRIVATE}")
    assert checker.difference(program) is None


def test_stale_copy_must_not_commit_with_a_cluster_write(checker: Checker) -> None:
    program = history("serializable", MINE, FILL, f"0 {WORD}", f"1 {RAISE}", "0 commit")
    assert checker.difference(program) is None
    with (
        MUTATIONS["the commit asserts versions"].applied(),
        mock.patch("pyrqlite._transaction.validation.commit.needs_replay", return_value=False),
    ):
        difference = checker.difference(program)
    assert difference
    assert difference.kind == "private_rows of execute"


@pytest.mark.parametrize("mode", ["serializable", "sqlite3", "autocommit"])
@pytest.mark.every_case
def test_reads_may_straddle_an_untracked_write(checker: Checker, mode: Mode) -> None:
    program = history(mode, "0 begin", "0 SELECT sum(n) FROM t", f"shell {RAISE}", f"0 {GET}")
    counts: Counter[str] = Counter()
    assert checker.difference(program._replace(tracks=False), counts) is None
    assert counts["mixed states"] == 1, counts


def test_rival_does_not_race_with_the_release_of_a_lock(checker: Checker) -> None:
    program = history("serializable", "0 immediate", f"0 {GET}")
    commit = Step(0, "commit", rival=Rival(1, RAISE))
    assert checker.difference(program._replace(steps=(*program.steps, commit))) is None


@pytest.mark.parametrize("author", ["shell", "1"])
def test_conflict_with_a_new_index_is_not_needless(checker: Checker, author: str) -> None:
    ddl = f"{author} CREATE INDEX i ON t (n)"
    program = history("serializable", f"0 {GET}", f"0 {RAISE}", ddl, "0 commit")
    counts: Counter[str] = Counter()
    assert checker.difference(program, counts) is None
    assert (counts["schema conflicts"], counts["needless conflicts"]) == (1, 0)


def test_conflict_with_ddl_on_an_unused_table_is_needless(checker: Checker) -> None:
    ddl = "shell CREATE INDEX i ON link (next)"
    program = history("serializable", f"0 {GET}", f"0 {RAISE}", ddl, f"0 {WORD}", "0 commit")
    counts: Counter[str] = Counter()
    with mock.patch(
        "pyrqlite._transaction.log.schema_snapshot.definition_of", lambda schema, name: id(schema)
    ):
        assert checker.difference(program, counts) is None
    assert (counts["schema conflicts"], counts["needless conflicts"]) == (0, 1)


def test_tracked_strict_table_checks_the_types_of_an_ignored_row(checker: Checker) -> None:
    setup = ("CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT UNIQUE, n INT) STRICT",)
    program = history(
        "serializable",
        "shell INSERT INTO t VALUES (1, 'a', 1)",
        "0 INSERT OR IGNORE INTO t VALUES (1, 'b', 1.5)",
        "0 commit",
    )
    counts: Counter[str] = Counter()
    assert checker.difference(program._replace(setup=setup), counts) is None
    assert counts["errors"] == 1


@pytest.mark.parametrize(
    ("writer", "restorer", "verdict"),
    [("shell", 0, "missed restores"), ("shell", 1, "conflicts"), ("1", 0, "conflicts")],
)
@pytest.mark.every_case
def test_commit_misses_only_an_external_restore_of_external_writes(
    checker: Checker, writer: str, restorer: int, verdict: str
) -> None:
    program = history(
        "serializable",
        *(f"1 {RAISE}", "0 backup", f"{writer} {RAISE}"),
        *(f"0 {GET}", f"0 {WORD}", f"{restorer} restore", "0 commit"),
    )
    counts: Counter[str] = Counter()
    assert checker.difference(program, counts) is None
    assert counts[verdict] == 1, counts


@pytest.mark.parametrize(
    "steps",
    [
        (Step(0, "execute", WORD), Step(0, "commit", lost_response=1)),
        (Step(1, "execute", WORD, lost_response=1),),
    ],
    ids=["commit", "autocommit"],
)
def test_first_write_after_a_restore_may_have_an_unknown_outcome(
    checker: Checker, steps: tuple[Step, ...]
) -> None:
    program = history("serializable", f"1 {RAISE}", f"1 {RAISE}", "0 restore")
    # The key of `word` is unique, so this succeeds only if the first attempt was not applied.
    retry = (Step(0, "execute", WORD), Step(0, "commit"))
    program = program._replace(steps=(*program.steps, *steps, *retry))

    counts: Counter[str] = Counter()
    assert checker.difference(program, counts) is None
    assert counts["unknown outcomes"] == 1, counts
    assert counts["errors"] == 1, counts


@pytest.mark.parametrize("earlier", [[], ["0 restore"]], ids=["no restore", "earlier restore"])
def test_other_writes_must_have_a_known_outcome(checker: Checker, earlier: list[str]) -> None:
    program = history("serializable", *earlier, f"1 {RAISE}", f"0 {WORD}")
    program = program._replace(steps=(*program.steps, Step(0, "commit", lost_response=1)))
    assert checker.difference(program) is None

    with mock.patch.object(IdempotentWrite, "invalidate", side_effect=OutcomeUnknownError):
        difference = checker.difference(program)
    assert difference
    assert difference.kind == "OutcomeUnknownError for success of commit"
