"""Both dialects pass the `with_for_update()` options to the driver."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest
from sqlalchemy import Engine, insert, select, union, update
from sqlalchemy.exc import OperationalError
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session, aliased, joinedload

from tests.integration.sqlalchemy.models import Author, Base, Book

Run = Callable[[Callable[[Session, Session], None]], None]
FIRST = select(Book).where(Book.price.is_(None)).order_by(Book.id).limit(1)
ALIAS = aliased(Book)


@pytest.fixture(params=["blocking", "asyncio"])
def run(request: pytest.FixtureRequest, engine: Engine) -> Run:
    """Calls a function with two sessions, on a database with one author and two books."""
    Base.metadata.create_all(engine)
    with Session(engine) as session, session.begin():
        session.add(Author(name="ann", books=[Book(id=1, title="a"), Book(id=2, title="b")]))

    def blocking(function: Callable[[Session, Session], None]) -> None:
        with Session(engine) as one, Session(engine) as two:
            function(one, two)

    async def in_a_loop(function: Callable[[Session, Session], None]) -> None:
        counterpart = create_async_engine(engine.url.set(drivername="rqlite+aiopyrqlite"))
        try:
            async with AsyncSession(counterpart) as one, AsyncSession(counterpart) as two:
                await one.run_sync(function, two.sync_session)
        finally:
            await counterpart.dispose()

    return (
        blocking
        if request.param == "blocking"
        else lambda sync_engine: asyncio.run(in_a_loop(sync_engine))
    )


@pytest.mark.parametrize(
    ("query", "options"),
    [
        (FIRST, {}),
        (FIRST, {"key_share": True}),
        (FIRST.join(Author), {"of": Book}),
        (FIRST.options(joinedload(Book.author)), {"of": [Book.id, Book.title]}),
        (select(ALIAS).order_by(ALIAS.id).limit(1), {"of": ALIAS}),
    ],
)
def test_skip_locked(run: Run, query: Any, options: dict[str, Any]) -> None:
    def claim(*sessions: Session) -> None:
        locking = query.with_for_update(skip_locked=True, **options)
        books = [session.scalars(locking).one() for session in sessions]
        assert [book.id for book in books] == [1, 2]
        for session, book in zip(sessions, books, strict=True):
            book.price = 1
            session.commit()

    run(claim)


NEXT = FIRST.with_only_columns(Book.id).with_for_update(skip_locked=True)
COPY = NEXT.with_only_columns(Book.id + 10, Book.title + " copy", Book.author_id)


@pytest.mark.parametrize(
    "claim",
    [
        select(NEXT.subquery()),
        update(Book).where(Book.id.in_(NEXT)).values(price=1).returning(Book.id),
        update(Book).where(Book.id == NEXT.cte().c.id).values(price=1).returning(Book.id),
        insert(Book).from_select(["id", "title", "author_id"], COPY).returning(Book.id - 10),
    ],
)
def test_subquery_skips_a_locked_row(run: Run, claim: Any) -> None:
    def take(one: Session, two: Session) -> None:
        one.get_one(Book, 1, with_for_update=True)
        assert two.scalars(claim).all() == [2]

    run(take)


def test_union_has_no_locking_clause(engine: Engine) -> None:
    locking = select(Book.id).with_for_update()
    assert "FOR UPDATE" not in str(union(locking, locking).compile(engine))


def test_nowait(run: Run) -> None:
    def lock(one: Session, two: Session) -> None:
        one.get_one(Book, 1, with_for_update=True)
        with pytest.raises(OperationalError, match=r"(?s)lock.*NOWAIT"):
            two.get_one(Book, 1, with_for_update={"nowait": True})
        assert two.get_one(Book, 2, with_for_update={"nowait": True}).title == "b"

    run(lock)


def test_readers_do_not_skip_each_other(engine: Engine) -> None:
    shared = FIRST.with_for_update(read=True, skip_locked=True)
    assert str(shared.compile(engine)).endswith(" FOR UPDATE")


@pytest.mark.parametrize("of", [None, Author])
def test_eager_collection_with_a_limit_is_locked(run: Run, of: type[Author] | None) -> None:
    def lock(one: Session, two: Session) -> None:
        assert one.query(Author).options(joinedload(Author.books)).with_for_update(of=of).first()
        with pytest.raises(OperationalError, match=r"(?s)lock.*NOWAIT"):
            two.query(Author).with_for_update(nowait=True).one()

    run(lock)
