"""After a write fails at commit, the next transaction skips the sandbox only if it has to."""

from contextlib import suppress

import pytest
import sqlalchemy as sa

import sqlalchemy_rqlite
from pyrqlite import Connection, DatabaseError, IntegrityError, SerializationError
from pyrqlite.events import Call
from tests.support.clients import query
from tests.support.servers import RunningServer

SEARCH = """
    CREATE TABLE doc (id INTEGER PRIMARY KEY, body);
    CREATE VIRTUAL TABLE titles USING fts5 (title);
    INSERT INTO titles (rowid, title) VALUES (7, 'left over');
    CREATE TRIGGER added AFTER INSERT ON doc BEGIN
        INSERT INTO titles (rowid, title) VALUES (new.id, new.body ->> 'title');
    END
"""
ADD_DOC = "INSERT INTO doc VALUES (?, ?)"


def lose_race(client: Connection, other: Connection, sql: str) -> None:
    client.execute(sql)
    other.execute(sql)
    with pytest.raises(SerializationError):
        client.commit()
    client.rollback()


@pytest.mark.usefixtures("each_age")
@pytest.mark.parametrize(
    "sql",
    [
        "INSERT INTO u (name) VALUES ('ann')",
        "INSERT INTO k VALUES ('a', 1)",
        "INSERT INTO seat VALUES (1, 2, 0)",
        "UPDATE seat SET sold = sold + 1 WHERE line = 1 AND place = 1",
    ],
    ids=["unique", "text key", "composite key", "check"],
)
def test_lost_race_causes_no_dry_run(
    sql: str, client: Connection, other: Connection, calls: list[Call]
) -> None:
    other.executescript("""
        CREATE TABLE seat (line INT, place INT, sold CHECK (sold < 2), PRIMARY KEY (line, place));
        INSERT INTO seat VALUES (1, 1, 0)
    """)
    lose_race(client, other, sql)
    calls.clear()

    for number in range(5):
        client.execute("INSERT INTO t (a) VALUES (?)", [number])
    with pytest.raises(IntegrityError):
        client.execute(sql)
    client.commit()

    assert not any(call.dry_runs for call in calls)
    assert query(other, "SELECT count(*) FROM t") == [(5,)]


def test_fourth_violation_in_a_row_skips_the_sandbox_once(
    client: Connection, other: Connection, calls: list[Call]
) -> None:
    for names in ("abcd", "efgh"):
        calls.clear()
        for name in names:
            lose_race(client, other, f"INSERT INTO u (name) VALUES ('{name}')")
        assert not any(call.dry_runs for call in calls)

        client.execute("INSERT INTO t (a) VALUES (1)")
        client.commit()
        assert any(call.dry_runs for call in calls)


@pytest.mark.parametrize(
    ("row", "message"), [((7, "{}"), "constraint failed"), ((8, "plain text"), "malformed JSON")]
)
def test_second_attempt_gets_the_error_of_a_full_text_trigger(
    row: tuple[int, str], message: str, client: Connection, other: Connection
) -> None:
    other.executescript(SEARCH)
    client.execute(ADD_DOC, row)
    with pytest.raises(SerializationError):
        client.commit()
    client.rollback()

    with pytest.raises(DatabaseError, match=message) as raised:
        client.execute(ADD_DOC, row)

    assert not isinstance(raised.value, SerializationError)


def test_pool_gets_the_error_of_a_full_text_trigger(
    server: RunningServer, other: Connection
) -> None:
    def add_valid_docs(connection: sa.Connection) -> None:
        for row in enumerate(["{}", "plain text", "{}"]):
            with suppress(sa.exc.OperationalError):
                connection.exec_driver_sql(ADD_DOC, row)

    other.executescript(SEARCH)
    engine = sa.create_engine(server.url.replace("http", "rqlite", 1))
    for pooled in [engine.connect() for _ in range(5)]:
        pooled.close()

    sqlalchemy_rqlite.run_transaction(engine, add_valid_docs)
    engine.dispose()

    assert query(other, "SELECT id FROM doc") == [(0,), (2,)]
