"""SQLAlchemy's ORM and reflection."""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache

import sqlalchemy as sa
from sqlalchemy import orm
from sqlalchemy.dialects import postgresql, sqlite

from benchmarks.operations.registry import Steps, operation, target

Base = orm.declarative_base()


class Parent(Base):
    __tablename__ = "parent"
    id = sa.Column(sa.Integer, primary_key=True)
    name = sa.Column(sa.String(50), unique=True)
    n = sa.Column(sa.Integer, default=0)
    at = sa.Column(sa.DateTime, server_default=sa.func.now())
    children = orm.relationship("Child", cascade="all, delete-orphan")


class Child(Base):
    __tablename__ = "child"
    id = sa.Column(sa.Integer, primary_key=True)
    parent_id = sa.Column(sa.ForeignKey("parent.id"), index=True)
    n = sa.Column(sa.Integer)
    version = sa.Column(sa.Integer, nullable=False)
    __mapper_args__ = {"version_id_col": version}  # noqa: RUF012


class Event(Base):
    __tablename__ = "event"
    id = sa.Column(sa.Integer, primary_key=True)
    n = sa.Column(sa.Integer)
    at = sa.Column(sa.DateTime, default=sa.func.now())


@cache
def engine() -> sa.Engine:
    """Return the engine of this process."""
    if target.is_postgres:
        return sa.create_engine(target.url.replace("postgresql:", "postgresql+psycopg:"))
    return sa.create_engine(target.url.replace("http:", "sqlite+rqlite:") + "?foreign_keys=on")


@contextmanager
def _session() -> Iterator[orm.Session]:
    with orm.Session(engine()) as session, session.begin():
        yield session


def _fill(size: int) -> None:
    """Replace the parents, and give each three children."""
    parents = [{"id": i, "name": f"p{i}"} for i in range(size)]
    children = [{"id": i, "parent_id": i // 3, "n": 0, "version": 1} for i in range(3 * size)]
    with engine().begin() as connection:
        connection.execute(sa.delete(Child))
        connection.execute(sa.delete(Parent))
        if size:
            connection.execute(sa.insert(Parent), parents)
            connection.execute(sa.insert(Child), children)


@operation(20)
def sa_flush_graph(size: int) -> Steps:
    _fill(0)
    yield
    with _session() as session:
        for i in range(size):
            session.add(Parent(name=f"p{i}", children=[Child(n=j) for j in range(3)]))


@operation(10)
def sa_merge(size: int) -> Steps:
    _fill(size // 2)
    yield
    with _session() as session:
        return len([session.merge(Parent(id=i, name=f"q{i}")) for i in range(size)])


@operation(200)
def sa_bulk_update(size: int) -> Steps:
    _fill(size)
    yield
    with _session() as session:
        session.execute(sa.update(Parent), [{"id": i, "n": i} for i in range(size)])


@operation(200)
def sa_insert_returning(size: int) -> Steps:
    _fill(0)
    yield
    with _session() as session:
        rows = [{"name": f"p{i}"} for i in range(size)]
        return len(session.scalars(sa.insert(Parent).returning(Parent), rows).all())


@operation(100)
def sa_insert_func_now(size: int) -> Steps:
    yield
    with _session() as session:
        rows = [{"n": i} for i in range(size)]
        return len(session.scalars(sa.insert(Event).returning(Event.id), rows).all())


@operation(100)
def sa_selectin(size: int) -> Steps:
    _fill(size)
    yield
    with _session() as session:
        query = sa.select(Parent).options(orm.selectinload(Parent.children))
        return len(session.scalars(query).all())


@operation(10)
def sa_lazy_and_write(size: int) -> Steps:
    _fill(size)
    yield
    with _session() as session:
        for parent in session.scalars(sa.select(Parent)).all():
            parent.n = len(parent.children)


@operation(20)
def sa_version_counter(size: int) -> Steps:
    _fill(size)
    yield
    with _session() as session:
        for child in session.scalars(sa.select(Child)).all():
            child.n = 5


@operation(10)
def sa_delete_cascade(size: int) -> Steps:
    _fill(size)
    yield
    with _session() as session:
        for parent in session.scalars(sa.select(Parent)).all():
            session.delete(parent)


@operation(300)
def sa_yield_per(size: int) -> Steps:
    _fill(size)
    yield
    with _session() as session:
        return len(list(session.scalars(sa.select(Child).execution_options(yield_per=100))))


@operation(200)
def sa_upsert(size: int) -> Steps:
    _fill(size // 2)
    dialect = postgresql if target.is_postgres else sqlite
    insert = dialect.insert(Parent)
    upsert = insert.on_conflict_do_update(index_elements=["id"], set_={"n": insert.excluded.n})
    yield
    with _session() as session:
        session.execute(upsert, [{"id": i, "name": f"p{i}", "n": i} for i in range(size)])
        return session.scalar(sa.select(sa.func.sum(Parent.n)))


@operation(50)
def sa_joined_pages(size: int) -> Steps:
    _fill(size)
    query = sa.select(Parent).options(orm.joinedload(Parent.children)).order_by(Parent.id).limit(20)
    yield
    children = 0
    for start in range(0, size, 20):
        with _session() as session:
            for parent in session.scalars(query.where(Parent.id >= start)).unique():
                children += len(parent.children)
    return children


@operation(1)
def sa_reflect(size: int) -> Steps:
    yield
    for _ in range(size):
        sa.MetaData().reflect(engine())


@operation(3)
def sa_create_drop_all(size: int) -> Steps:
    metadata = sa.MetaData()
    for i in range(size):
        sa.Table(
            f"x{i}",
            metadata,
            sa.Column("id", sa.Integer, primary_key=True),
            sa.Column("a", sa.String(9), index=True),
            sa.Column("p", sa.ForeignKey("x0.id")),
        )
    yield
    metadata.create_all(engine())
    metadata.drop_all(engine())
