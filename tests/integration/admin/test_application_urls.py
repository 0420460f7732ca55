"""The commands accept the URL that an application gives to SQLAlchemy or Django."""

from dataclasses import replace
from pathlib import Path

import pytest
from sqlalchemy import make_url

from pyrqlite._cli import main
from pyrqlite._cli.arguments import with_scheme
from pyrqlite.options import make_options
from sqlalchemy_rqlite.urls import connect_arguments
from tests.support.servers import RunningServer


@pytest.mark.every_case
@pytest.mark.parametrize(
    "url",
    [
        "rqlite://",
        "rqlite://a",
        "rqlite://:4011",
        "rqlite://a,b,c:4011/",
        "rqlite://[a:1,b]:4011/shop",
        "rqlite://[::1]:4011/",
        "rqlite://[::1]",
        "rqlite:///shop?host=a:1&host=b:2",
        "rqlite+pyrqlite://ann:p%40s/s?@a:1?scheme=https",
        "rqlite+aiopyrqlite://ann@a/?ca_cert=/etc/ca.pem&timeout=2.5",
        "rqlite://a/?insecure=false",
        "sqlite+rqlite://ann:secret@[a:1,b:2]/shop?check_same_thread=false",
        "rqlite://ann@example.com:secret@a/shop",
        "rqlite:///app.db",
        "rqlite:///app.db?foreign_keys=on",
        "sqlite+rqlite:////srv/app.db",
    ],
)
def test_url_means_the_same_as_in_sqlalchemy(url: str) -> None:
    target, keywords = connect_arguments(make_url(url))
    expected, actual = make_options(target, **keywords), make_options(with_scheme(url))
    assert actual.nodes() == expected.nodes()
    assert replace(actual, host=expected.host, port=expected.port) == expected


@pytest.mark.parametrize(
    "template",
    [
        "rqlite://{}/shop?isolation_level=READ+COMMITTED",
        "rqlite://{}/?transaction_mode=DEFERRED&conn_max_age=60",
        "sqlite+rqlite://[{0},{0}]/?timeout=0",
    ],
)
def test_commands(template: str, server: RunningServer, tmp_path: Path) -> None:
    url = template.format(server.url.removeprefix("http://"))
    assert main(["nodes", url]) == 0
    assert main(["check", url]) == 0
    assert main(["backup", url, str(tmp_path / "shop.db")]) == 0


def test_command_leaves_the_replica_alone(server: RunningServer, tmp_path: Path) -> None:
    url = f"{server.url.replace('http', 'rqlite')}/?replica={tmp_path}/replica.db&timeout=30"
    assert main(["verify", url]) == 0
    assert list(tmp_path.iterdir()) == []
