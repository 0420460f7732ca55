"""A batch of rows is limited both in rows and in bytes."""

from itertools import chain

from pyrqlite._database.reads.stored_rows import BATCH_BYTES, batched


def test_batch_of_small_rows_is_full() -> None:
    rows = [(number,) for number in range(25)]

    assert list(batched(rows, 10)) == [rows[:10], rows[10:20], rows[20:]]


def test_batch_of_large_rows_ends_early() -> None:
    rows = [(number, bytes(BATCH_BYTES // 10)) for number in range(100)]

    batches = list(batched(rows, 100))

    assert list(chain.from_iterable(batches)) == rows
    assert 10 <= max(map(len, batches)) <= 20
