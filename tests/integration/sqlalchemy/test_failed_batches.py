"""`sqlite+rqlite://` keeps the rows before a batch's error, and `rqlite://` keeps none."""

from typing import Any

import pytest
import sqlalchemy as sa

from tests.support.engines import both_engines, with_engine
from tests.support.servers import RunningServer, dialect_url


def kept_tags(engine: sa.Engine) -> list[str]:
    tag = sa.Table("tag", sa.MetaData(), sa.Column("name", sa.Text, unique=True))
    with engine.begin() as connection:
        tag.create(connection)
        with pytest.raises(sa.exc.IntegrityError):
            connection.execute(tag.insert(), [{"name": name} for name in "abac"])
    with engine.connect() as connection:
        return sorted(connection.scalars(tag.select()))


@pytest.mark.every_case
@both_engines
@pytest.mark.parametrize("options", [{}, {"isolation_level": "AUTOCOMMIT"}])
def test_replacement_for_sqlite(server: RunningServer, create: Any, options: Any) -> None:
    kept: list[str] = []
    with_engine(create, server.url, lambda engine: kept.extend(kept_tags(engine)), **options)
    assert kept == ["a", "b"]


def test_own_dialect(server: RunningServer) -> None:
    engine = sa.create_engine(dialect_url(server.url))
    assert kept_tags(engine) == []
    engine.dispose()
