"""A transaction stores the times and random values that it has read from its triggers."""

import pytest

from pyrqlite import Connection, IntegrityError
from tests.support.clients import Connect, query
from tests.support.io_modes import sync_only

io_mode = sync_only  # these tests do not depend on the I/O mode

UPDATE = "UPDATE post SET title = 'new' WHERE id = 1"
READ = "SELECT updated_at FROM post WHERE id = 1"


class Clock:
    """A clock that only the test advances."""

    def __init__(self) -> None:
        self.seconds = 1000

    def __call__(self) -> float:
        return self.seconds


@pytest.fixture
def time() -> Clock:
    return Clock()


@pytest.fixture(params=["sandbox", "dry runs"])
def writer(
    request: pytest.FixtureRequest, connect: Connect, other: Connection, time: Clock
) -> Connection:
    if request.param == "dry runs":
        request.getfixturevalue("without_sandbox")
    other.executescript("""
        CREATE TABLE post (
            id INTEGER PRIMARY KEY, title, slug UNIQUE, updated_at, minute AS (updated_at / 60)
        );
        CREATE TABLE audit (title, token, at DEFAULT (unixepoch()));
        CREATE TABLE copy (y);
        CREATE TABLE bid (id INTEGER PRIMARY KEY, deadline, state DEFAULT 'in time');
        CREATE VIEW recent AS SELECT id, updated_at FROM post;
        INSERT INTO post (id, title, updated_at) VALUES (1, 'a', 0), (2, 'b', 0);
        CREATE TRIGGER touch AFTER UPDATE OF title ON post BEGIN
            UPDATE post SET updated_at = unixepoch() WHERE id = new.id;
        END;
        CREATE TRIGGER name AFTER INSERT ON post WHEN new.slug IS NULL BEGIN
            UPDATE post SET slug = hex(randomblob(8)), updated_at = unixepoch() WHERE id = new.id;
        END;
        CREATE TRIGGER log AFTER DELETE ON post BEGIN
            INSERT INTO audit (title, token) VALUES (old.title, random());
        END
    """)
    return connect(clock=time)


@pytest.mark.usefixtures("each_age")
@pytest.mark.parametrize(
    ("then", "read"),
    [
        ("", READ),
        ("", "SELECT minute FROM post WHERE id = '1'"),
        ("", "SELECT * FROM post"),
        ("", "SELECT max(updated_at) FROM recent"),
        ("", "SELECT id FROM post WHERE updated_at = 1000"),
        ("UPDATE post SET title = 'newer' WHERE id = 2", "SELECT * FROM recent"),
        ("UPDATE post SET id = 3 WHERE id = 1", "SELECT updated_at FROM post WHERE id = 3"),
        ("DELETE FROM post WHERE id = 2", "SELECT token FROM audit"),
        ("DELETE FROM post WHERE id = 2", "SELECT at FROM audit"),
        ("INSERT INTO post (title) VALUES ('c')", "SELECT slug, updated_at FROM post"),
        ("INSERT INTO copy SELECT updated_at FROM recent", "SELECT y FROM copy"),
        ("CREATE TABLE kept AS SELECT * FROM post", "SELECT * FROM kept"),
        ("ALTER TABLE post RENAME updated_at TO at", "SELECT at FROM post"),
    ],
)
def test_what_was_read_is_stored(writer: Connection, time: Clock, then: str, read: str) -> None:
    writer.execute(UPDATE)
    time.seconds += 100
    writer.execute(then)
    seen = query(writer, read)

    time.seconds += 100
    writer.commit()

    assert query(writer, read) == seen


@pytest.mark.parametrize(
    "use",
    [
        "UPDATE post SET slug = 'mine' WHERE updated_at = 1000",
        "INSERT INTO copy SELECT id FROM recent WHERE updated_at = 1000",
        "UPDATE post SET slug = 'mine' WHERE id = 1 RETURNING updated_at",
    ],
)
def test_a_write_can_use_the_time(writer: Connection, time: Clock, use: str) -> None:
    writer.execute(UPDATE)
    cursor = writer.execute(use)
    assert cursor.rowcount == 1

    time.seconds += 100
    writer.commit()

    assert query(writer, READ) == [(1000,)]


@pytest.mark.parametrize(
    "body",
    [
        "SELECT RAISE(ABORT, 'late')",
        "SELECT RAISE(IGNORE)",
        "DELETE FROM bid WHERE id = new.id",
        "UPDATE bid SET state = 'late' WHERE id = new.id",
    ],
)
@pytest.mark.parametrize("timing", ["BEFORE", "AFTER"])
def test_a_condition_holds_at_the_commit(
    writer: Connection, time: Clock, timing: str, body: str
) -> None:
    writer.executescript(f"""
        INSERT INTO bid VALUES (1, NULL, 'none');
        CREATE TRIGGER late {timing} UPDATE OF deadline ON bid WHEN unixepoch() > new.deadline
        BEGIN {body}; END
    """)
    assert writer.execute("UPDATE bid SET deadline = 1050, state = 'in time'").rowcount == 1
    if "RAISE" not in body:
        assert query(writer, "SELECT state FROM bid") == [("in time",)]

    time.seconds += 100
    writer.commit()

    assert query(writer, "SELECT state FROM bid") == [("in time",)]


def test_a_caught_error_keeps_its_cause(writer: Connection, time: Clock) -> None:
    writer.executescript("CREATE UNIQUE INDEX once ON post (updated_at) WHERE updated_at > 0")
    writer.execute(UPDATE)
    with pytest.raises(IntegrityError):
        writer.execute("UPDATE post SET updated_at = 1000 WHERE id = 2")

    time.seconds += 100
    writer.commit()

    assert query(writer, READ) == [(1000,)]


@pytest.mark.usefixtures("each_age")
@pytest.mark.parametrize(
    "then",
    [
        "",
        "UPDATE bid SET state = 'late' WHERE deadline < unixepoch()",
        "SELECT title FROM post",
        "UPDATE post SET title = 'newer' WHERE id = 1",
        "INSERT INTO post (title) VALUES ('c') RETURNING id",
        "DELETE FROM post WHERE id = 2",
    ],
)
def test_an_unread_time_is_the_commits(writer: Connection, time: Clock, then: str) -> None:
    writer.execute(UPDATE)
    writer.execute(then)

    time.seconds += 100
    writer.commit()

    assert query(writer, READ) == [(1100,)]


def test_a_time_stays_once_it_has_been_read(writer: Connection, time: Clock) -> None:
    writer.execute(UPDATE)
    writer.execute(READ)
    writer.execute("UPDATE post SET slug = 'mine' WHERE id = 2")
    writer.execute("SELECT title FROM post")

    time.seconds += 100
    writer.commit()

    assert query(writer, READ) == [(1000,)]


def test_a_batch_can_use_the_time_of_its_own_trigger(writer: Connection, time: Clock) -> None:
    rename = "UPDATE post SET title = 'new' WHERE id = 1 AND updated_at = ?"
    assert writer.executemany(rename, [[0], [1000]]).rowcount == 2

    time.seconds += 100
    writer.commit()

    assert query(writer, READ) == [(1000,)]


def test_a_claim_can_use_the_time(writer: Connection, time: Clock) -> None:
    writer.execute(UPDATE)
    claim = "SELECT id FROM post WHERE updated_at > 1050 FOR UPDATE SKIP LOCKED"
    assert query(writer, claim) == []

    time.seconds += 100
    writer.commit()

    assert query(writer, READ) == [(1000,)]


def test_an_error_in_another_table_shows_no_time(writer: Connection, time: Clock) -> None:
    writer.execute(UPDATE)
    with pytest.raises(IntegrityError):
        writer.execute("INSERT INTO bid (id) VALUES (1), (1)")

    time.seconds += 100
    writer.commit()

    assert query(writer, READ) == [(1100,)]
