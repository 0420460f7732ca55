"""The job for SQLAlchemy's ORM."""

import sqlalchemy as sa
from sqlalchemy import orm

from benchmarks.cold.job import Database


class _Base(orm.DeclarativeBase):
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)


class _Account(_Base):
    __tablename__ = "account"
    name: orm.Mapped[str]
    visits: orm.Mapped[int]


class _Visit(_Base):
    __tablename__ = "visit"
    account_id: orm.Mapped[int] = orm.mapped_column(sa.ForeignKey("account.id"))


class Job:
    """Runs the read and the write in separate sessions."""

    def __init__(self, database: Database) -> None:
        if database.is_postgres:
            scheme = "postgresql+psycopg"
            options = {"sslmode": "verify-full", "sslrootcert": database.ca_cert}
        else:
            scheme = "sqlite+rqlite"
            options = {"scheme": "https", "ca_cert": database.ca_cert, "foreign_keys": "on"}

        url = sa.URL.create(
            scheme,
            username=database.user,
            password=database.password,
            host=",".join(database.hosts),
            port=database.port,
            database=database.name,
            query=options,
        )
        self._engine = sa.create_engine(url)

    def read(self) -> str:
        """Return the account's name."""
        with orm.Session(self._engine) as session:
            return session.get_one(_Account, 1).name

    def write(self) -> None:
        """Add a visit, and count it in the account."""
        with orm.Session(self._engine) as session:
            session.add(_Visit(account_id=1))
            session.execute(sa.update(_Account).filter_by(id=1).values(visits=_Account.visits + 1))
            session.commit()
