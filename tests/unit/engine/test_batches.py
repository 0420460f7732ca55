"""The batches of a stream."""

import weakref

import pytest

from pyrqlite import OperationalError
from pyrqlite._engine.stream import Batches


def test_interrupted_stream_does_not_look_finished():
    def rows():
        yield (1,)
        raise KeyboardInterrupt

    batches = Batches(rows(), 10)
    with pytest.raises(KeyboardInterrupt):
        batches.peek()

    with pytest.raises(OperationalError, match="run the query again"):
        batches.peek()


def test_remaining_batches_start_after_the_consumed_rows():
    batches = Batches([(1,), (2,), (3,)], 2)
    batches.peek()
    batches.advance()

    assert list(batches.remaining()) == [[(3,)]]


def test_closing_frees_the_rows():
    class Rows(list):
        """A list that allows a weak reference."""

    rows = Rows([(1,), (2,), (3,)])
    reference = weakref.ref(rows)
    batches = Batches(rows, 2)
    del rows
    batches.peek()

    batches.close()

    assert reference() is None
