"""Lists and joins in a transaction cost about what they touch, with the default fetch limits."""

from collections.abc import Iterator
from contextlib import closing

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import DeclarativeBase, Session, joinedload, mapped_column, relationship

import pyrqlite
from pyrqlite import events
from tests.integration.driver.costs.database_pair import database_pair
from tests.support.sqlite_oracle import fill, marks

SCRIPT = f"""
CREATE TABLE head (id INTEGER PRIMARY KEY, name TEXT);
CREATE TABLE line (id INTEGER PRIMARY KEY, head INT REFERENCES head, state TEXT, n INT);
CREATE INDEX states ON line (state);
CREATE INDEX heads ON line (head);
{fill("head", 1200, "i, 'h' || i")}
{fill("line", 2400, "i, (i + 1) / 2, 'open', 0")}
"""


class Base(DeclarativeBase):
    id = mapped_column(sa.Integer, primary_key=True)


class Line(Base):
    __tablename__ = "line"
    head = mapped_column(sa.ForeignKey("head.id"))
    n = mapped_column(sa.Integer)


class Head(Base):
    __tablename__ = "head"
    name = mapped_column(sa.Text)
    lines = relationship(Line, order_by=Line.id)


@pytest.fixture
def session(url: str) -> Iterator[Session]:
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        connection.executescript(SCRIPT)

    engine = sa.create_engine(url.replace("http", "rqlite", 1))
    with Session(engine) as opened:
        yield opened
    engine.dispose()


def test_joinedload_after_a_flush(session: Session, calls: list[events.Call]) -> None:
    session.get_one(Line, 2).n = 1
    session.get_one(Line, 4).n = 1
    session.flush()

    heads = session.query(Head).options(joinedload(Head.lines)).populate_existing()
    for query in (heads.filter_by(id=1), heads.filter_by(name="h2").order_by(Head.id)):
        head = query.first()
        assert head is not None
        assert [line.n for line in head.lines] == [0, 1]

    assert not any(call.dry_runs for call in calls)


def test_list_of_tuples(session: Session, calls: list[events.Call]) -> None:
    is_listed = sa.tuple_(Line.head, Line.id).in_([(1, 2), (2, 3), (2, 9)])
    session.execute(sa.update(Line).where(is_listed).values(n=1))

    assert session.scalars(sa.select(Line.n).where(is_listed)).all() == [1, 1]
    assert not any(call.dry_runs for call in calls)


def test_unindexed_list_is_not_scanned_for_each_value() -> None:
    names = tuple(f"h{number}" for number in range(50))
    work = [(f"UPDATE head SET name = '' WHERE name IN {marks(50)}", names)]
    with database_pair(SCRIPT, foreign_keys=False) as pair:
        counts = pair.count(work, in_transaction=True)

    assert counts.ours < 10 * counts.plain


def test_join_keeps_its_index() -> None:
    join = "head LEFT JOIN line ON line.head = head.id AND state = 'open'"
    work = [
        ("UPDATE head SET name = '' WHERE id = 1", ()),
        (f"SELECT name, n FROM {join} WHERE head.id IN {tuple(range(21))}", ()),
    ]
    with database_pair(SCRIPT, foreign_keys=False) as pair:
        counts = pair.count(work, in_transaction=True)

    assert counts.ours < 15_000  # reading all open lines takes more steps
