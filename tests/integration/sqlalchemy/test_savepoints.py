"""On `sqlite+rqlite://`, releasing a savepoint commits nothing, except in autocommit mode."""

from contextlib import closing

import pytest
from sqlalchemy import create_engine, exc, text
from sqlalchemy.orm import Session

import pyrqlite
import pyrqlite.sqlite3
from tests.support.engines import both_engines, with_engine

ADD = text("INSERT INTO star VALUES ('Vega')")
COUNT = "SELECT count(*) FROM star"


@pytest.fixture
def other(server):
    with closing(pyrqlite.connect(server.url, autocommit=True, lock_timeout=0)) as connection:
        connection.execute("CREATE TABLE star (name TEXT)")
        yield connection


def in_begin_nested(connection):
    with connection.begin_nested():
        connection.execute(ADD)


def in_sql(connection):
    for statement in (text("SAVEPOINT a"), ADD, text("RELEASE a")):
        connection.execute(statement)


def in_test_fixture(connection):
    with Session(connection, join_transaction_mode="create_savepoint") as session:
        session.execute(ADD)
        session.commit()


@both_engines
@pytest.mark.parametrize("query", ["", "?transaction_mode=IMMEDIATE", "?autocommit=false"])
@pytest.mark.parametrize("add", [in_begin_nested, in_sql, in_test_fixture])
def test_outer_transaction_decides(server, other, create, query, add):
    def use(engine):
        with engine.connect() as connection:
            for end, expected in ((connection.rollback, 0), (connection.commit, 2)):
                connection.begin()
                add(connection)
                add(connection)
                assert other.execute(COUNT).fetchone() == (0,)
                end()
                assert other.execute(COUNT).fetchone() == (expected,)

    with_engine(create, server.url + query, use)


@both_engines
def test_release_commits_in_autocommit_mode(server, other, create):
    def use(engine):
        with engine.connect() as connection:
            in_begin_nested(connection)
            assert other.execute(COUNT).fetchone() == (1,)

    with_engine(create, server.url, use, isolation_level="AUTOCOMMIT")


@both_engines
def test_savepoint_that_has_only_read_causes_no_conflict(server, other, create):
    def use(engine):
        with engine.begin() as connection:
            with connection.begin_nested():
                connection.execute(text(COUNT))
            other.execute(ADD.text)
            connection.execute(ADD)

    with_engine(create, server.url, use)
    assert other.execute(COUNT).fetchone() == (2,)


@both_engines
def test_lock_and_temporary_rows_outlast_their_savepoint(server, other, create):
    def use(engine):
        with engine.connect() as connection:
            with connection.begin_nested():
                connection.execute(text("SELECT * FROM star FOR UPDATE"))
            with pytest.raises(pyrqlite.OperationalError, match="locked"):
                other.execute(ADD.text)
            connection.rollback()

            with connection.begin_nested():
                connection.execute(text("CREATE TEMP TABLE staging AS SELECT 1"))
            connection.rollback()
            with pytest.raises(exc.DBAPIError, match="no such table"):
                connection.execute(text("SELECT * FROM staging"))

    with_engine(create, server.url, use)


def test_connection_of_a_creator_follows_the_rule(server, other):
    def use(engine):
        with engine.connect() as connection:
            in_begin_nested(connection)

    with_engine(
        create_engine, server.url, use, creator=lambda: pyrqlite.sqlite3.connect(server.url)
    )
    assert other.execute(COUNT).fetchone() == (0,)


def test_release_commits_without_sqlalchemy(server, other):
    with closing(pyrqlite.sqlite3.connect(server.url)) as connection:
        for sql in ("SAVEPOINT a", ADD.text, "RELEASE a"):
            connection.execute(sql)
        assert other.execute(COUNT).fetchone() == (1,)


@pytest.mark.parametrize("scheme", ["rqlite", "sqlite+rqlite"])
def test_invalidated_connection_is_closed_despite_a_block(server, scheme):
    engine = create_engine(f"{scheme}://{server.url.partition('://')[2]}")
    connection = engine.connect()
    driver = connection.connection.driver_connection
    with pytest.raises(pyrqlite.ProgrammingError, match="closed"), driver.transaction():
        connection.invalidate()
    assert driver.closed
    engine.dialect.do_close(driver)
