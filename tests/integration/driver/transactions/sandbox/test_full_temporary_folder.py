"""A full temporary directory is reported as a storage error, not as a conflict."""

from typing import Any

import pytest

from pyrqlite import Connection, OperationalError, SerializationError
from pyrqlite._plan.binding.schema_copy import SchemaCopy, empty_copy


@pytest.mark.parametrize("change", ["a = sign(length(b))", "a = 1, b = b || b || b"])
def test_error_names_the_folder(
    client: Connection, other: Connection, monkeypatch: pytest.MonkeyPatch, change: str
) -> None:
    def on_small_disk(*arguments: Any, **options: Any) -> SchemaCopy:
        copy = empty_copy(*arguments, **options)
        if options["is_in_file"]:
            copy.connection.pragma("max_page_count", 100)  # SQLITE_FULL, as on a full disk
        return copy

    def update_all() -> None:
        with client.transaction():
            for key in keys:
                client.execute(f"UPDATE t SET {change} WHERE id = ?", key)

    keys = [(key,) for key in range(40)]
    other.executemany("INSERT INTO t VALUES (?, 0, hex(zeroblob(40000)))", keys)
    with monkeypatch.context() as patch:
        patch.setattr("pyrqlite._sandbox.transaction_sandbox.empty_copy", on_small_disk)
        with pytest.raises(OperationalError, match=r"temporary folder.*disk is full") as raised:
            update_all()
    assert not isinstance(raised.value, SerializationError)
    assert other.execute("SELECT sum(a) FROM t").fetchone() == (0,)
    update_all()
    assert other.execute("SELECT sum(a) FROM t").fetchone() == (40,)
