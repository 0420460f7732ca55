"""The documented ways to configure the backend from DATABASE_URL."""

from contextlib import closing
from pprint import pformat
from typing import Any

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.db.utils import ConnectionHandler
from django.views.debug import SafeExceptionReporterFilter

from pyrqlite.node import Node
from pyrqlite.options import make_options
from tests import ROOT
from tests.support.pages import steps
from tests.support.servers import RunningServer

PAGE = ROOT / "docs" / "django.md"
PARSERS = ["dj_database_url", "environ"]


def example_connection(module: str) -> Any:
    """Return a connection with the settings of the example that imports `module`."""
    settings: dict[str, Any] = {}
    exec(next(s.text for s in steps(PAGE) if s.text.startswith(f"import {module}\n")), settings)
    return ConnectionHandler(settings["DATABASES"])["default"]


@pytest.mark.parametrize("module", ["os", *PARSERS])
def test_options(module: str, server: RunningServer, monkeypatch: pytest.MonkeyPatch) -> None:
    url = server.url if module == "os" else server.url.replace("http", "rqlite")
    monkeypatch.setenv("DATABASE_URL", f"{url}/?timeout=2.5&discovery=false&deadline=none")
    with closing(example_connection(module)) as connection:
        options = make_options(**connection.get_connection_params())
        assert (options.timeout, options.discovery, options.deadline) == (2.5, False, None)
        assert connection.cursor().execute("SELECT 1").fetchall() == [(1,)]


@pytest.mark.parametrize("module", PARSERS)
@pytest.mark.parametrize("tls", ["scheme=https", "ca_cert=/etc/ca.pem"])
def test_several_nodes_with_tls(module: str, tls: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DATABASE_URL", f"rqlite://bob:p%40ss@a,b,c:4011/shop?{tls}")
    options = make_options(**example_connection(module).get_connection_params())
    assert options.nodes() == [Node("https", host, 4011) for host in "abc"]
    assert (options.user, options.password, options.name) == ("bob", "p@ss", "shop")


def test_ssl_require_sends_no_password_in_the_clear() -> None:
    dj_database_url = pytest.importorskip("dj_database_url")
    dj_database_url.register("rqlite", "django_rqlite")

    def scheme_of(url: str) -> str | None:
        settings = dj_database_url.parse(url, ssl_require=True)
        connection = ConnectionHandler({"default": settings})["default"]
        return make_options(**connection.get_connection_params()).scheme

    with pytest.raises(ImproperlyConfigured, match=r"scheme=https"):
        scheme_of("rqlite://bob:secret@localhost/app")
    assert scheme_of("rqlite://bob:secret@localhost/app?scheme=https") == "https"
    assert scheme_of("rqlite://bob:secret@localhost/app?scheme=http") == "http"


@pytest.mark.parametrize(
    "url", ["HTTP://a:4001", "http://a:4001\n", "rqlite://a:4001/app", "sqlite+rqlite://a:4001"]
)
def test_name_as_people_type_it_is_no_path(url: str) -> None:
    connection = ConnectionHandler({"default": {"ENGINE": "django_rqlite", "NAME": url}})["default"]
    assert connection.get_connection_params()["target"] == url


def test_error_reports_hide_the_password(monkeypatch: pytest.MonkeyPatch) -> None:
    url = "https://bob:canary@a:4001,b:4001/?name=app"
    databases = {
        "default": {"ENGINE": "django_rqlite", "NAME": url, "TEST": {"NAME": url}},
        "unused": {"ENGINE": "django_rqlite", "NAME": url},
        "mistaken": {"ENGINE": "django_rqlite", "NAME": "rqlite://bob:canary@a"},
        "open": {"ENGINE": "django_rqlite", "NAME": "http://c:4001"},
    }
    connections = ConnectionHandler(databases)
    monkeypatch.setattr("django_rqlite.base.connections", connections)
    assert connections["default"].get_connection_params()["target"] == url

    report = pformat(SafeExceptionReporterFilter().cleanse_setting("DATABASES", databases))
    assert "canary" not in report
    assert "http://c:4001" in report
