"""`run_transaction` retries a conflict that the function has wrapped or swallowed."""

import asyncio
from functools import partial

import pytest
from sqlalchemy import Engine, func, select, update
from sqlalchemy.exc import OperationalError
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import (
    DeclarativeBase,
    Mapped,
    Session,
    mapped_column,
    scoped_session,
    sessionmaker,
)

from sqlalchemy_rqlite import aio, run_transaction
from tests.support.clients import as_another_client


class Base(DeclarativeBase):
    pass


class Stock(Base):
    __tablename__ = "stock"
    sku: Mapped[str] = mapped_column(primary_key=True)
    count: Mapped[int]


def add_total(session: Session, engine: Engine, reaction: str, caught: list[Exception]) -> None:
    """Insert a row that depends on the others. The first attempt's flush has a conflict."""
    session.connection().exec_driver_sql("BEGIN")  # validates each statement, not only the commit
    total = session.scalar(select(func.sum(Stock.count)))
    as_another_client(
        run_transaction, engine, lambda other: other.execute(update(Stock).values(count=10))
    )
    session.add(Stock(sku="total", count=select(func.min(Stock.count) + total).scalar_subquery()))
    try:
        session.flush()
    except OperationalError as error:
        caught.append(error)
        if reaction == "wrap":
            raise LookupError from error
    if reaction == "continue":
        session.scalars(select(Stock)).all()


@pytest.mark.parametrize("reaction", ["wrap", "continue", "return"])
@pytest.mark.parametrize("kind", ["maker", "scoped", "async"])
def test_failed_flush(kind: str, reaction: str, engine: Engine) -> None:
    Base.metadata.create_all(engine)
    maker, caught = sessionmaker(engine), list[Exception]()
    run_transaction(maker, lambda session: session.add(Stock(sku="tea", count=1)))
    function = partial(add_total, engine=engine, reaction=reaction, caught=caught)

    async def main() -> None:
        async_engine = create_async_engine(engine.url.set(drivername="rqlite+aiopyrqlite"))
        try:
            await aio.run_transaction(
                async_sessionmaker(async_engine),
                lambda async_session: async_session.run_sync(function),
            )
        finally:
            await async_engine.dispose()

    if kind == "async":
        asyncio.run(main())
    else:
        run_transaction(scoped_session(maker) if kind == "scoped" else maker, function)
    assert len(caught) == 1
    with maker() as session:
        assert session.get_one(Stock, "total").count == 20
