"""In `sqlite3`'s modes, the lock's response carries the first write's rows and the next keys."""

import pytest

from pyrqlite import Connection, IntegrityError
from tests.support.clients import Connect, query
from tests.support.fake_clock import FakeClock
from tests.support.io_modes import sync_only
from tests.support.meter import count_requests
from tests.support.plain_http import send_once
from tests.support.servers import RunningServer
from tests.support.waiting import Clock

io_mode = sync_only
pytestmark = pytest.mark.usefixtures("fake_clock")
LOCK = "/db/request"
RESERVE = "/db/request"
FETCH = "/db/query"
COMMIT = "/db/execute"
ADD_AUTHOR = "INSERT INTO author (name) VALUES (?)"
ADD_BOOK = "INSERT INTO book (author) VALUES (?)"
VISIT = "UPDATE author SET visits = visits + 1 WHERE id = 1 RETURNING visits"


@pytest.fixture
def schema_script() -> str:
    return """
        CREATE TABLE author (id INTEGER PRIMARY KEY, name TEXT UNIQUE, visits DEFAULT 0, photo);
        CREATE TABLE book (id INTEGER PRIMARY KEY, author INTEGER REFERENCES author);
        CREATE TABLE rating (
            user BLOB, book INTEGER, stars CHECK (stars < 6), at DEFAULT CURRENT_TIMESTAMP,
            PRIMARY KEY (user, book)
        ) WITHOUT ROWID;
    """


@pytest.fixture
def writer(connect: Connect) -> Connection:
    """A connection whose writers lock, and which has added two authors with a book each."""
    connection = connect(isolation_level="DEFERRED")
    for name in ("ann", "bob"):
        add_family(connection, name)
    return connection


def add_family(connection: Connection, name: str) -> tuple[int | None, int | None]:
    author = connection.execute(ADD_AUTHOR, [name]).lastrowid
    book = connection.execute(ADD_BOOK, [author]).lastrowid
    connection.commit()
    return author, book


def test_parent_with_children_is_a_lock_and_a_commit(writer: Connection) -> None:
    counting = count_requests(writer)
    assert add_family(writer, "eve") == (3, 3)
    assert counting.paths == [LOCK, COMMIT]


@pytest.mark.parametrize(
    "write",
    [
        VISIT,
        "DELETE FROM book WHERE id = 2",
        "INSERT INTO rating (user, book, stars) VALUES (x'00ff', 1, 5)",
    ],
)
def test_write_by_key_is_a_lock_and_a_commit(writer: Connection, write: str) -> None:
    counting = count_requests(writer)
    cursor = writer.execute(write)
    writer.commit()

    assert cursor.rowcount == 1
    assert counting.paths == [LOCK, COMMIT]


def test_reserved_tables_share_one_reservation(writer: Connection, connect: Connect) -> None:
    reserving = connect(process=1)
    counting = count_requests(writer)
    keys = []
    for number in range(4):
        keys.append(add_family(reserving, f"reserved {number}"))
        counting.requests.clear()
        keys.append(add_family(writer, f"locked {number}"))

    assert counting.paths == [LOCK, RESERVE, COMMIT]
    assert query(writer, "SELECT author, id FROM book WHERE id > 2 ORDER BY id") == keys


def test_duplicate_is_reported_by_the_statement(writer: Connection) -> None:
    with pytest.raises(IntegrityError, match=r"author\.name"):
        writer.execute(ADD_AUTHOR, ["ann"])
    assert add_family(writer, "eve") == (3, 3)


def test_waiter_gets_the_rows_after_the_holders_commit(
    writer: Connection, connect: Connect, clock: Clock
) -> None:
    holder = connect(isolation_level="DEFERRED", process=1)
    assert query(holder, VISIT) == [(1,)]

    clock.each_round = holder.commit
    assert query(writer, VISIT) == [(2,)]
    writer.commit()


def test_old_key_is_read_again(
    writer: Connection, server: RunningServer, fake_clock: FakeClock
) -> None:
    writer.execute(ADD_AUTHOR, ["eve"])
    body = b'["INSERT INTO book (author) VALUES (1)"]'
    send_once(server.url, "POST", "/db/execute", body, {"Content-Type": "application/json"})
    fake_clock.advance(0.03)

    assert writer.execute(ADD_BOOK, [3]).lastrowid == 4
    writer.commit()


@pytest.mark.parametrize(
    "ddl",
    [
        "ALTER TABLE author DROP photo",
        "ALTER TABLE author ADD email DEFAULT 'none'",
        "DROP TABLE book",
    ],
)
def test_unnoticed_ddl_causes_no_conflict(writer: Connection, connect: Connect, ddl: str) -> None:
    connect(autocommit=True, process=1).execute(ddl)

    returned = query(writer, f"{ADD_AUTHOR} RETURNING *", "eve")
    writer.commit()
    assert returned == query(writer, "SELECT * FROM author WHERE id = 3")


@pytest.mark.parametrize(
    ("write", "value"),
    [(ADD_AUTHOR, "marker" * 1000), ("DELETE FROM author WHERE name LIKE ?", "marker%")],
    ids=["long key", "scan"],
)
def test_only_short_lookups_enter_the_log(writer: Connection, write: str, value: str) -> None:
    counting = count_requests(writer)
    writer.execute(write, [value])

    assert counting.paths == [LOCK, FETCH]
    assert b"marker" not in (counting.requests[0].body or b"")


def test_insert_with_a_trigger_is_a_lock_and_a_commit(writer: Connection) -> None:
    writer.executescript("""
        CREATE TABLE audit (id INTEGER PRIMARY KEY, author);
        CREATE TRIGGER added AFTER INSERT ON author BEGIN
            INSERT INTO audit (author) VALUES (new.id);
        END;
    """)
    add_family(writer, "eve")

    counting = count_requests(writer)
    assert add_family(writer, "joe") == (4, 4)
    assert counting.paths == [LOCK, COMMIT]
    assert query(writer, "SELECT * FROM audit") == [(1, 3), (2, 4)]


def test_reservation_during_the_lock_is_noticed(writer: Connection, connect: Connect) -> None:
    writer.executescript(
        "DROP TABLE book; CREATE TABLE book (id INTEGER PRIMARY KEY AUTOINCREMENT, author)"
    )
    reserving = connect(process=1)
    add_family(reserving, "eve")
    add_family(writer, "joe")

    writer.execute(ADD_AUTHOR, ["kim"])
    reserved = reserving.execute(ADD_BOOK, [1]).lastrowid
    assert writer.execute(ADD_BOOK, [1]).lastrowid != reserved
    writer.commit()
    reserving.commit()
