"""The server decides on parent key updates that SQLite 3.53 rejects and 3.55 accepts."""

from contextlib import closing

import pytest

import pyrqlite
from pyrqlite import Connection, IntegrityError

SCHEMA = """
CREATE TABLE node (id TEXT PRIMARY KEY, parent TEXT REFERENCES node);
CREATE TABLE team (id TEXT PRIMARY KEY, name TEXT UNIQUE);
CREATE TABLE member (team TEXT REFERENCES team ON UPDATE CASCADE);
INSERT INTO node VALUES ('root', 'root'), ('leaf', 'root');
INSERT INTO team VALUES ('a', 'red'), ('b', 'blue')
"""


def result(connection: Connection, sql: str) -> int | str:
    try:
        return connection.execute(sql).rowcount
    except IntegrityError as error:
        return str(error)


@pytest.mark.parametrize(
    "sql",
    [
        "UPDATE node SET id = 'root' WHERE id = 'root'",
        "UPDATE OR REPLACE team SET id = 'a' WHERE id = 'b'",
    ],
)
def test_transaction_matches_autocommit(fk_server: str, sql: str) -> None:
    with closing(pyrqlite.connect(fk_server, autocommit=True)) as connection:
        connection.executescript(SCHEMA)
        connection.execute("BEGIN")
        observed = result(connection, sql)
        connection.execute("ROLLBACK")
        assert observed == result(connection, sql)
