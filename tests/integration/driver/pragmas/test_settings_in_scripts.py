"""A script's PRAGMAs apply to the right statements, and split it only where they must."""

from contextlib import nullcontext

import pytest

from pyrqlite import IntegrityError, NotSupportedError, OperationalError
from pyrqlite._protocol.server_extensions import Extensions
from tests.support.clients import query
from tests.support.io_modes import sync_only
from tests.support.meter import count_requests, measure

io_mode = sync_only


@pytest.fixture
def schema_script():
    return """
        CREATE TABLE ticket (id INTEGER PRIMARY KEY, code);
        INSERT INTO ticket VALUES (1, 'a'), (2, 'b');
    """


def test_reading_foreign_keys_leaves_the_script_atomic(connect):
    db = connect(autocommit=True, foreign_keys=False)

    with pytest.raises(IntegrityError):
        db.executescript(
            "DELETE FROM ticket WHERE id = 2; PRAGMA foreign_keys; INSERT INTO ticket VALUES (1, 0)"
        )

    assert query(db, "SELECT count(*) FROM ticket") == [(2,)]


def test_results_that_a_script_discards_are_not_requested(other):
    assert not measure(lambda: other.executescript("PRAGMA table_info(ticket)")).requests


def test_vacuum_frees_pages(other):
    other.execute("INSERT INTO ticket VALUES (3, zeroblob(100000))")

    other.executescript("DELETE FROM ticket; VACUUM; INSERT INTO ticket VALUES (1, 'c')")

    assert query(other, "PRAGMA freelist_count") == [(0,)]


@pytest.mark.parametrize("setting", ["case_sensitive_like", "recursive_triggers"])
def test_random_rows_are_refused_if_a_rerun_would_lose_a_setting(other, setting):
    script = f"PRAGMA {setting} = ON; UPDATE ticket SET code = random(); PRAGMA {setting} = OFF"

    with pytest.raises(NotSupportedError, match="random"):
        other.executescript(script)

    assert query(other, "SELECT code FROM ticket ORDER BY id") == [("a",), ("b",)]


def test_query_only_refuses_a_function_that_writes(other):
    other.execute("PRAGMA query_only = ON")

    with pytest.raises(OperationalError, match="readonly database"):
        other.execute("SELECT InitSpatialMetadata()")


def test_setup_of_a_vector_search_is_left_out(other):
    other._session.database.capabilities.extensions = Extensions({"vector_init": [3]})

    # The server lacks the extension, so it would reject the call.
    other.executescript("DELETE FROM ticket; SELECT vector_init('ticket', 'code', 'dimension=2')")

    assert query(other, "SELECT * FROM ticket") == []


def test_follower_read_notices_that_a_table_became_a_view(connect, other, fake_clock):
    other.execute("PRAGMA case_sensitive_like = ON")
    query(other, "SELECT * FROM ticket")
    connect(process=1, autocommit=True).executescript("""
        ALTER TABLE ticket RENAME TO stored;
        CREATE VIEW ticket AS SELECT * FROM stored WHERE code LIKE 'A';
    """)

    fake_clock.advance(3600)
    with pytest.raises(NotSupportedError, match="LIKE in ticket"):
        other.execute("SELECT * FROM ticket", level="none")


def test_unparsed_query_may_not_call_a_function_that_writes(other):
    with pytest.raises(NotSupportedError):
        other.execute("SELECT InitSpatialMetadata() FROM")


def test_reading_the_encoding_takes_one_request(other):
    query(other, "SELECT * FROM ticket")

    assert len(measure(lambda: other.execute("PRAGMA encoding")).requests) == 1


def test_ties_in_a_new_table_are_broken(other):
    sent = count_requests(other)

    other.executescript("""
        CREATE TABLE draw AS SELECT id, 0 AS rank, 0 AS round FROM ticket;
        CREATE INDEX by_rank ON draw (rank);
        CREATE INDEX by_round ON draw (round);
        DELETE FROM ticket
            WHERE id = (SELECT id FROM draw WHERE rank >= 0 AND round >= 0 ORDER BY rank LIMIT 1);
    """)

    [write] = [request for request in sent.requests if request.path == "/db/execute"]
    assert b"ORDER BY rank, " in write.body
    assert query(other, "SELECT id FROM ticket") == [(2,)]


def test_rerun_with_random_rows_leaves_no_stale_counter(other):
    other.execute("INSERT INTO ticket VALUES (3, 'c')")

    other.executescript("UPDATE ticket SET code = random()")

    assert query(other, "SELECT count(DISTINCT code) FROM ticket") == [(3,)]
    with pytest.raises(NotSupportedError, match="changes"):
        other.execute("SELECT changes()")


@pytest.mark.parametrize(
    ("pragma", "is_allowed"), [("user_version", True), ("user_version = 1", False)]
)
def test_query_only_allows_only_pragmas_that_read(other, pragma, is_allowed):
    refusal = pytest.raises(OperationalError, match="readonly database")

    with nullcontext() if is_allowed else refusal:
        other.executescript(f"PRAGMA query_only = ON; PRAGMA {pragma}")


def test_untrusted_schema_is_not_loaded_for_a_query_without_tables(other, fake_clock):
    other.execute("PRAGMA trusted_schema = OFF")
    query(other, "SELECT * FROM ticket")
    fake_clock.advance(3600)

    assert len(measure(lambda: query(other, "SELECT 1")).requests) == 1
