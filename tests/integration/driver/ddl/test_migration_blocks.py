"""A `migration()` block follows the connection's mode and permissions."""

from sqlite3 import LEGACY_TRANSACTION_CONTROL

import pytest

from pyrqlite import IntegrityError, SerializationError
from tests.support.clients import query, write_unless_locked
from tests.support.io_modes import sync_only
from tests.support.meter import count_requests

io_mode = sync_only


def test_read_only_connection_takes_no_lock(client, connect):
    client.execute("PRAGMA query_only = ON")
    with client.migration():
        assert query(client, "SELECT count(*) FROM t") == [(0,)]

    assert write_unless_locked(connect(autocommit=True, lock_timeout=0), "DELETE FROM t")


def test_reads_of_a_block_are_validated_with_a_sqlite3_isolation_level(connect, other):
    client = connect(autocommit=LEGACY_TRANSACTION_CONTROL, isolation_level="DEFERRED")
    with client.migration():
        assert query(client, "SELECT a FROM t WHERE id = 1") == []
    client.execute("SELECT 1")
    other.execute("INSERT INTO t (id) VALUES (1)")

    with pytest.raises(SerializationError):
        query(client, "SELECT a FROM t WHERE id = 1")


def test_empty_block_keeps_its_foreign_key_check(connect):
    client = connect(
        autocommit=LEGACY_TRANSACTION_CONTROL, isolation_level="DEFERRED", foreign_keys=False
    )
    client.execute("CREATE TABLE child (parent REFERENCES t)")
    with client.migration(check_foreign_keys=True):
        pass

    client.execute("SELECT 1")
    client.execute("INSERT INTO child VALUES (9)")
    with pytest.raises(IntegrityError):
        client.commit()


def test_reading_the_version_repeats_no_copy(client, other):
    other.execute("INSERT INTO t VALUES (1, 1, 'a')")
    with client.migration():
        client.execute("CREATE TABLE copy (id INTEGER PRIMARY KEY, a, b)")
        client.execute("INSERT INTO copy SELECT * FROM t")

    sent = count_requests(client)
    assert query(client, "PRAGMA user_version") == [(0,)]
    assert not any(b"INSERT INTO copy" in (request.body or b"") for request in sent.requests)
