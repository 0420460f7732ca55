"""A PRAGMA reports this connection's setting, whatever other connections have set."""

from __future__ import annotations

from pyrqlite import Connection


def test_defer_foreign_keys_is_on_only_in_its_transaction(
    one: Connection, other: Connection
) -> None:
    read = "PRAGMA defer_foreign_keys"
    for end in (one.commit, one.rollback):
        one.execute("BEGIN")
        assert one.execute(read).fetchall() == [(0,)]
        one.execute("PRAGMA defer_foreign_keys = ON")
        assert one.execute(read).fetchall() == [(1,)]
        assert other.execute(read).fetchall() == [(0,)]
        end()
        assert other.execute(read).fetchall() == [(0,)]


def test_case_sensitive_like_cannot_be_read(one: Connection) -> None:
    one.execute("PRAGMA case_sensitive_like = ON")
    assert one.execute("PRAGMA case_sensitive_like").description is None
