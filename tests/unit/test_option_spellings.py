"""Unusual and mistaken ways to write a target."""

import os
from contextlib import closing

import pytest

import pyrqlite
import pyrqlite.sqlite3
from pyrqlite import InterfaceError
from pyrqlite._options.spellings import translate
from pyrqlite.options import make_options


@pytest.mark.parametrize(
    ("url", "node"),
    [
        ("rqlite://app:change-me@/shop", "http://localhost:4001"),
        ("rqlite://:4005/shop", "http://localhost:4005"),
    ],
)
def test_user_or_port_means_a_server(url, node):
    options = make_options(url)

    assert [str(found) for found in options.nodes()] == [node]
    assert options.name == "shop"


@pytest.mark.parametrize(
    ("system", "uri", "path"),
    [
        ("nt", "file:///C:/app.db", "C:/app.db"),
        ("nt", "file:///srv/app.db", "/srv/app.db"),
        ("posix", "file:///C:/app.db", "/C:/app.db"),
    ],
)
def test_only_windows_has_drive_letters(system, uri, path):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "name", system)
        target, _ = translate(uri)

    assert target == f"file:{path}"


def test_uri_that_could_mean_either_of_two_files(tmp_path):
    (tmp_path / "my app.db").touch()
    (tmp_path / "my%20app.db").touch()

    with pytest.raises(InterfaceError, match="but there is a file named"):
        make_options((tmp_path / "my app.db").as_uri())


@pytest.mark.parametrize(
    ("target", "message"),
    [
        ("http://", "must have a host and no path"),
        ("http://node:4001/db", "must have a host and no path"),
        ("file:app.db?foreign_keys=on&timeout=5", "pass other options as keyword arguments"),
        # The rest of a password, after its question mark, must not be shown.
        ("http://app:1234?se-cret=1", "^a query parameter is not a valid"),
        ("http://app:1234?secret=", "^a query parameter is not a valid"),
    ],
)
def test_mistake_is_named(target, message):
    with pytest.raises(InterfaceError, match=message):
        make_options(target)


def test_settings_of_an_embedded_database_must_be_a_mapping():
    with pytest.raises(InterfaceError, match="embedded must be a dict"):
        pyrqlite.sqlite3.connect(":memory:", embedded="fk")


@pytest.mark.parametrize(("timeout", "for_response"), [(None, None), (0, 60), (90, 90)])
def test_timeout_of_sqlite3_never_shortens_the_wait_for_a_response(timeout, for_response):
    with closing(pyrqlite.sqlite3.connect(":memory:", timeout=timeout)) as connection:
        assert connection.options.lock_timeout == timeout
        assert connection.options.timeout == for_response
