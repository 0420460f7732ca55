"""The history of a transaction: what it has seen and written, and that this is enough for a commit."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyrqlite._engine.transaction import history as history_module
from pyrqlite._engine.transaction import versions
from pyrqlite._engine.transaction.history import History
from pyrqlite._engine.transaction.mode import Isolation
from pyrqlite._engine.transaction.steps import Digest, Observation, Write
from pyrqlite._plan.plan import access_of
from pyrqlite._plan.regions import ANYTHING, EVERYTHING, Region
from pyrqlite._protocol.messages import Result
from pyrqlite._sql.statement import parse
from pyrqlite.errors import IntegrityError, OperationalError, ProgrammingError, SerializationError
from tests.properties import examples
from tests.unit.transaction.random_sql import Database, Sql

SCHEMA = Database("CREATE TABLE t(id INTEGER PRIMARY KEY, x)", "CREATE TABLE u(a)").schema


def observation(
    sql: str, time: int, *rows: tuple[Any, ...], follows_writes: bool = False
) -> Observation:
    def read(results: Any) -> list[tuple[Any, ...]]:
        return [tuple(row) for row in results[-1].check().values]

    names = access_of(parse(sql), [()], SCHEMA)
    return Observation(sql, lambda _: names, names, (), time, rows, [sql], read, follows_writes)


def write(sql: str, *, is_observed: bool = True) -> Write:
    names = access_of(parse(sql), [()], SCHEMA)
    return Write(sql, [sql], lambda _: names, names, is_observed)


def result(*rows: list[Any], error: str | None = None) -> Result:
    return Result(["x"], [""], list(rows), None, 0, error)


def opened(*entries: Observation | Write) -> History:
    history = History(Isolation.SERIALIZABLE)
    for entry in entries:
        history.add_write(entry) if isinstance(entry, Write) else history.add_read(entry)
    return history


def test_names_are_seen_at_the_earliest_time() -> None:
    history = opened(
        observation("SELECT * FROM t WHERE id = 1", 5),
        observation("SELECT * FROM t WHERE id = 2", 3),
    )
    assert history.observed() == {"t!": 3, "t:1": 5, "t:2": 3, EVERYTHING: 3}
    assert not history.is_consistent


def test_with_very_many_names_anything_is_a_change(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(history_module, "_MOST_REGIONS", 2)
    assert opened(observation("SELECT * FROM t WHERE id IN (1, 2)", 5)).observed() == {
        ANYTHING: 5,
        EVERYTHING: 5,
    }


def test_affected_are_those_that_read_something_newer() -> None:
    one, other = observation("SELECT * FROM t WHERE id = 1", 5), observation("SELECT * FROM u", 5)
    history = opened(one, other)
    assert history.affected(["t:1"]) == [one]
    assert history.affected(["t:2"]) == []
    assert history.affected([EVERYTHING]) == [one, other]


def test_of_too_many_reads_the_read_set_is_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(history_module, "_MOST_READ_ONLY_STEPS", 0)
    history = opened(observation("SELECT * FROM u", 5, (1,), (2,)))
    assert history.observations == []
    assert history.observed() == {"u*": 5, EVERYTHING: 5}
    assert history.affected(["t*"]) == []
    with pytest.raises(SerializationError, match="too much"):
        history.affected(["u*"])


def test_confirming_what_looks_the_same() -> None:
    seen = observation("SELECT x FROM t WHERE id = 1", 5, (1,), (2,))
    seen.revalidate(7, [result([2], [1])])
    assert seen.time == 7
    for other in (result([1]), result([1], [2.0]), result(error="no such table: t")):
        with pytest.raises(SerializationError, match="SELECT x FROM t"):
            seen.revalidate(8, [other])
    seen = observation("SELECT x FROM t ORDER BY x", 5, (1,), (2,))
    seen.is_ordered = True
    with pytest.raises(SerializationError):
        seen.revalidate(8, [result([2], [1])])


def test_own_writes_change_what_is_read() -> None:
    history = opened(write("UPDATE t SET x = 1 WHERE id = 3"))
    assert [history.has_changed(access_of(parse(sql), [()], SCHEMA).read_set) for sql in (
        "SELECT * FROM t WHERE id = 3", "SELECT * FROM t", "SELECT * FROM t WHERE id = 4", "SELECT * FROM u"
    )] == [True, True, False, False]  # fmt: skip
    history.add_write(write("CREATE TABLE v(a)"))
    assert history.has_changed(frozenset({Region("u*")}))


def test_what_follows_a_write_that_was_not_seen_depends_on_what_that_has_read() -> None:
    update = write("UPDATE t SET x = (SELECT max(a) FROM u) WHERE id = 1", is_observed=False)
    history = opened(update, observation("SELECT * FROM t WHERE id = 1", 5, follows_writes=True))
    assert history.observed() == {"t!": 5, "t:1": 5, "t*": 5, "u*": 5, EVERYTHING: 5}


def test_rolling_back_to_a_savepoint_forgets_writes_alone() -> None:
    history = opened(write("INSERT INTO t VALUES (1, 1)"))
    history.savepoint("Inner")
    history.add_write(write("INSERT INTO u VALUES (1)"))
    history.observe(observation("SELECT * FROM u", 5))
    history.rollback_to("inner")
    assert history.write_set == {"t*", "t:1"}
    assert len(history.observations) == 1
    history.release("INNER")
    with pytest.raises(ProgrammingError, match="no such savepoint"):
        history.rollback_to("inner")


@pytest.mark.parametrize(
    ("is_observed", "text", "kind"),
    [
        (True, "UNIQUE constraint failed: t.id", SerializationError),
        (False, "UNIQUE constraint failed: t.id", IntegrityError),
        (True, "database or disk is full", OperationalError),
    ],
)
def test_failures_at_the_commit(is_observed: bool, text: str, kind: type[Exception]) -> None:
    history = opened(
        write("INSERT INTO u VALUES (1)"),
        write("INSERT INTO t VALUES (1, 1)", is_observed=is_observed),
    )
    failure = history.failure_in([result(), result(error=text)])
    assert type(failure) is kind
    assert history.failure_in([result(), result()]) is None


# Against SQLite


def write_by_other(database: Database, sql: Sql) -> None:
    """A write of another client, with its note."""
    if database.show(sql).error is None:
        names = access_of(parse(sql.text), [sql.values], database.schema)
        database.ask(versions.check_and_note(names.write_set, {}, 0, names.inserted))


VALUES = st.sampled_from([None, 0, 1, 1.0, "1", b"1", "", b"", "\udcff", 2**63 - 1, float("inf")])
ROWS = st.lists(st.lists(VALUES, max_size=2).map(tuple), max_size=3)


@examples(100)
@given(ROWS, ROWS)
def test_digests_are_equal_if_the_rows_are(rows: list[Any], others: list[Any]) -> None:
    for again in (others, rows[::-1], rows * 3):
        assert Digest.of(rows, is_ordered=True).matches(again) == (repr(rows) == repr(again))
        assert Digest.of(rows).matches(again) == (
            sorted(map(repr, rows)) == sorted(map(repr, again))
        )
