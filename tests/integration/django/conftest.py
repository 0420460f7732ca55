"""Fixtures for servers that enforce foreign keys, and for the `shop` app's tables."""

from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

from rqlite_embedded import EmbeddedServer, Options
from tests.integration.django.values import Evaluator
from tests.support.django_project.databases import django_at, make_tables
from tests.support.secured import secured_url
from tests.support.servers import Server, empty_url


@pytest.fixture(scope="session")
def embedded_with_everything() -> Iterator[Server]:
    """An embedded server with foreign keys and extensions."""
    with EmbeddedServer(None, Options(fk=True, extensions=True)) as server:
        yield server


@pytest.fixture(params=["embedded", pytest.param("rqlited", marks=pytest.mark.rqlited)])
def url(request: pytest.FixtureRequest) -> str:
    """The URL of an empty database, parametrized over the embedded server and rqlited."""
    if secured := secured_url(request, "secured_fk_cluster"):
        return secured

    fixture = {"embedded": "embedded_with_everything", "rqlited": "rqlited_with_keys"}
    return empty_url(request, fixture[request.param])


@pytest.fixture(scope="module")
def evaluator() -> Iterator[Evaluator]:
    with closing(Evaluator()) as instance:
        yield instance


@pytest.fixture
def shop(url: str) -> Iterator[Any]:
    """The default connection with the `shop` tables created, on each kind of server."""
    with django_at(url) as connection:
        make_tables(connection)
        yield connection
