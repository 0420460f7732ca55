"""Opening a cluster's name with `sqlite3` is an error, instead of an empty backup."""

import gc
import os
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
from sqlalchemy import Engine, create_engine

import pyrqlite.sqlite3
from tests.support.redirecting import make_file
from tests.support.servers import RunningServer


@pytest.fixture(autouse=True)
def engine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Engine:
    """An engine that never connects."""
    monkeypatch.chdir(tmp_path)
    return create_engine("sqlite+rqlite://localhost/ledger")


@pytest.mark.main
@pytest.mark.parametrize("is_empty", [False, True], ids=["no file", "an empty file"])
def test_name_is_refused(is_empty: bool) -> None:
    if is_empty:
        Path("ledger").touch()

    for module in (sqlite3, sqlite3.dbapi2, pyrqlite.sqlite3):
        for name in ("ledger", Path("ledger").absolute(), "file:ledger?mode=rwc"):
            with pytest.raises(sqlite3.OperationalError, match="pyrqlite backup"):
                module.connect(database=name, uri=True)


def test_other_files_open() -> None:
    make_file("other.db")
    os.rename("other.db", "ledger")
    os.mkdir("copies")

    for name in ("", ":memory:", "ledger", "ledger.db", "copies/ledger"):
        with closing(sqlite3.connect(name)) as connection:
            assert type(connection) is sqlite3.Connection


def test_name_is_refused_after_its_engine_is_gone() -> None:
    create_engine("rqlite://localhost/journal")
    gc.collect()

    with pytest.raises(sqlite3.OperationalError, match="pyrqlite backup"):
        sqlite3.connect("journal")


def test_url_with_a_trailing_slash_has_no_name() -> None:
    assert create_engine("rqlite://localhost/").url.database is None


def test_name_is_refused_during_and_after_a_redirection(embedded_server: RunningServer) -> None:
    with (
        pyrqlite.sqlite3.redirect("app.db", embedded_server.url),
        pytest.raises(sqlite3.OperationalError, match="pyrqlite backup"),
    ):
        sqlite3.connect("ledger")

    with pytest.raises(sqlite3.OperationalError, match="pyrqlite backup"):
        sqlite3.connect("ledger")


def test_nothing_is_wrapped_without_a_name() -> None:
    program = """if True:
        import os, sqlite3, django, sqlalchemy
        from django.conf import settings
        from django.db import connection

        settings.configure(DATABASES={"default": {"ENGINE": "django_rqlite", "HOST": "localhost"}})
        connection.vendor
        engine = sqlalchemy.create_engine("sqlite+rqlite://localhost")
        assert {type(sqlite3.connect), type(open), type(os.stat)} == {type(len)}
    """
    subprocess.run([sys.executable, "-c", program], check=True)
