"""The cost of a SQLAlchemy loop in one transaction is linear in the number of rows."""

import uuid
from collections.abc import Callable
from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy.dialects.sqlite import insert
from sqlalchemy.orm import DeclarativeBase, Session, mapped_column

from tests.support import catalog
from tests.support.meter import assert_linear, keys_off_is_slow


class Item(DeclarativeBase):
    name = mapped_column(sa.Text)
    stock = mapped_column(sa.Integer, default=6)
    data = mapped_column(sa.JSON, default=dict)
    created = mapped_column(sa.DateTime, server_default=sa.FetchedValue())
    maker_id = mapped_column(sa.Integer, default=1)


class Article(Item):
    __tablename__ = "article"
    id = mapped_column(sa.Integer, primary_key=True)


class Document(Item):
    __tablename__ = "document"
    id = mapped_column(sa.Uuid, primary_key=True, default=uuid.uuid4)


def get_old_object(session: Session, model: Any, n: int) -> Any:
    return session.scalars(sa.select(model).filter_by(name=f"old {n}")).one()


def add(session: Session, model: Any, n: int) -> None:
    session.add(model(name=f"new {n}"))


def change(session: Session, model: Any, n: int) -> None:
    get_old_object(session, model, n).stock += 1


def delete(session: Session, model: Any, n: int) -> None:
    session.delete(get_old_object(session, model, n))


def upsert(session: Session, model: Any, n: int) -> None:
    new = insert(model).values(name=f"old {n}" if n % 2 else f"new {n}")
    session.execute(new.on_conflict_do_update(["name"], set_={"stock": new.excluded.stock}))


@pytest.mark.parametrize("model", [Article, Document])
@pytest.mark.parametrize("step", [add, change, delete, upsert])
@keys_off_is_slow
def test_loop_cost_is_linear(
    url: str, model: Any, step: Callable[[Session, Any, int], None]
) -> None:
    catalog.create(url, model.__tablename__, catalog.ROWS, is_deferred=False)
    engine, done = sa.create_engine(url.replace("http", "rqlite", 1)), []

    def loop(numbers: range) -> None:
        with Session(engine) as session, session.begin():
            for n in numbers:
                step(session, model, n)
                session.flush()
                done.append(n)

    try:
        assert_linear(loop, 24, reserves_keys=step in (add, upsert) and model is Article)
    finally:
        engine.dispose()
    assert catalog.count_changes(url, model.__tablename__, catalog.ROWS) == len(done)
