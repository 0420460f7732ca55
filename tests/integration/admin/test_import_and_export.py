"""The commands for importing and exporting SQLite files and for administering a cluster."""

import io
import sqlite3
import subprocess
import sys
import sysconfig
from contextlib import closing
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import apsw
import pytest

import pyrqlite
from pyrqlite._cli import main
from pyrqlite._protocol.error_mapping import http_error
from pyrqlite._transport.file_transfer import Transfer
from pyrqlite._transport.sans_io import Request, Response
from pyrqlite.admin import Admin
from pyrqlite.admin._backup.load_source import FileUpload
from pyrqlite.local_cluster import LocalCluster
from pyrqlite.node import Node
from rqlite_embedded import EmbeddedServer, Options
from tests.support.clients import Connect
from tests.support.guard_inputs import file_that_fails_quick_check
from tests.support.rqlited import wait_until
from tests.support.servers import RunningServer

Output = pytest.CaptureFixture[str]
SHOP = """
    CREATE TABLE item (
        id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT COLLATE NOCASE UNIQUE CHECK (name NOT LIKE ' %'),
        data CHECK (JSON_VALID(data)), at DEFAULT CURRENT_TIMESTAMP, size AS (coalesce(data ->> 'size', 0)));
    CREATE TABLE stock (shop, item, n, PRIMARY KEY (shop, item)) WITHOUT ROWID;
    CREATE TABLE "odd one" (a);
    CREATE VIRTUAL TABLE search USING FTS5(name);
    CREATE VIEW best AS SELECT bm25(search) FROM search WHERE search MATCH 'tea';
    CREATE TRIGGER indexed AFTER INSERT ON item BEGIN INSERT INTO search VALUES (new.name); END;
    INSERT INTO item (name, data) VALUES ('tea', '{"size": 2}'), ('café', '{}');
    INSERT INTO stock VALUES ('a', 1, 1), ('a', 2, 2);
    INSERT INTO "odd one" (rowid, a) VALUES (3, 0.3), (7, zeroblob(600000)), (9, NULL);
    PRAGMA user_version = 4;
"""


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "stdin", io.StringIO())


def write(script: str, name: str = "app.db") -> str:
    """Run a script on a file, with an application-defined function, collation and tokenizer."""
    with closing(apsw.Connection(name)) as database, database:
        database.create_scalar_function("slug", lambda *values: values[0], deterministic=True)
        database.create_collation("backwards", lambda a, b: (a < b) - (a > b))
        database.register_fts5_tokenizer("words", lambda *_: lambda *_: iter(()))
        database.execute(script).fetchall()
    return name


@pytest.mark.main
def test_load_and_export_round_trip(
    server: RunningServer, connect_autocommit: Connect, capsys: Output
) -> None:
    assert main(["load", server.url, write(SHOP)]) == 0
    printed = " ".join(capsys.readouterr().out.split())
    assert "needs no change" in printed
    assert "item 2 2 equal odd one 3 3 equal" in printed
    assert main(["track", server.url, "stock"]) == 0
    change = "UPDATE stock SET n = n + 1"
    connect_autocommit(server.url, exactly_once=True).execute(change)
    assert main(["export", server.url, "out.db"]) == 0
    assert sorted(map(str, Path().iterdir())) == ["app.db", "out.db"]
    with (
        closing(sqlite3.connect(write(change))) as wanted,
        closing(sqlite3.connect("out.db")) as found,
    ):
        for query in (
            "SELECT name, sql FROM sqlite_schema WHERE name NOT GLOB 'sqlite_stat*'",
            'SELECT rowid, * FROM "odd one"',
            "SELECT * FROM item, stock, best, sqlite_sequence",
            "SELECT * FROM pragma_user_version, pragma_journal_mode",
        ):
            assert found.execute(query).fetchall() == wanted.execute(query).fetchall()


def test_installed_command_restores_its_backup(
    server: RunningServer, connect_autocommit: Connect
) -> None:
    command = Path(sysconfig.get_path("scripts"), "pyrqlite")
    query = "SELECT name, size, n FROM item JOIN stock ON item = id ORDER BY id"
    assert main(["load", server.url, write(SHOP)]) == 0
    connection = connect_autocommit(server.url)

    subprocess.run([command, "backup", server.url, "backup.db"], check=True)
    connection.execute("DELETE FROM stock")
    subprocess.run([command, "load", "--yes", server.url, "backup.db"], check=True)

    assert connection.execute(query).fetchall() == [("tea", 2, 1), ("café", 0, 2)]


@pytest.mark.parametrize(
    ("schema", "message", "code"),
    [
        (
            "CREATE TRIGGER g AFTER INSERT ON t BEGIN DELETE FROM t WHERE random() > 0; END",
            "trigger g needs a random value",
            0,
        ),
        (
            "CREATE TABLE u (a, at DEFAULT (random()));"
            "CREATE TRIGGER g AFTER INSERT ON t BEGIN INSERT INTO u (a) SELECT 1 UNION SELECT 2; END",
            "trigger g needs a random value",
            0,
        ),
        ("CREATE TABLE u (a REFERENCES t)", "foreign keys of u", 0),
        ("CREATE VIRTUAL TABLE u USING fts5(a, tokenize = words)", "tokenizer: words", 0),
        ("CREATE INDEX i ON t (slug(a))", "no function slug, needed by index i", 1),
        ("CREATE TABLE u (a CHECK (slug(a)))", "no function slug, needed by table u", 1),
        ("CREATE TABLE u (a, b AS (slug(a)))", "slug", 1),
        ("CREATE VIEW v AS SELECT slug(a) FROM t", "no function slug, needed by view v", 1),
        ("CREATE INDEX i ON t (a COLLATE backwards)", "no collation backwards", 1),
        (
            "CREATE TABLE u (a COLLATE backwards PRIMARY KEY) WITHOUT ROWID; INSERT INTO u SELECT a FROM t",
            "no collation backwards, needed by table u",
            1,
        ),
        (
            "PRAGMA writable_schema = ON; INSERT INTO sqlite_schema VALUES"
            " ('table', 'u', 'u', 0, 'CREATE VIRTUAL TABLE u USING vec0(a float[2])')",
            "no module vec0",
            1,
        ),
    ],
)
def test_load_reports_preflight_issues(
    server: RunningServer,
    connect_autocommit: Connect,
    capsys: Output,
    schema: str,
    message: str,
    code: int,
) -> None:
    file = write(f"CREATE TABLE t (a PRIMARY KEY); INSERT INTO t VALUES ('x'), ('y'); {schema}")
    assert main(["load", server.url, file, "--yes" if code else "--dry-run"]) == code
    assert message in "".join(capsys.readouterr())
    assert (
        not connect_autocommit(server.url)
        .execute("SELECT 1 FROM sqlite_schema WHERE name = 't'")
        .fetchall()
    )


@pytest.mark.parametrize(
    ("parent", "value", "message"),
    [
        ("author (name)", "'ann'", "writes to essay will fail (foreign key mismatch"),
        ("author (code)", "NULL", "writes to essay will fail (foreign key mismatch"),
        ("names (name)", "NULL", "writes to essay will fail (foreign key mismatch"),
        ("old_author", "NULL", "writes to essay will fail (no such table: old_author)"),
        ("author", "2", "essay refers to rows of author that do not exist"),
        ("AUTHOR", "1", "needs no change"),
    ],
)
def test_dry_run_names_broken_foreign_keys(
    capsys: Output, parent: str, value: str, message: str
) -> None:
    file = write(
        "CREATE TABLE author (id INTEGER PRIMARY KEY, name); INSERT INTO author VALUES (1, 'ann');"
        "CREATE VIEW names AS SELECT name FROM author;"
        f"CREATE TABLE essay (author REFERENCES {parent}); INSERT INTO essay VALUES ({value})"
    )
    with EmbeddedServer(None, Options(fk=True)) as server:
        assert main(["load", server.url, file, "--dry-run"]) == 0
    assert message in capsys.readouterr().out


def test_missing_function_is_accepted(server: RunningServer) -> None:
    assert (
        main(["load", server.url, write("CREATE VIEW v AS SELECT slug(1)"), "--allow-missing"]) == 0
    )


def test_file_in_use_in_wal_mode(
    server: RunningServer, connect_autocommit: Connect, capsys: Output
) -> None:
    with closing(apsw.Connection("app.db")) as program:
        program.pragma("journal_mode", "wal")
        program.execute("CREATE TABLE t (a); INSERT INTO t VALUES (1); BEGIN; DELETE FROM t")
        assert main(["load", server.url, "app.db"]) == 0
        assert "app.db-wal" in capsys.readouterr().out
        assert main(["export", server.url, "app.db", "--yes"]) == 1
    assert connect_autocommit(server.url).execute("SELECT a FROM t").fetchall() == [(1,)]


@pytest.mark.parametrize(
    ("change", "tables"),
    [
        ("UPDATE stock SET n = 3 - n", ["stock"]),
        ("UPDATE stock SET n = n * 1.0", ["stock"]),
        ("UPDATE stock SET n = n || ''", ["stock"]),
        ("UPDATE stock SET n = CAST(x'ff' AS TEXT)", ["stock"]),
        ("UPDATE item SET name = upper(name)", ["item"]),
        ('UPDATE "odd one" SET a = 0.1 + 0.2 WHERE rowid = 3', ["odd"]),
        ('UPDATE "odd one" SET rowid = 4 WHERE rowid = 3', ["odd"]),
        ("DROP TABLE stock", ["sqlite_schema", "stock"]),
    ],
)
def test_compare_lists_the_tables_that_differ(
    server: RunningServer, capsys: Output, change: str, tables: list[str]
) -> None:
    assert main(["load", server.url, write(SHOP)]) == 0
    assert main(["compare", server.url, write(change)]) == 1
    lines = capsys.readouterr().out.splitlines()
    assert [line.split()[0] for line in lines if line.endswith("DIFFERS")] == tables


def test_compare_ignores_the_table_of_sqlean_while_it_is_empty(
    connect_autocommit: Connect, server: RunningServer
) -> None:
    assert main(["load", server.url, write(SHOP)]) == 0
    connection = connect_autocommit(server.url)

    connection.execute("CREATE TABLE sqlean_define (name text primary key, type, body)")
    assert main(["compare", server.url, "app.db"]) == 0
    connection.execute("INSERT INTO sqlean_define VALUES ('one', 'scalar', '1')")
    assert main(["compare", server.url, "app.db"]) == 1


@pytest.mark.every_case
@pytest.mark.parametrize(
    "script",
    [
        "CREATE TABLE sqlean_define (name); INSERT INTO sqlean_define VALUES ('tax')",
        "CREATE TABLE sqlean_notes (body)",
    ],
    ids=["defined function", "similar name"],
)
def test_data_beside_sqlean_needs_confirmation(server: RunningServer, script: str) -> None:
    assert main(["load", server.url, write(script, "old.db")]) == 0
    with pytest.raises(SystemExit, match="2"):
        main(["load", server.url, write(SHOP)])


@pytest.mark.parametrize("command", ["load", "boot", "export"])
def test_replacing_data_requires_confirmation(server: RunningServer, command: str) -> None:
    assert main(["load", server.url, write("CREATE TABLE old (a)", "old.db")]) == 0
    with pytest.raises(SystemExit, match="2"):
        main([command, server.url, write(SHOP)])
    assert main(["compare", server.url, "app.db"]) == 1
    assert main([command, server.url, "app.db", "--yes"]) == 0
    assert main(["compare", server.url, "app.db"]) == 0


def test_bad_files_leave_the_old_data(server: RunningServer) -> None:
    assert main(["load", server.url, write(SHOP)]) == 0
    for bad in (b"", b"name,price\n", file_that_fails_quick_check()):
        Path("bad.db").write_bytes(bad)
        assert main(["load", server.url, "bad.db", "--yes"]) == 1
    assert main(["compare", server.url, "app.db"]) == 0


@pytest.mark.parametrize("command", ["load", "boot"])
@pytest.mark.parametrize(
    ("owner", "method", "message", "kept"),
    [
        (FileUpload, "read", "Nothing was changed", "old.db"),
        (FileUpload, "finish", "all of the old data or all of the new", "app.db"),
        (Admin, "backup", "loaded, but not compared", "app.db"),
    ],
)
def test_ctrl_c(
    server: RunningServer,
    capsys: Output,
    command: str,
    owner: type,
    method: str,
    message: str,
    kept: str,
) -> None:
    original = getattr(owner, method)

    def interrupt(self: FileUpload, *arguments: object, **_: object) -> object:
        if method == "read" and self.left == self.size:  # let the first chunk through
            return original(self, *arguments)
        raise KeyboardInterrupt

    assert main(["load", server.url, write("CREATE TABLE old (a)", "old.db")]) == 0
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(owner, method, interrupt)
        assert main([command, server.url, write(SHOP), "--yes"]) == 130
    assert message in capsys.readouterr().err
    assert main(["compare", server.url, kept]) == 0


@pytest.mark.parametrize(
    ("message", "is_applied", "uploads", "code"),
    [
        ("store not ready", False, 2, 0),
        ("leadership lost while committing log", True, 1, 0),
        ("leadership lost while committing log", False, 1, 1),
    ],
)
def test_election_during_the_load(
    server: RunningServer,
    monkeypatch: pytest.MonkeyPatch,
    message: str,
    is_applied: bool,
    uploads: int,
    code: int,
) -> None:
    send, sent = Transfer.send, list[Request]()

    def fail_once(self: Transfer, node: Node, request: Request) -> Response:
        if request.upload is not None:
            sent.append(request)
        if request.upload is None or len(sent) > 1:
            return send(self, node, request)
        request.upload.begin()
        while not is_applied and request.upload.left:
            request.upload.read(request.upload.left)
        response = send(
            self, node, request if is_applied else request._replace(upload=None, body=b"--")
        )
        return response._replace(status=500, body=message.encode())

    monkeypatch.setattr(Transfer, "send", fail_once)
    assert main(["load", server.url, write(SHOP)]) == code
    assert len(sent) == uploads


def test_load_survives_one_truncated_backup(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    problems = iter(["it is cut", None])
    monkeypatch.setattr(
        "pyrqlite.admin._backup.integrity.SqliteCheck.problem", lambda _: next(problems)
    )
    assert main(["load", server.url, write(SHOP)]) == 0


def test_compare_waits_once_for_another_backup(
    server: RunningServer, capsys: Output, monkeypatch: pytest.MonkeyPatch
) -> None:
    requests = []

    def refuse(session: object, node: object, request: Request) -> None:
        requests.append(request)
        raise http_error(500, "CAS conflict", server.url, request.path)

    # Each wait reaches its timeout with the first refusal.
    clock = SimpleNamespace(monotonic=count(0, 1_000_000).__next__)
    monkeypatch.setattr("pyrqlite._database.delivery.backup_request.time", clock)
    monkeypatch.setattr("pyrqlite.admin._backup.backup_and_load.send_to", refuse)

    assert main(["compare", server.url, write(SHOP)]) != 0
    assert "busy with another backup" in capsys.readouterr().err
    assert len(requests) == 1


def test_progress_bar_on_a_terminal(
    server: RunningServer, capsys: Output, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    assert main(["load", server.url, write(SHOP)]) == 0
    assert "waiting for the nodes: 100%" in capsys.readouterr().err


def test_version(capsys: Output) -> None:
    with pytest.raises(SystemExit, match="0"):
        main(["--version"])
    assert capsys.readouterr().out == f"pyrqlite {pyrqlite.__version__}\n"


@pytest.mark.slow
@pytest.mark.cluster
def test_cluster_administration_commands(capsys: Output) -> None:
    with LocalCluster(3, flags=["-fk"]) as cluster:
        file = write(f"{SHOP} CREATE TABLE sale (item REFERENCES item)")
        assert main(["boot", cluster.nodes[0].url, file]) == 1
        assert main(["load", cluster.nodes[2].url, file]) == 0
        assert "warning" not in capsys.readouterr().out
        assert main(["ready", cluster.url, "--sync"]) == 0
        assert main(["snapshot", cluster.url]) == 0
        assert main(["step-down", cluster.url, "--to", "2"]) == 0
        wait_until(lambda: cluster.leader == cluster.nodes[1], what="the new leader")
        cluster.nodes[0].kill()
        assert main(["ready", cluster.url]) == 1
        with pytest.raises(SystemExit, match="2"):
            main(["remove", cluster.url, "1"])
        assert main(["remove", cluster.url, "9", "--yes"]) == 1
        assert main(["remove", cluster.url, "1", "--yes"]) == 0
        assert {node.id for node in cluster.describe()} == {"2", "3"}
