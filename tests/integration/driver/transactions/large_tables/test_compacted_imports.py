"""An import whose parameters and keys have been compacted behaves like any other transaction."""

import enum
from collections.abc import Sequence
from typing import Any
from unittest import mock

import pytest

from pyrqlite import Connection, SerializationError
from pyrqlite._runtime.compact_tuples import CompactTuples
from pyrqlite._sandbox import loaded_predicates
from pyrqlite._transaction.log import commit_size
from tests.support.sqlite_oracle import Mirrored, fill

TABLE = """
    CREATE TABLE item (id INTEGER PRIMARY KEY, code TEXT UNIQUE, value);
    INSERT INTO item VALUES (1, 'c500', 0), (2, 'c10\n', 0)
"""
ADD = "INSERT OR IGNORE INTO item VALUES (?, ?, ?)"
READ = "SELECT * FROM item WHERE id > 1"


class Color(enum.StrEnum):
    RED = "red"


class Size(enum.IntEnum):
    SMALL = 1


@pytest.fixture
def compacts_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(commit_size, "_COMPACT_ABOVE_BYTES", 0)
    monkeypatch.setattr(loaded_predicates, "_MAX_PLAIN_KEYS", 0)


def add_batch(both: Mirrored, start: int, values: Sequence[Any] = (0,)) -> None:
    rows = [(key, f"c{key}", values[key % len(values)]) for key in range(start, start + 120)]
    before = both.plain.total_changes()
    both.plain.executemany(ADD, rows)

    assert both.connection.executemany(ADD, rows).rowcount == both.plain.total_changes() - before


@pytest.mark.usefixtures("compacts_at_once")
def test_replay_has_the_same_values(both: Mirrored, other: Connection) -> None:
    values = [None, -(2**63), 0.1, True, "a\0b", b"\xff", bytearray(b"a"), Color.RED, Size.SMALL]
    both.begin(TABLE)
    both.run("UPDATE item SET value = value + 1 WHERE id = 1")
    add_batch(both, 10, values)
    add_batch(both, 400, values)

    other.execute("UPDATE item SET value = 5 WHERE id = 1")

    for sql in (READ, "COMMIT", READ):
        both.run(sql)


@pytest.mark.usefixtures("compacts_at_once")
def test_undone_batch_forgets_its_keys(both: Mirrored) -> None:
    both.begin(TABLE)
    add_batch(both, 10)
    both.run("SAVEPOINT s")
    add_batch(both, 400)
    both.run("ROLLBACK TO s")

    both.run("INSERT INTO item VALUES (3, 'c500', 0)")
    both.run("INSERT INTO item VALUES (3, ?, 0)", "c10\n")
    add_batch(both, 400)


@pytest.mark.usefixtures("compacts_at_once")
def test_key_of_an_earlier_batch_conflicts(both: Mirrored, other: Connection) -> None:
    both.begin(TABLE)
    add_batch(both, 10)
    add_batch(both, 400)

    other.execute("INSERT INTO item VALUES (3, 'c20', 0)")
    with pytest.raises(SerializationError):
        both.connection.commit()


@pytest.mark.usefixtures("compacts_at_once")
def test_keys_of_two_tables_are_kept_apart(both: Mirrored) -> None:
    both.begin(f"{TABLE}; CREATE TABLE tag (id INTEGER PRIMARY KEY); {fill('tag', 600, 'i')}")
    add_batch(both, 10)
    both.connection.executemany("INSERT INTO tag VALUES (?)", [[key] for key in range(700, 820)])

    both.run("SELECT * FROM tag WHERE id = 20")


def test_small_transaction_compacts_nothing(both: Mirrored) -> None:
    both.begin(TABLE)

    with mock.patch.object(CompactTuples, "__init__", side_effect=AssertionError):
        for start in range(10, 1000, 120):
            add_batch(both, start)
        both.run("COMMIT")
