"""The backend uses a server function only after samples confirm that its results are correct."""

import re
from collections.abc import Callable
from typing import Any

import django.db
import pytest

import pyrqlite.sqlite3
from django_rqlite.functions import TEMPLATES
from django_rqlite.server_functions import SAMPLES, UsableFunctions
from rqlite_embedded import EmbeddedServer, Options


def test_each_function_that_is_needed_has_a_probe() -> None:
    needed = {need for templates in TEMPLATES.values() for one in templates for need in one.needs}
    assert set(SAMPLES) == needed | {"regexp"}


@pytest.mark.parametrize(
    ("name", "count", "function", "is_usable"),
    [
        ("regexp", 2, lambda pattern, text: bool(re.search(pattern, text)), True),
        ("regexp", 2, lambda pattern, text: bool(re.fullmatch(pattern, text)), False),  # ICU
        ("md5", 1, lambda text: text, False),
        ("sha1", 2, lambda text, salt: text, False),
    ],
)
def test_probe(name: str, count: int, function: Callable[..., Any], is_usable: bool) -> None:
    def connect() -> pyrqlite.Connection:
        connection = pyrqlite.sqlite3.connect(":memory:")
        connection.create_function(name, count, function)
        return connection

    usable = UsableFunctions([name, "sign"], connect)
    assert (name in usable, "sign" in usable, "cos" in usable) == (is_usable, True, False)


def test_outage_during_a_probe_raises_a_django_error_and_is_not_cached() -> None:
    with EmbeddedServer(None, Options(extensions=True)) as gone:
        url = gone.url
    usable = UsableFunctions(["sign"], lambda: pyrqlite.connect(url, autocommit=True))
    with pytest.raises(django.db.OperationalError, match="no node could be reached"):
        assert "sign" in usable
    with EmbeddedServer(None, Options(extensions=True)) as server:
        url = server.url
        assert "sign" in usable
