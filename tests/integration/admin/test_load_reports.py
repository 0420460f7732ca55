"""What `pyrqlite load` checks before it sends a file, and what it reports afterwards."""

import io
import json
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from pyrqlite._cli import main
from pyrqlite._database.system_tables.stored_format import FORMAT_TABLE
from rqlite_embedded import EmbeddedServer, Options
from tests.support.plain_http import post

POSTS = "CREATE TABLE post (id INTEGER PRIMARY KEY, body); INSERT INTO post VALUES (1, 'tea');"
STALE_INDEX = POSTS + "CREATE VIRTUAL TABLE search USING fts5(body, content=post);"


@pytest.fixture
def url(server, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return server.url


def script(sql):
    Path("app.sql").write_text(sql)
    return "app.sql"


def database(sql):
    with closing(sqlite3.connect("app.db")) as file:
        file.executescript(sql)
    return "app.db"


def tables(url):
    [result] = post(url, "/db/query", ["SELECT name FROM sqlite_schema"])["results"]
    return [name for [name] in result.get("values", [])]


def test_dry_run_checks_the_syntax(url, capsys):
    assert main(["load", url, script(POSTS), "--dry-run"]) == 0
    assert "The syntax is valid" in capsys.readouterr().out

    assert main(["load", url, script(f"{POSTS}\nINSERT INTO post VALUES (2,);"), "--dry-run"]) == 1
    assert "line 2" in capsys.readouterr().err

    assert main(["load", url, script(f"{POSTS}\n.shell ls"), "--dry-run"]) == 1
    assert ".shell is not supported" in capsys.readouterr().err


def test_rollback_in_a_script_is_a_warning(url, capsys):
    assert main(["load", url, script(f"BEGIN;\n{POSTS}\nROLLBACK;\n{POSTS}")]) == 0

    assert "line 3: ROLLBACK undoes the transaction" in capsys.readouterr().out


def test_boot_gives_a_new_database_the_current_format(url):
    assert main(["boot", url, database(POSTS)]) == 0

    assert FORMAT_TABLE in tables(url)


def test_stale_index_that_can_stop_nodes_needs_a_yes(url, monkeypatch, capsys):
    keyboard = io.StringIO("n\n")
    keyboard.isatty = lambda: True
    monkeypatch.setattr("sys.stdin", keyboard)
    file = database(STALE_INDEX)

    assert main(["load", url, file, "--dry-run"]) == 0
    assert "Continue?" not in capsys.readouterr().err

    assert main(["load", url, file]) == 1
    assert tables(url) == []


def test_script_that_changes_no_index_needs_no_backup(url, capsys):
    post(url, "/db/execute", ["CREATE VIRTUAL TABLE search USING fts5(body)"])

    assert main(["load", url, script(POSTS), "--yes"]) == 0
    assert "Reading the cluster" not in capsys.readouterr().err


def test_load_succeeds_although_its_index_cannot_be_examined(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    permissions = ["query", "execute", "status", "load"]
    Path("users.json").write_text(json.dumps([{"username": "*", "perms": permissions}]))

    with EmbeddedServer(None, Options(auth="users.json")) as server:
        assert main(["load", server.url, script(STALE_INDEX)]) == 0

    assert "full-text indexes were not examined" in capsys.readouterr().out
