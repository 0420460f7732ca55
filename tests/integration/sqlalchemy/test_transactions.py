"""SQLAlchemy transactions: isolation levels, savepoints, external transactions and conflicts."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
import tenacity
from sqlalchemy import Connection, Engine, event, insert, select, text, update
from sqlalchemy.exc import IntegrityError, OperationalError
from sqlalchemy.orm import Session, sessionmaker

import pyrqlite
from sqlalchemy_rqlite import run_transaction
from tests.integration.sqlalchemy.models import Author, Base, Book
from tests.support.clients import as_another_client
from tests.support.engines import MakeEngine

pytestmark = pytest.mark.main


@pytest.fixture
def filled_engine(engine: Engine) -> Engine:
    """An engine whose database has an author and a counter."""
    Base.metadata.create_all(engine)
    with engine.begin() as connection:
        connection.execute(insert(Author).values(id=1, name="ann"))
    return engine


def names(engine: Engine) -> list[str]:
    with engine.connect() as connection:
        return list(connection.scalars(select(Author.name).order_by(Author.id)))


class TestLevels:
    def test_default(self, filled_engine: Engine) -> None:
        with filled_engine.connect() as connection:
            assert connection.get_isolation_level() == "SERIALIZABLE"
            assert connection.default_isolation_level == "SERIALIZABLE"
            connection.execute(insert(Author).values(name="bob"))
            connection.rollback()
        assert names(filled_engine) == ["ann"]

    @pytest.mark.parametrize("level", ["SERIALIZABLE", "READ COMMITTED", "AUTOCOMMIT"])
    def test_set_per_engine(self, make_engine: MakeEngine, level: str) -> None:
        engine = make_engine(isolation_level=level)
        with engine.connect() as connection:
            assert connection.get_isolation_level() == level

    def test_set_in_the_url(self, make_engine: MakeEngine) -> None:
        with make_engine("?isolation_level=READ%20COMMITTED").connect() as connection:
            assert connection.default_isolation_level == "READ COMMITTED"

    def test_autocommit_applies_immediately(self, filled_engine: Engine) -> None:
        with filled_engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
            connection.execute(insert(Author).values(name="bob"))
            connection.rollback()
        assert names(filled_engine) == ["ann", "bob"]
        with filled_engine.connect() as connection:
            assert connection.get_isolation_level() == "SERIALIZABLE"

    def test_unsupported_level(self, filled_engine: Engine) -> None:
        with pytest.raises(Exception, match="READ UNCOMMITTED"):
            filled_engine.connect().execution_options(isolation_level="READ UNCOMMITTED")

    @pytest.mark.parametrize(
        ("level", "conflict"), [("SERIALIZABLE", True), ("READ COMMITTED", False)]
    )
    def test_level_determines_whether_a_stale_read_conflicts(
        self, filled_engine: Engine, level: str, conflict: bool
    ) -> None:
        with filled_engine.connect().execution_options(isolation_level=level) as connection:
            found = connection.scalars(select(Author.name)).all()
            with filled_engine.begin() as other:
                other.execute(update(Author).values(name="zoe"))
            connection.execute(insert(Book).values(id=1, title=found[0], author_id=1))
            if conflict:
                with pytest.raises(OperationalError) as caught:
                    connection.commit()
                assert isinstance(caught.value.orig, pyrqlite.SerializationError)
                assert not caught.value.connection_invalidated
            else:
                connection.commit()


class TestSavepoints:
    def test_nested_with_failures(self, filled_engine: Engine) -> None:
        with Session(filled_engine) as session:
            session.add(Author(name="bob"))
            session.flush()
            nested = session.begin_nested()
            session.add(Author(name="ann"))
            with pytest.raises(IntegrityError):
                session.flush()
            nested.rollback()
            with session.begin_nested() as outer:
                session.add(Author(name="cy"))
                with session.begin_nested():
                    session.add(Author(name="dan"))
                outer.rollback()
            with session.begin_nested():
                session.add(Author(name="eve"))
            session.commit()
        assert names(filled_engine) == ["ann", "bob", "eve"]

    def test_failed_statement_keeps_the_transaction_open(self, filled_engine: Engine) -> None:
        with filled_engine.connect() as connection:
            connection.execute(insert(Author).values(name="bob"))
            with pytest.raises(IntegrityError):
                connection.execute(insert(Author).values(name="bob"))
            connection.commit()
        assert names(filled_engine) == ["ann", "bob"]

    def test_ddl_rolls_back(self, filled_engine: Engine) -> None:
        with filled_engine.connect() as connection:
            with connection.begin_nested() as savepoint:
                connection.execute(text("CREATE TABLE t (a)"))
                connection.execute(text("INSERT INTO t VALUES (1)"))
                assert connection.scalar(text("SELECT a FROM t")) == 1
                savepoint.rollback()
            with pytest.raises(Exception, match="no such table"):
                connection.execute(text("SELECT a FROM t"))


class TestRecipes:
    @pytest.fixture
    def outer_connection(self, filled_engine: Engine) -> Iterator[Connection]:
        """An external transaction that is rolled back after the test."""
        with filled_engine.connect() as connection:
            transaction = connection.begin()
            yield connection
            transaction.rollback()

    def test_session_in_an_external_transaction(
        self, filled_engine: Engine, outer_connection: Connection
    ) -> None:
        with Session(outer_connection, join_transaction_mode="create_savepoint") as session:
            session.add(Author(name="bob"))
            session.commit()
            session.add(Author(name="cy"))
            session.rollback()
            session.add(Author(name="dan"))
            session.commit()
        assert list(outer_connection.scalars(select(Author.name).order_by(Author.id))) == [
            "ann",
            "bob",
            "dan",
        ]
        assert names(filled_engine) == ["ann"]

    def test_sqlite_savepoint_recipe(self, make_engine: MakeEngine) -> None:
        engine = make_engine()

        @event.listens_for(engine, "connect")
        def do_connect(dbapi_connection: pyrqlite.Connection, record: object) -> None:
            dbapi_connection.isolation_level = None

        @event.listens_for(engine, "begin")
        def do_begin(connection: Connection) -> None:
            connection.exec_driver_sql("BEGIN")

        Base.metadata.create_all(engine)
        with engine.connect() as connection:
            connection.execute(insert(Author).values(name="ann"))
            connection.rollback()
            with connection.begin(), connection.begin_nested():
                connection.execute(insert(Author).values(name="bob"))
        assert names(engine) == ["bob"]


class TestRunTransaction:
    def increment(self, connection: Connection) -> float:
        price = connection.scalar(select(Book.price).where(Book.id == 1)) or 0.0
        connection.execute(update(Book).where(Book.id == 1).values(price=price + 1))
        return price + 1

    @pytest.fixture
    def engine_with_book(self, filled_engine: Engine) -> Engine:
        with filled_engine.begin() as connection:
            connection.execute(insert(Book).values(id=1, title="t", price=0, author_id=1))
        return filled_engine

    def price(self, engine: Engine) -> float | None:
        with engine.connect() as connection:
            return connection.scalar(select(Book.price))

    def test_threads(self, engine_with_book: Engine) -> None:
        policy = tenacity.Retrying(
            stop=tenacity.stop_after_attempt(500), wait=tenacity.wait_random(0, 0.05)
        )
        with ThreadPoolExecutor(4) as pool:
            futures = [
                pool.submit(run_transaction, engine_with_book, self.increment, policy)
                for _ in range(20)
            ]
            assert sorted(future.result() for future in futures) == list(range(1, 21))
        assert self.price(engine_with_book) == 20

    @pytest.mark.parametrize("kind", ["sessionmaker", "session", "connection"])
    def test_conflict_is_retried(self, engine_with_book: Engine, kind: str) -> None:
        attempts: list[float] = []

        def interfere() -> None:
            with engine_with_book.begin() as other:
                other.execute(update(Book).values(price=10))

        def function(bind: Session | Connection) -> float:
            price = bind.scalars(select(Book.price)).one() or 0.0
            if not attempts:
                as_another_client(interfere)
            attempts.append(price)
            bind.execute(update(Book).where(Book.id == 1).values(price=price + 1))
            return price

        with Session(engine_with_book) as session, engine_with_book.connect() as connection:
            binds = {
                "sessionmaker": sessionmaker(engine_with_book),
                "session": session,
                "connection": connection,
            }
            assert run_transaction(binds[kind], function) == 10  # type: ignore[call-overload]
        assert attempts == [0, 10]
        assert self.price(engine_with_book) == 11

    def test_raises_after_the_last_attempt(self, engine_with_book: Engine) -> None:
        def interfere() -> None:
            with engine_with_book.begin() as other:
                self.increment(other)

        def function(connection: Connection) -> None:
            self.increment(connection)
            as_another_client(interfere)

        few = tenacity.Retrying(stop=tenacity.stop_after_attempt(3))
        with pytest.raises(OperationalError) as caught:
            run_transaction(engine_with_book, function, few)
        assert isinstance(caught.value.orig, pyrqlite.SerializationError)
        assert self.price(engine_with_book) == 3

    def test_other_errors_are_not_retried(self, engine_with_book: Engine) -> None:
        calls = []

        def function(connection: Connection) -> None:
            calls.append(1)
            connection.execute(insert(Author).values(name="ann"))

        with pytest.raises(IntegrityError):
            run_transaction(engine_with_book, function)
        assert calls == [1]
