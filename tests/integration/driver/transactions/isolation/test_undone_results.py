"""A result that ROLLBACK TO has undone is still validated after another client's DDL."""

import pytest

from pyrqlite import Connection, SerializationError
from tests.support.clients import Connect


@pytest.mark.parametrize(
    "trial",
    [
        "UPDATE t SET a = 0 WHERE id = 1",
        "DELETE FROM t RETURNING id",
        "INSERT INTO t (id) VALUES (2)",
    ],
)
@pytest.mark.parametrize("is_changed", [True, False])
def test_undone_first_write(
    client: Connection, connect: Connect, trial: str, is_changed: bool
) -> None:
    rival = connect(autocommit=True, process=1)
    rival.execute("INSERT INTO t (id) VALUES (1)")

    client.execute("BEGIN")
    client.execute("SAVEPOINT trial")
    client.execute(trial)
    client.execute("ROLLBACK TO trial")
    rival.execute("CREATE TABLE unrelated (n)")

    def finish() -> None:
        client.execute("SELECT * FROM t").fetchall()
        client.execute("INSERT INTO plain VALUES (1, 1)")
        client.commit()

    if is_changed:
        rival.execute("UPDATE t SET id = 2")
        with pytest.raises(SerializationError):
            finish()
    else:
        finish()
