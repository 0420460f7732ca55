"""SQLAlchemy engine fixtures for the embedded server and rqlited."""

from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import pytest
from sqlalchemy import Engine, create_engine

from tests.support.engines import MakeEngine
from tests.support.servers import RunningServer, dialect_url


@pytest.fixture
def url(server: RunningServer) -> str:
    """The SQLAlchemy URL for a server with an empty database."""
    return dialect_url(server.url)


@pytest.fixture
def make_engine(url: str) -> Iterator[MakeEngine]:
    """An engine factory that takes a URL query string and `create_engine` options."""
    with ExitStack() as stack:

        def make(query: str = "", **options: Any) -> Engine:
            if "?" in url:
                query = query.replace("?", "&")
            engine = create_engine(url + query, **options)
            stack.callback(engine.dispose)
            return engine

        yield make


@pytest.fixture
def engine(make_engine: MakeEngine) -> Engine:
    """An engine with default options."""
    return make_engine()
