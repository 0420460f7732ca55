"""A reader stays at its snapshot after one of its results has changed, as in SQLite's WAL mode."""

from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite import Connection, SerializationError
from pyrqlite._plan.binding.system_table_names import VERSIONS
from pyrqlite._transaction.log import statement_log
from pyrqlite._transport.sans_io import Request
from tests.integration.driver.with_replica import nodes_only
from tests.support.clients import query
from tests.support.meter import count_requests
from tests.support.plain_http import post
from tests.support.servers import RunningServer

pytestmark = [nodes_only, pytest.mark.usefixtures("fake_clock")]

STATE = "SELECT state FROM machine WHERE id = 1"
TAGS = "SELECT id FROM tag WHERE machine = 1"
RECREATE_TAG = [
    "DROP TABLE tag",
    "CREATE TABLE tag (id INTEGER PRIMARY KEY, machine INTEGER REFERENCES machine)",
    "CREATE INDEX by_machine ON tag (machine)",
]


@pytest.fixture
def schema_script() -> str:
    return """
        CREATE TABLE machine (id INTEGER PRIMARY KEY, state TEXT);
        CREATE TABLE tag (id INTEGER PRIMARY KEY, machine INTEGER REFERENCES machine);
        CREATE INDEX by_machine ON tag (machine);
        INSERT INTO machine VALUES (1, 'idle'), (2, 'idle'), (3, 'idle');
        INSERT INTO tag VALUES (5, 1);
    """


@pytest.fixture
def reader(client: Connection, other: Connection) -> Connection:
    """A transaction whose first result has changed."""
    client.execute("BEGIN")
    assert query(client, STATE) == [("idle",)]
    other.execute("UPDATE machine SET state = 'busy' WHERE id = 1")
    return client


@pytest.mark.every_case
@pytest.mark.parametrize("sql", [TAGS, f"WITH own AS ({TAGS}) SELECT * FROM own"])
def test_unchanged_table(reader: Connection, other: Connection, sql: str) -> None:
    assert query(reader, sql) == [(5,)]
    other.execute("DELETE FROM tag")
    reader.commit()


def test_lookup_depends_only_on_its_row(reader: Connection, other: Connection) -> None:
    assert query(reader, "SELECT state FROM machine WHERE id = 2") == [("idle",)]
    other.execute("UPDATE machine SET state = 'off' WHERE id = 2")
    assert query(reader, "SELECT state FROM machine WHERE id = 3") == [("idle",)]
    reader.commit()


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("change", "sql"),
    [
        ("SELECT 1", STATE),
        ("DELETE FROM tag WHERE id = 5", "SELECT * FROM tag WHERE id = 5"),
        ("DELETE FROM tag WHERE id = 5", TAGS),
        ("UPDATE tag SET machine = NULL WHERE id = 5", TAGS),
        ("INSERT INTO tag VALUES (6, 1)", TAGS),
        ("ALTER TABLE tag ADD COLUMN note", "SELECT * FROM tag"),
    ],
)
def test_changed_data_conflicts(
    reader: Connection, other: Connection, change: str, sql: str
) -> None:
    assert query(reader, TAGS) == [(5,)]
    other.execute(change)

    with pytest.raises(SerializationError):
        reader.execute(sql)


@pytest.mark.every_case
@pytest.mark.parametrize(
    "act",
    [
        lambda connection: connection.execute("INSERT INTO tag VALUES (6, 1)"),
        lambda connection: connection.execute("SELECT * FROM tag WHERE id = 5 FOR UPDATE"),
        lambda connection: connection.lock("job"),
    ],
    ids=["write", "row lock", "named lock"],
)
def test_write_or_lock_conflicts(
    reader: Connection, other: Connection, act: Callable[[Connection], object]
) -> None:
    assert query(reader, TAGS) == [(5,)]

    with pytest.raises(SerializationError), reader:
        act(reader)
    assert query(other, TAGS) == [(5,)]


def test_lock_holder_does_not_stay_behind(client: Connection, other: Connection) -> None:
    client.lock("job")
    assert query(client, STATE) == [("idle",)]
    other.execute("UPDATE machine SET state = 'busy' WHERE id = 1")

    with pytest.raises(SerializationError):
        client.execute(TAGS)


def test_script_conflicts(reader: Connection, other: Connection) -> None:
    """A script's write set does not name its tables."""
    assert query(reader, TAGS) == [(5,)]
    other.executescript("DELETE FROM tag")

    with pytest.raises(SerializationError):
        reader.execute(TAGS)


def test_restore_conflicts(reader: Connection, other: Connection, tmp_path: Path) -> None:
    assert query(reader, TAGS) == [(5,)]
    other.execute("DELETE FROM tag")
    other.admin.backup(tmp_path / "later.db")
    other.admin.load(tmp_path / "later.db", force=True)

    with pytest.raises(SerializationError):
        reader.execute(TAGS)


def turn_clock_back(server: RunningServer) -> None:
    """Imitate a node that has older data, but the same `schema_version`."""
    rewind = f"UPDATE {VERSIONS} SET n = 1 WHERE name = '' OR name GLOB 'tag*'"
    post(server.url, "/db/execute", [rewind])


def test_result_from_before_the_snapshot_conflicts(
    reader: Connection, server: RunningServer
) -> None:
    assert query(reader, TAGS) == [(5,)]
    post(server.url, "/db/execute", ["DELETE FROM tag"])
    turn_clock_back(server)

    with pytest.raises(SerializationError):
        reader.execute(TAGS)


def test_check_that_is_older_than_the_result_proves_nothing(
    reader: Connection, other: Connection, server: RunningServer
) -> None:
    assert query(reader, TAGS) == [(5,)]
    other.execute("DELETE FROM tag")
    sent = count_requests(reader)

    def before_check(request: Request) -> None:
        if len(sent.paths) == 2:
            turn_clock_back(server)

    sent.before = before_check
    with pytest.raises(SerializationError):
        reader.execute(TAGS)


def test_table_that_another_program_has_recreated_conflicts(
    reader: Connection, server: RunningServer
) -> None:
    """Neither its definition nor its versions have changed, but its rows are gone."""
    assert query(reader, TAGS) == [(5,)]
    post(server.url, "/db/execute", RECREATE_TAG)

    with pytest.raises(SerializationError):
        reader.execute(TAGS)


@pytest.mark.usefixtures("has_replica")
def test_no_snapshot_before_the_drivers_first_write(
    server: RunningServer, schema_script: str
) -> None:
    """Without a version table, the first result has neither a time nor a `schema_version`."""
    post(server.url, "/db/execute", [schema_script])

    with closing(pyrqlite.connect(server.url, autocommit=True)) as reader:
        reader.execute("BEGIN")
        assert query(reader, STATE) == [("idle",)]

        with closing(pyrqlite.connect(server.url, autocommit=True)) as writer:
            writer.execute("UPDATE machine SET state = 'busy' WHERE id = 1")
        post(server.url, "/db/execute", RECREATE_TAG)

        with pytest.raises(SerializationError):
            reader.execute(TAGS)


def test_follower_read_conflicts(reader: Connection) -> None:
    assert query(reader, TAGS) == [(5,)]

    with pytest.raises(SerializationError):
        reader.execute(TAGS, level="none")


def test_compacted_log_conflicts(
    reader: Connection, other: Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The log no longer shows which queries are newer than the snapshot."""
    monkeypatch.setattr(statement_log, "_MAX_READ_ONLY_ENTRIES", 2)
    assert query(reader, TAGS) == [(5,)]
    other.execute("DELETE FROM tag")

    with pytest.raises(SerializationError):
        reader.execute(TAGS)


@pytest.mark.every_case
@pytest.mark.parametrize(
    "sql",
    [
        "SELECT json(state) FROM machine WHERE id = 2",
        "SELECT state FROM machine NOT INDEXED WHERE id = 2",
    ],
    ids=["error", "incomplete read set"],
)
def test_unusual_lookup_depends_on_its_whole_table(reader: Connection, sql: str) -> None:
    with pytest.raises(SerializationError):
        reader.execute(sql)


def test_snapshot_advances_with_a_validation(client: Connection, other: Connection) -> None:
    client.execute("BEGIN")
    assert query(client, STATE) == [("idle",)]
    other.execute("UPDATE machine SET state = state WHERE id = 1")
    other.execute("INSERT INTO tag VALUES (6, 1)")
    assert query(client, TAGS) == [(5,), (6,)]

    other.execute("UPDATE machine SET state = 'busy' WHERE id = 1")
    assert query(client, TAGS) == [(5,), (6,)]
    client.commit()


def test_results_from_two_times_are_no_snapshot(client: Connection, other: Connection) -> None:
    assert query(client, STATE) == [("idle",)]
    other.execute("UPDATE machine SET state = 'busy' WHERE id = 1")
    other.execute("DELETE FROM tag")
    assert query(client, TAGS) == []
    client.execute("SAVEPOINT late")

    # This statement sends no version probe, which would reveal the change.
    with pytest.raises(SerializationError):
        client.execute("PRAGMA encoding")


def test_each_result_since_the_snapshot_is_checked(client: Connection, other: Connection) -> None:
    assert query(client, STATE) == [("idle",)]
    client.execute("SAVEPOINT early")
    assert query(client, STATE) == [("idle",)]
    client.execute("RELEASE early")

    other.execute("UPDATE machine SET state = 'busy' WHERE id = 1")
    other.execute("DELETE FROM tag")
    assert query(client, TAGS) == []
    assert query(client, "SELECT state FROM machine WHERE id = 2") == [("idle",)]

    with pytest.raises(SerializationError):
        client.commit()


def test_check_is_linearizable(reader: Connection) -> None:
    """A new leader may not have applied its Raft log yet, and would miss changes."""
    sent = count_requests(reader)

    assert query(reader, TAGS) == [(5,)]
    assert sent.requests[-1].parameters["level"] == "linearizable"


def test_reader_catches_up_if_its_result_returns(reader: Connection, other: Connection) -> None:
    assert query(reader, "SELECT state FROM machine WHERE id = 2") == [("idle",)]
    other.execute("UPDATE machine SET state = 'idle' WHERE id = 1")
    other.execute("INSERT INTO tag VALUES (6, 1)")

    assert query(reader, TAGS) == [(5,), (6,)]
    reader.execute("DELETE FROM tag")
    reader.commit()


def test_implicit_transaction_still_conflicts(client: Connection, other: Connection) -> None:
    assert query(client, STATE) == [("idle",)]
    other.execute("UPDATE machine SET state = 'busy' WHERE id = 1")
    assert query(client, TAGS) == [(5,)]

    with pytest.raises(SerializationError):
        client.commit()


def test_only_a_changed_result_costs_requests(client: Connection, other: Connection) -> None:
    client.execute("BEGIN")
    query(client, STATE)
    sent = count_requests(client)

    def requests_for(sql: str) -> int:
        sent.requests.clear()
        client.execute(sql)
        return len(sent.paths)

    other.execute("UPDATE machine SET state = 'busy' WHERE id = 2")
    assert requests_for(TAGS) == 1

    other.execute("UPDATE machine SET state = 'busy' WHERE id = 1")
    assert requests_for(TAGS) == 3  # the query, the failed validation, and the check
    assert requests_for(TAGS) == 2
    assert requests_for("COMMIT") == 0


def test_failed_check_is_not_repeated(reader: Connection, other: Connection) -> None:
    assert query(reader, TAGS) == [(5,)]
    other.execute("DELETE FROM tag")
    sent = count_requests(reader)

    with pytest.raises(SerializationError):
        reader.execute(TAGS)
    assert len(sent.paths) == 3  # the query, the check, and the failed validation
