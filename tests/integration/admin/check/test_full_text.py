"""Full-text indexes that do not match their rows are found in a copy, and the repair works.

No test here changes or deletes a row of such an index.
"""

import re
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite import Connection
from pyrqlite._cli import main
from pyrqlite._plan.fatal_codes.indexes import find_indexes
from pyrqlite.admin import Finding, _diagnosis, check
from pyrqlite.admin._diagnosis.stale_indexes import _describe
from pyrqlite.admin._diagnosis.survey import take_survey
from rqlite_embedded import EmbeddedServer, Options
from tests.integration.admin.staged import Stage, kinds
from tests.support.clients import query
from tests.support.plain_http import post
from tests.support.servers import RunningServer

POSTS = """
    CREATE TABLE post (id INTEGER PRIMARY KEY, body TEXT);
    INSERT INTO post VALUES (1, 'green tea'), (2, 'milk');
"""
EMPTY_INDEX = 'CREATE VIRTUAL TABLE "Post search" USING fts5(body, content=post, content_rowid=id);'
REBUILD = """INSERT INTO "Post search" ("Post search") VALUES ('rebuild')"""
SEARCH = """SELECT rowid FROM "Post search" ('tea')"""


@pytest.fixture
def db(server: RunningServer) -> Iterator[Connection]:
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        yield connection


def findings(url: str, **options: bool) -> list[Finding]:
    return [finding for finding in check(url, **options).findings if finding.kind != "voters"]


@pytest.mark.main
def test_check_names_a_repair_that_works(db: Connection, server: RunningServer) -> None:
    db.executescript(POSTS + EMPTY_INDEX)
    assert findings(server.url, probes=False) == []

    def raft_index() -> int:
        response = post(server.url, "/db/execute?raft_index", ["DELETE FROM post WHERE 0"])
        return int(response["raft_index"])

    before = raft_index()
    [finding] = findings(server.url, read_only=True)
    assert raft_index() == before + 1
    assert (finding.kind, finding.is_error) == ("full-text", True)

    [repair] = re.findall("`(.*?)`", finding.remedy)
    db.execute(repair)
    assert query(db, SEARCH) == [(1,)]
    assert findings(server.url) == []


def test_intact_indexes_of_every_kind(db: Connection, server: RunningServer) -> None:
    db.executescript(f"""
        {POSTS} {EMPTY_INDEX} {REBUILD};
        CREATE VIEW short AS SELECT id, body FROM post WHERE length(body) < 5;
        CREATE VIRTUAL TABLE of_view USING fts5(body, content=short, content_rowid=id);
        INSERT INTO of_view (of_view) VALUES ('rebuild');
        CREATE VIRTUAL TABLE own USING FTS5(body, tokenize=trigram);
        CREATE VIRTUAL TABLE bare USING fts5(body, content='');
        CREATE VIRTUAL TABLE words USING fts5vocab(own, row);
        INSERT INTO own VALUES ('tea'), (0.1 + 0.2);
        INSERT INTO bare (rowid, body) VALUES (7, 'tea');
    """)
    assert findings(server.url) == []


def test_index_that_needs_an_extension_is_advice(stage: Stage) -> None:
    extra = pytest.importorskip("apsw.sqlite_extra")
    url = stage.add(extensions_path=extra.path("sha1")).server.url
    script = f"""
        {POSTS} CREATE VIEW hashed AS SELECT id, sha1(body) AS body FROM post;
        CREATE VIRTUAL TABLE of_view USING fts5(body, content=hashed, content_rowid=id);
        INSERT INTO of_view (of_view) VALUES ('rebuild')
    """
    post(url, "/db/execute", [script])

    [finding] = findings(url, read_only=True)
    assert (finding.kind, finding.is_error) == ("full-text", False)
    assert "cannot be examined on this machine: of_view (" in finding.problem


def test_blocked_node_prevents_the_backup(
    db: Connection, server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    db.executescript(POSTS + EMPTY_INDEX)
    survey = take_survey(db, wait=60)
    survey.blocked.append(survey.examined[0].address)
    monkeypatch.setattr(_diagnosis, "take_survey", lambda *_: survey)

    assert "full-text" not in kinds(check(server.url, read_only=True))


def test_only_full_text_modules_are_examined(db: Connection, server: RunningServer) -> None:
    db.executescript(f"""
        {POSTS}
        CREATE VIRTUAL TABLE new USING fts5(body, content=post);
        CREATE VIRTUAL TABLE old USING fts4(body, content=post);
        CREATE VIRTUAL TABLE bare USING fts4(body, content="");
        CREATE VIRTUAL TABLE place USING rtree(id, low, high);
    """)

    found = findings(server.url, read_only=True)

    names = {finding.problem.split()[3]: finding.is_error for finding in found}
    assert names == {"new": True, "old": False}


def test_user_without_the_backup_permission(tmp_path: Path) -> None:
    users = tmp_path / "users.json"
    users.write_text('[{"username": "*", "perms": ["query", "execute", "status", "ready"]}]')
    with EmbeddedServer(None, Options(auth=str(users))) as server:
        post(server.url, "/db/execute", [POSTS, EMPTY_INDEX])
        diagnosis = check(server.url)
    assert kinds(diagnosis) == {"voters": False, "no-backup": False}
    assert "backup permission" in " ".join(str(diagnosis).split())


def write_file(path: Path, script: str) -> str:
    with closing(sqlite3.connect(path)) as file:
        file.executescript(script)
    return str(path)


def test_load_asks_first(
    db: Connection, server: RunningServer, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = write_file(tmp_path / "blog.db", POSTS + EMPTY_INDEX)
    content = Path(path).read_bytes()
    with pytest.raises(SystemExit, match="2"):
        main(["load", server.url, path])
    assert REBUILD in capsys.readouterr().out
    assert query(db, "SELECT name FROM sqlite_schema") == []

    assert main(["load", server.url, path, "--yes"]) == 0
    assert Path(path).read_bytes() == content
    assert REBUILD in capsys.readouterr().out

    assert main(["load", server.url, path, "--yes", "--no-check"]) == 0
    assert REBUILD not in capsys.readouterr().out

    write_file(Path(path), REBUILD)
    assert main(["load", server.url, path, "--yes"]) == 0
    assert "full-text" not in capsys.readouterr().out


@pytest.mark.parametrize("ending", ["", REBUILD])
def test_load_examines_the_result_of_a_script(
    server: RunningServer, tmp_path: Path, capsys: pytest.CaptureFixture[str], ending: str
) -> None:
    path = tmp_path / "blog.sql"
    path.write_text(POSTS + EMPTY_INDEX + ending)
    assert main(["load", server.url, str(path)]) == 0
    assert (REBUILD in capsys.readouterr().out) == (not ending)


def test_load_examines_the_result_of_a_script_that_runs_singly(
    server: RunningServer, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "blog.sql"
    path.write_text(f"{POSTS} INSERT INTO post VALUES (3, datetime()); {EMPTY_INDEX}")

    assert main(["load", server.url, str(path)]) == 0

    output = capsys.readouterr().out
    assert "one statement at a time" in output
    assert REBUILD in output


def test_contentless_index_is_not_rebuilt() -> None:
    indexes = find_indexes(["CREATE VIRTUAL TABLE bare USING fts5(body, content='')"])
    repair = _describe(indexes["bare"]).remedy
    assert "'delete-all'" in repair
    assert "'rebuild'" not in repair
