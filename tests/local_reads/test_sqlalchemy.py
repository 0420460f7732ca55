"""SQLAlchemy reads the file of a real node."""

from __future__ import annotations

from urllib.parse import quote

from sqlalchemy import create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from pyrqlite._replica import file_reader
from tests.support.rqlited import RqlitedNode
from tests.support.worlds import one_world
from tests.transactions.clients import Connect

world = one_world


class Base(DeclarativeBase):
    pass


class Line(Base):
    __tablename__ = "line"

    id: Mapped[int] = mapped_column(primary_key=True)
    t: Mapped[int]
    n: Mapped[int]


def test_get(rqlited_node: RqlitedNode, connect: Connect, path: str) -> None:
    connect().execute("INSERT INTO line VALUES (1, 2, 3)")
    engine = create_engine(f"rqlite://{rqlited_node.http_address}/?local={quote(path)}")
    file = file_reader.acquire(path)
    before = file.answers
    with Session(engine) as session:
        line = session.get(Line, 1)
        assert line is not None
        assert (line.t, file.answers) == (2, before + 1)
        line.n += 1
        session.commit()
        assert line.n == 4
        assert file.answers == before + 2
    engine.dispose()
    file_reader.release(file)
