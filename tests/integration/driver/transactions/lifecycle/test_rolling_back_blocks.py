"""`Rollback` and `transaction(force_rollback=True)`, which behave as in psycopg."""

from contextlib import closing

import pytest

import pyrqlite
from pyrqlite import Rollback


@pytest.fixture(params=[True, False], ids=["autocommit", "transaction"])
def connection(request, target, io_mode):
    with closing(io_mode.connect(target, autocommit=request.param)) as opened:
        opened.executescript("CREATE TABLE star (name TEXT PRIMARY KEY)")
        yield opened


def add(connection, name):
    connection.execute("INSERT INTO star VALUES (?)", [name])


def add_and_raise(connection, name, error):
    add(connection, name)
    raise error


def names(connection):
    return "".join(name for (name,) in connection.execute("SELECT name FROM star ORDER BY name"))


def stored(connection):
    assert not connection.in_transaction
    return names(connection)


def test_rollback_ends_at_its_block(connection):
    with connection.transaction():
        add(connection, "a")
        raise Rollback
    assert stored(connection) == ""


def test_rollback_ends_at_the_innermost_block(connection):
    with connection.transaction():
        add(connection, "a")
        with connection.transaction():
            add(connection, "b")
            raise Rollback
        add(connection, "c")
    assert stored(connection) == "ac"


@pytest.mark.main
def test_rollback_ends_at_the_named_block(connection):
    with connection.transaction():
        add(connection, "a")
        with connection.transaction() as middle:
            add(connection, "b")
            with connection.transaction():
                add(connection, "c")
                raise Rollback(middle)
            pytest.fail("the inner block has stopped the exception")
        add(connection, "d")
    assert stored(connection) == "ad"


def test_rollback_of_an_ended_block_propagates(connection):
    with connection.transaction() as ended:
        add(connection, "a")
    with pytest.raises(Rollback), connection.transaction():
        add_and_raise(connection, "b", Rollback(ended))
    assert stored(connection) == "a"


def test_rollback_in_run_transaction_is_not_retried(connection, io_mode):
    attempts = []

    def work(connection):
        attempts.append(add(connection, "a"))
        raise Rollback

    assert io_mode.run_transaction(connection, work) is None
    assert (len(attempts), stored(connection)) == (1, "")


def test_forced_rollback_includes_nested_blocks(connection):
    with connection.transaction(force_rollback=True):
        add(connection, "a")
        with connection.transaction():
            add(connection, "b")
        assert names(connection) == "ab"
    assert stored(connection) == ""


def test_nested_forced_rollback_keeps_the_outer_block(connection):
    with connection.transaction():
        add(connection, "a")
        with connection.transaction(force_rollback=True):
            add(connection, "b")
    assert stored(connection) == "a"


def test_forced_rollback_hides_no_exception(connection):
    with pytest.raises(KeyError), connection.transaction(force_rollback=True):
        add_and_raise(connection, "a", KeyError())
    assert stored(connection) == ""


def test_block_can_decide_later_to_roll_back(connection):
    with connection.transaction() as block:
        add(connection, "a")
        block.force_rollback = True
    assert stored(connection) == ""


@pytest.mark.parametrize(
    "end",
    [
        lambda connection: connection.commit(),
        lambda connection: connection.execute("COMMIT"),
        lambda connection: connection.executescript("INSERT INTO star VALUES ('b'); COMMIT"),
        lambda connection: connection.rollback(),
        lambda connection: connection.execute("ROLLBACK"),
    ],
    ids=["commit", "COMMIT", "executescript", "rollback", "ROLLBACK"],
)
@pytest.mark.parametrize("is_forced", [True, False])
def test_only_the_block_ends_its_transaction(connection, end, is_forced):
    with connection.transaction(force_rollback=is_forced):
        with connection.transaction():
            add(connection, "a")
        with pytest.raises(pyrqlite.ProgrammingError, match="inside a transaction"):
            end(connection)
        assert names(connection) == "a"
    assert stored(connection) == ("" if is_forced else "a")


def test_forced_rollback_releases_locks(connection, target):
    with connection.transaction(force_rollback=True):
        connection.lock("report")
    with closing(pyrqlite.connect(target)) as other:
        assert other.lock("report", wait=False)


def test_block_takes_no_write_once_sqlite_has_ended_its_transaction(target):
    with closing(pyrqlite.connect(target, isolation_level=None)) as connection:
        connection.execute("CREATE TABLE star (name TEXT PRIMARY KEY)")
        connection.execute("BEGIN")
        with connection.transaction(force_rollback=True):
            add(connection, "a")
            with pytest.raises(pyrqlite.IntegrityError):
                connection.execute("INSERT OR ROLLBACK INTO star VALUES ('a')")
            with pytest.raises(pyrqlite.OperationalError, match="has been rolled back"):
                add(connection, "b")

        assert names(connection) == ""
