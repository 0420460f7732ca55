"""`pyrqlite promote` and `pyrqlite demote` name the flags that must follow the new role."""

import pytest

from pyrqlite._cli import main
from pyrqlite.admin import Admin
from rqlite_embedded import EmbeddedServer


@pytest.fixture(scope="module")
def url():
    with EmbeddedServer(None) as server:
        yield server.url


def test_promote(url, capsys):
    assert main(["promote", url, "unknown"]) == 1
    assert main(["promote", url, "1"]) == 0
    assert "Remove -raft-non-voter" in capsys.readouterr().out


def test_demote(url, capsys, monkeypatch):
    assert main(["demote", url, "1"]) == 1  # it is the only voter

    monkeypatch.setattr(Admin, "demote", lambda admin, node: None)
    assert main(["demote", url, "1"]) == 0
    assert "Add -raft-non-voter" in capsys.readouterr().out
