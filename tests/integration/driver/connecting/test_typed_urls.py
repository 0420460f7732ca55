"""URLs as people type them, read them from files and fill them in from templates."""

import sqlite3
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import URL, make_url

import pyrqlite
import pyrqlite.sqlite3
from pyrqlite._protocol.error_mapping import http_error
from pyrqlite.options import make_options
from sqlalchemy_rqlite.urls import connect_arguments
from tests.support.servers import RunningServer

pytestmark = pytest.mark.main


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("typed", "plain"),
    [
        ("http://a/?autocommit=&timeout=&isolation_level=&name=", "http://a"),
        ("https://a/?insecure=&replica=&level=none", "https://a/?level=none"),
        ("file:app.db?foreign_keys=", "file:app.db"),
        (" HTTPS://a/\r\n", "https://a"),
        ("http://a/?level=none\n", "http://a/?level=none"),
        ("FILE:app.db\n", "file:app.db"),
        (":memory:\n", ":memory:"),
        ("file://localhost/srv/caf%C3%A9.db?foreign_keys=on", "file:/srv/café.db?foreign_keys=on"),
        ("RQLITE://a,b:7/app?autocommit=true\n", "http://a:7,b:7/?name=app&autocommit=true"),
        ("sqlite+rqlite://a/?timeout=2&check_same_thread=false", "http://a/?lock_timeout=2"),
    ],
)
def test_spellings(typed: str, plain: str) -> None:
    assert make_options(typed) == make_options(plain)


def test_keywords_complete_a_url() -> None:
    assert make_options("http://a/?autocommit=", autocommit=True).autocommit
    assert make_options("rqlite://a", ca_cert="ca.pem").scheme == "https"


def test_option_without_an_equals_sign_is_refused() -> None:
    with pytest.raises(pyrqlite.InterfaceError, match="option=value"):
        make_options("http://a/?autocommit")


def test_embedded_sqlalchemy_url_keeps_its_options() -> None:
    expected = replace(make_options("file:app.db?foreign_keys=on"), autocommit=True)
    assert make_options("rqlite:///app.db?autocommit=true&foreign_keys=on") == expected


def test_sqlalchemy_ignores_empty_options_and_line_ends() -> None:
    assert connect_arguments(URL.create("rqlite", query={"autocommit": ""})) == (None, {})
    assert connect_arguments(make_url("rqlite://a/\r\n")) == (None, {"host": "a"})
    assert connect_arguments(make_url("rqlite://a/?level=none\r\n"))[1]["level"] == "none"


@pytest.mark.every_case
@pytest.mark.parametrize("module", [pyrqlite, pyrqlite.sqlite3])
def test_connect_takes_a_sqlalchemy_url(module: Any, server: RunningServer) -> None:
    with closing(module.connect(server.url.replace("http", "sqlite+rqlite"))) as connection:
        assert connection.execute("SELECT 1").fetchall() == [(1,)]


def test_file_uri_opens_its_file(tmp_path: Path) -> None:
    path = tmp_path / "my app 100% #1.db"
    with closing(sqlite3.connect(path)) as file:
        file.execute("CREATE TABLE star (name)")

    for target in (path.as_uri(), f"file:{path}"):
        with closing(pyrqlite.connect(target)) as connection:
            assert connection.execute("SELECT * FROM star").fetchall() == []


def test_file_uri_does_not_hide_a_file_with_the_encoded_name(tmp_path: Path) -> None:
    (tmp_path / "my%20app.db").touch()
    with pytest.raises(pyrqlite.InterfaceError, match="Rename"):
        pyrqlite.connect((tmp_path / "my app.db").as_uri())


def test_refused_password_mentions_a_line_end() -> None:
    assert "line end" in str(http_error(401, "", "http://a:4001"))


@pytest.mark.parametrize(
    ("name", "target"),
    [
        ("my app.db", "file:my%20app.db"),
        ("what?.db", "file:what%3F.db?foreign_keys=on"),
        ("100%.db", "file:{}/100%25.db"),
        ("app.db", "file:app.db#main"),
        ("app.db", "file://localhost{}/app.db#main"),
    ],
)
def test_encoded_name_does_not_open_an_empty_database(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, target: str
) -> None:
    monkeypatch.chdir(tmp_path)
    Path(name).touch()

    with pytest.raises(pyrqlite.InterfaceError, match="as a URI it names the existing file"):
        pyrqlite.connect(target.format(tmp_path))
    assert list(tmp_path.iterdir()) == [tmp_path / name]


@pytest.mark.parametrize("name", ["feature%2Flogin.db", "a%20b.db", "issue#7.db"])
def test_name_in_a_file_target_is_literal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    monkeypatch.chdir(tmp_path)
    assert make_options(f"file:{name}").embedded_path == name

    for existing in (name, "a b.db", "issue"):
        Path(existing).touch()
    assert make_options(f"file:{name}?foreign_keys=on").embedded_path == name
