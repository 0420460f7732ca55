"""An incomplete statement raises the same error as in SQLite."""

import pytest

from pyrqlite import Connection, DatabaseError
from tests.support.io_modes import sync_only

io_mode = sync_only  # these tests do not depend on the I/O mode

INCOMPLETE = [
    "DELETE FROM t WHERE",
    "DELETE FROM t WHERE a < datetime(",
    "INSERT INTO dated DEFAULT",
    "INSERT INTO dated (id) VALUES (1",
    "REPLACE INTO dated VALUES (1, )",
    "UPDATE OR REPLACE dated SET at =",
    "UPDATE t SET",
    "UPDATE t SET a = 1,",
    "UPDATE t SET a = 1, WHERE id = 1",
    "UPDATE t SET a = 1 WHERE",
    "SELECT datetime('now',",
]


@pytest.mark.parametrize("autocommit", [False, True])
def test_incomplete_statement_raises_sqlite_error(autocommit: bool, client: Connection) -> None:
    client.executescript(
        "CREATE TABLE dated (id INTEGER PRIMARY KEY, at NOT NULL DEFAULT CURRENT_TIME)"
    )
    client.autocommit = autocommit
    for sql in INCOMPLETE:
        with pytest.raises(DatabaseError, match=r"incomplete input|syntax error"):
            client.execute(sql)
        client.rollback()
