"""The sandbox skips a trigger's writes to full-text indexes, so the commit finds their errors."""

import pytest

from pyrqlite import SerializationError, sqlite3

DOCUMENTS = """
CREATE TABLE document (id INTEGER PRIMARY KEY, body TEXT);
CREATE TRIGGER added AFTER INSERT ON document BEGIN
    INSERT INTO search VALUES (new.body ->> 'title');
END;
"""
INSERT = "INSERT INTO document (body) VALUES (?)"


def test_a_retry_raises_the_error_at_its_statement(connection: sqlite3.Connection) -> None:
    connection.executescript(DOCUMENTS)
    connection.execute(INSERT, ["{}"])
    connection.execute(INSERT, ["plain text"])
    with pytest.raises(SerializationError, match="malformed JSON"):
        connection.commit()
    connection.rollback()

    connection.execute(INSERT, ["{}"])
    with pytest.raises(sqlite3.OperationalError, match=r"^malformed JSON"):
        connection.execute(INSERT, ["plain text"])
    connection.commit()

    assert connection.execute("SELECT body FROM document").fetchall() == [("{}",)]
