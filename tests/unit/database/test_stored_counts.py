"""The result of a write is rebuilt from the text that is stored with its idempotency key."""

import pytest

from pyrqlite._database.delivery.idempotent_write import StoredCounts


@pytest.mark.parametrize(
    ("text", "changes", "rowid"), [("[2, 7]", 2, 7), ("[0, null]\n", 0, None), (None, -1, None)]
)
def test_write_that_returned_no_rows(text: str | None, changes: int, rowid: int | None) -> None:
    first, second = StoredCounts.read(text).batch_result(2).results

    assert (first.rows_affected, first.last_insert_id) == (changes, rowid)
    assert first.values == second.values == []
