"""A block that is entered twice, left out of order or shared with a thread stores nothing."""

import contextvars
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

import pyrqlite
import pyrqlite.sqlite3
from pyrqlite import OperationalError, ProgrammingError, Rollback
from tests.support.io_modes import wait_for

ADD = "INSERT INTO star VALUES (?)"


@pytest.fixture
def stored(target):
    with closing(pyrqlite.connect(target, autocommit=True)) as other:
        other.execute("CREATE TABLE star (name TEXT PRIMARY KEY)")
        yield lambda: "".join(name for (name,) in other.execute("SELECT * FROM star ORDER BY 1"))


@pytest.fixture(params=[True, False], ids=["autocommit", "transaction"])
def connection(request, target, io_mode, stored):
    with closing(io_mode.connect(target, autocommit=request.param)) as opened:
        yield opened


class Manual:
    """A block of either I/O mode, which the test enters and leaves by hand."""

    def __init__(self, connection, **options):
        self.block = getattr(connection, "inner", connection).transaction(**options)

    def enter(self):
        if isinstance(self.block, pyrqlite.aio.AsyncTransactionBlock):
            wait_for(self.block.__aenter__())
        else:
            self.block.__enter__()
        return self

    def leave(self, error=None):
        arguments = (error and type(error), error, None)
        if isinstance(self.block, pyrqlite.aio.AsyncTransactionBlock):
            return wait_for(self.block.__aexit__(*arguments))
        return self.block.__exit__(*arguments)


def test_open_block_cannot_be_entered_again(connection, stored):
    block = Manual(connection).enter()
    connection.execute(ADD, ["a"])
    with pytest.raises(ProgrammingError, match="already open"):
        block.enter()
    assert block.leave(Rollback())

    block.enter()
    connection.execute(ADD, ["b"])
    block.leave()
    assert stored() == "b"


@pytest.mark.parametrize("inner_error", [None, Rollback()], ids=repr)
@pytest.mark.parametrize("outer_error", [None, Rollback()], ids=repr)
def test_blocks_left_out_of_order_are_undone(connection, stored, outer_error, inner_error):
    outer = Manual(connection).enter()
    connection.execute(ADD, ["a"])
    inner = Manual(connection).enter()
    connection.execute(ADD, ["b"])

    with pytest.raises(ProgrammingError, match="out of order"):
        outer.leave(outer_error)
    with pytest.raises(OperationalError, match="has been rolled back"):
        connection.execute(ADD, ["c"])
    with pytest.raises(OperationalError, match="has been rolled back"):
        Manual(connection).enter()
    with pytest.raises(ProgrammingError, match="out of order"):
        inner.leave(inner_error)

    connection.execute(ADD, ["d"])
    connection.commit()
    assert stored() == "d"


def test_enclosing_block_survives_disorder_inside_it(connection, stored):
    with connection.transaction():
        connection.execute(ADD, ["a"])
        outer = Manual(connection).enter()
        inner = Manual(connection, force_rollback=True).enter()
        connection.execute(ADD, ["b"])
        assert not outer.leave(KeyError())
        assert not inner.leave(KeyError())
    assert stored() == "a"


def test_with_connection_hides_no_exception(connection, stored):
    block = Manual(connection).enter()
    connection.execute(ADD, ["a"])
    with pytest.raises(KeyError), connection:
        raise KeyError
    with pytest.raises(ProgrammingError):
        block.leave()

    connection.commit()
    assert stored() == ""


def test_rollback_recovers_from_a_block_that_can_never_be_left(target, stored):
    with closing(pyrqlite.connect(target)) as connection:
        Manual(connection).enter()
        connection.execute(ADD, ["a"])
        with pytest.raises(ProgrammingError, match="cannot commit"):
            connection.commit()

        connection.rollback()
        connection.execute(ADD, ["b"])
        connection.commit()
    assert stored() == "b"


def test_only_a_thread_of_the_block_can_nest_another(target, stored):
    def add_in_block(name):
        with connection.transaction():
            connection.execute(ADD, [name])

    with closing(pyrqlite.connect(target)) as connection, ThreadPoolExecutor(1) as pool:
        with connection.transaction():
            with pytest.raises(ProgrammingError, match="another thread"):
                pool.submit(contextvars.Context().run, add_in_block, "a").result()
            pool.submit(contextvars.copy_context().run, add_in_block, "b").result()
            pool.submit(connection.execute, ADD, ["c"]).result()
            contextvars.Context().run(add_in_block, "d")
            assert stored() == ""
        pool.submit(add_in_block, "e").result()
    assert stored() == "bcde"


def test_any_thread_can_nest_a_block_after_begin(target, stored):
    def add_in_block(name):
        with connection.transaction():
            connection.execute(ADD, [name])

    with closing(pyrqlite.connect(target)) as connection, ThreadPoolExecutor(1) as pool:
        for name, end in (("a", connection.rollback), ("b", connection.commit)):
            connection.execute("BEGIN")
            pool.submit(contextvars.Context().run, add_in_block, name).result()
            end()
    assert stored() == "b"


@pytest.mark.parametrize("connect", [pyrqlite.connect, pyrqlite.sqlite3.connect])
def test_script_cannot_rely_on_a_pragma_that_the_block_ignores(target, stored, connect):
    with closing(connect(target, foreign_keys=True)) as connection, connection.transaction():
        with pytest.raises(ProgrammingError, match="foreign_keys"):
            connection.executescript("DROP TABLE star; PRAGMA foreign_keys = OFF")
        with pytest.raises(ProgrammingError, match="COMMIT"):
            connection.executescript("BEGIN; DROP TABLE star; COMMIT")
        connection.executescript(
            "PRAGMA foreign_keys = ON; PRAGMA foreign_keys; INSERT INTO star VALUES ('a')"
        )
    assert stored() == "a"


@pytest.mark.parametrize("connect", [pyrqlite.connect, pyrqlite.sqlite3.connect])
def test_script_that_begins_a_block_can_turn_foreign_keys_on(target, stored, connect):
    script = """
        PRAGMA journal_mode = WAL;
        PRAGMA foreign_keys = ON;
        CREATE TABLE planet (star REFERENCES star ON DELETE CASCADE);
        INSERT INTO star VALUES ('a'), ('b');
        INSERT INTO planet VALUES ('a');
        DELETE FROM star WHERE name = 'a';
    """
    with closing(connect(target, foreign_keys=False)) as connection:
        with connection.transaction(force_rollback=True):
            connection.execute(ADD, ["c"])
            with pytest.raises(pyrqlite.NotSupportedError, match="foreign keys"):
                connection.executescript(script)

        with connection.transaction():
            for refused in (f"{script} PRAGMA foreign_keys = OFF", f"DELETE FROM star; {script}"):
                with pytest.raises(ProgrammingError, match="foreign_keys"):
                    connection.executescript(refused)
            connection.executescript(script)

        assert connection.execute("SELECT * FROM planet").fetchall() == []
        with pytest.raises(pyrqlite.IntegrityError):
            connection.execute("INSERT INTO planet VALUES ('z')")
    assert stored() == "b"


def test_schema_script_is_undone_with_its_block(connection):
    with connection.transaction(force_rollback=True):
        connection.executescript("""
            CREATE VIRTUAL TABLE search USING fts5 (name);
            CREATE TRIGGER added AFTER INSERT ON star BEGIN INSERT INTO search VALUES (new.name); END;
            INSERT INTO star VALUES ('Vega');
        """)
        assert connection.execute("SELECT * FROM search('vega')").fetchall() == [("Vega",)]

    with pytest.raises(ProgrammingError, match="no such table"):
        connection.execute("SELECT * FROM search")
