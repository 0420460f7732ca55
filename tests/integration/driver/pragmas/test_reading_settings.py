"""A PRAGMA reports this connection's setting, whatever other connections have set."""

from pyrqlite import Connection


def test_defer_foreign_keys_is_on_only_in_its_transaction(
    client: Connection, other: Connection
) -> None:
    read = "PRAGMA defer_foreign_keys"
    for end in (client.commit, client.rollback):
        client.execute("BEGIN")
        assert client.execute(read).fetchall() == [(0,)]
        client.execute("PRAGMA defer_foreign_keys = ON")
        assert client.execute(read).fetchall() == [(1,)]
        assert other.execute(read).fetchall() == [(0,)]
        end()
        assert other.execute(read).fetchall() == [(0,)]


def test_a_pragma_that_writes_ends_a_pending_deferral(connect) -> None:
    connection = connect(isolation_level="DEFERRED")
    connection.execute("PRAGMA defer_foreign_keys = ON")
    connection.execute("PRAGMA recursive_triggers = OFF")
    assert connection.execute("PRAGMA defer_foreign_keys").fetchall() == [(1,)]

    connection.execute("PRAGMA user_version = 1")
    assert connection.execute("PRAGMA defer_foreign_keys").fetchall() == [(0,)]


def test_case_sensitive_like_cannot_be_read(client: Connection) -> None:
    client.execute("PRAGMA case_sensitive_like = ON")
    assert client.execute("PRAGMA case_sensitive_like").description is None
