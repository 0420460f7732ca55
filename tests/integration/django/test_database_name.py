"""When HOST is set, NAME identifies the database, and Django's test runner must not modify it."""

import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from django.db import ProgrammingError, connections

import pyrqlite
from django_rqlite.base import DatabaseWrapper


def make_wrapper(url: str, name: str, **test: Any) -> Any:
    given = connections["other"].settings_dict
    host = url.removeprefix("http://")
    changes = {"HOST": host, "NAME": name, "TEST": {**given["TEST"], **test}}
    return DatabaseWrapper({**given, **changes}, name)


@pytest.fixture(autouse=True)
def app(url: str) -> None:
    with closing(make_wrapper(url, "app")) as connection:
        connection.cursor().execute("CREATE TABLE sale (x)")


def test_another_name_is_refused(url: str) -> None:
    with (
        closing(make_wrapper(url, "test")) as test,
        pytest.raises(ProgrammingError, match="name 'app'"),
    ):
        test.cursor().execute("DROP TABLE sale")


def test_tests_do_not_empty_a_database_of_another_name(url: str) -> None:
    elsewhere = make_wrapper("http://127.0.0.1:1", "app", NAME=f"{url}/?name=test")
    with pytest.raises(pyrqlite.ProgrammingError, match="name 'app'"):
        elsewhere.creation._create_test_db(0, autoclobber=True)


def test_a_test_mirror_does_not_connect_to_the_cluster(url: str) -> None:
    with closing(make_wrapper(url, "app", MIRROR="other")) as mirror:
        mirror.creation.set_as_test_mirror(connections["other"].settings_dict)
        assert mirror.get_connection_params()["target"] == ":memory:django-other"


@pytest.mark.every_case
@pytest.mark.parametrize("name", ["app", ""])
def test_name_cannot_be_opened_as_an_empty_file(
    url: str, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)

    with closing(make_wrapper(url, name)) as connection:
        with pytest.raises(sqlite3.OperationalError):
            sqlite3.connect(connection.settings_dict["NAME"])

        assert connection.cursor().execute("SELECT * FROM sale").fetchall() == []
