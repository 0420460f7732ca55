"""The embedded server's backup, load and boot endpoints."""

import gzip
import sqlite3
import threading
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from rqlite_embedded._store import backups
from tests.integration.embedded.api_client import ApiClient
from tests.support.guard_inputs import file_that_fails_quick_check

SCHEMA = (
    "CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, a TEXT, b BLOB)",
    'CREATE TABLE "od""d" ("x y" REAL, twice AS ("x y" * 2))',
    "CREATE INDEX i ON t(a)",
    "CREATE VIEW v AS SELECT a FROM t",
    "CREATE TRIGGER r AFTER DELETE ON t BEGIN SELECT 1; END",
)


@pytest.fixture
def filled_api(api: ApiClient) -> ApiClient:
    api.execute(*SCHEMA, ["INSERT INTO t(a, b) VALUES (?,?)", "it's\né", [0, 255]])
    api.execute('INSERT INTO "od""d" VALUES (1.5)')
    return api


def read(path: Path, data: bytes, sql: str) -> list[Any]:
    path.write_bytes(data)
    with closing(sqlite3.connect(path)) as connection:
        return connection.execute(sql).fetchall()


@pytest.mark.parametrize(
    ("query", "mode"),
    [("", b"\2\2"), ("fmt=odd", b"\2\2"), ("vacuum", b"\1\1"), ("fmt=delete", b"\1\1")],
)
def test_binary_backup(filled_api: ApiClient, tmp_path: Path, query: str, mode: bytes) -> None:
    reply = filled_api("GET", "/db/backup?" + query)
    assert reply.header("content-type") == "application/octet-stream"
    assert reply.body[18:20] == mode
    squeezed = filled_api("GET", f"/db/backup?{query}&compress").body
    for data in (reply.body, gzip.decompress(squeezed)):
        rows = read(tmp_path / "copy.db", data, "SELECT a, b FROM t, pragma_integrity_check")
        assert rows == [("it's\né", b"\0\xff")]


def test_sql_backup(filled_api: ApiClient) -> None:
    reply = filled_api("GET", "/db/backup?fmt=sql")
    assert reply.header("content-type") == "application/sql"
    text = reply.body.decode()
    assert text.startswith("PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\nCREATE TABLE")
    assert text.endswith("COMMIT;\n")
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.executescript(text)
        assert connection.execute("SELECT * FROM t").fetchall() == [(1, "it's\né", b"\0\xff")]
        assert connection.execute('SELECT * FROM "od""d"').fetchall() == [(1.5, 3.0)]
    some = filled_api("GET", "/db/backup?fmt=sql&tables=%20t,%20nope").body.decode()
    assert "INSERT INTO \"t\" VALUES(1,'it''s\né',X'00FF');" in some
    assert "od" not in some
    assert gzip.decompress(filled_api("GET", "/db/backup?fmt=SQL&compress").body).decode() == text
    assert "CREATE INDEX i" in some


def test_formats_that_cannot_be_vacuumed(local_api: ApiClient) -> None:
    for form in ("sql", "delete"):
        reply = local_api("GET", f"/db/backup?vacuum&fmt={form}")
        assert reply.refusal == (400, "invalid backup format\n")


def test_loading_sql(api: ApiClient) -> None:
    reply = api("POST", "/db/load", b"CREATE TABLE t (a); INSERT INTO t VALUES (1),(2);")
    assert reply.results == [{"last_insert_id": 2, "rows_affected": 2}]
    assert reply.header("content-type") == "text/plain; charset=utf-8"
    broken = api("POST", "/db/load", b"INSERT INTO t VALUES (3); INSERT INTO nope VALUES (1)")
    assert broken.results[0]["error"] == "no such table: nope"
    assert api.column("SELECT a FROM t") == [1, 2, 3]
    whole = b"BEGIN; DELETE FROM t; INSERT INTO nope VALUES (1); COMMIT"
    assert api("POST", "/db/load", whole).results == broken.results
    assert api.column("SELECT a FROM t") == [1, 2, 3]
    assert api("POST", "/db/load", b"SELECT '\xff'").json == {
        "results": [],
        "error": "string field contains invalid UTF-8",
    }
    pragma = api("POST", "/db/load", b"PRAGMA journal_mode=delete").json
    assert pragma == {"results": [], "error": "disallowed pragma"}


def test_loading_a_long_script(local_api: ApiClient) -> None:
    inserts = [f"INSERT INTO t VALUES ({number}, 'a;b')" for number in range(20_000)]
    script = ";\n".join(["BEGIN", "CREATE TABLE t (a PRIMARY KEY, b)", *inserts, "COMMIT"])
    assert local_api("POST", "/db/load", script.encode()).results == [
        {"last_insert_id": 20_000, "rows_affected": 1}
    ]
    again = local_api("POST", "/db/load", script.replace("CREATE TABLE t", "--").encode())
    assert again.results[0]["error"] == "UNIQUE constraint failed: t.a"
    assert local_api.column("SELECT count(*) FROM t") == [20_000]
    commented = local_api("POST", "/db/load", (script.replace(" t", " u") + "; -- end").encode())
    assert commented.results == [{"last_insert_id": 20_000, "rows_affected": 1}]


def test_a_dump_with_full_text_search_loads(local_api: ApiClient) -> None:
    local_api.execute(
        "CREATE VIRTUAL TABLE note USING fts5(body)",
        "INSERT INTO note (rowid, body) VALUES (7, 'some words')",
        "CREATE TABLE other (a)",
        "CREATE INDEX of_other ON other (a)",
    )
    dump = local_api("GET", "/db/backup?fmt=sql&tables=NOTE").body
    local_api.execute("DROP TABLE note", "DROP TABLE other")

    assert "error" not in local_api("POST", "/db/load", dump).results[0]
    assert local_api.column("SELECT rowid FROM note('words')") == [7]


def load(api: ApiClient, data: bytes) -> None:
    assert api("POST", "/db/load", data).json == {"results": []}


def boot(api: ApiClient, data: bytes) -> None:
    assert api("POST", "/boot", data).refusal == (200, "")


@pytest.fixture(params=[load, boot])
def replace(request: pytest.FixtureRequest) -> Callable[[ApiClient, bytes], None]:
    return request.param


@pytest.mark.parametrize("page_size", [4096, 8192, 512])
def test_replacing_the_database(
    api: ApiClient, tmp_path: Path, replace: Callable[[ApiClient, bytes], None], page_size: int
) -> None:
    path = tmp_path / "new.db"
    with closing(sqlite3.connect(path)) as connection:
        connection.executescript(
            f"PRAGMA page_size={page_size}; CREATE TABLE n (a); INSERT INTO n (rowid, a) VALUES (5, 7)"
        )
    for _ in range(2):
        api.execute("CREATE TABLE t (a)", "PRAGMA foreign_keys=ON")
        replace(api, path.read_bytes())
        assert api.query("SELECT rowid, a FROM n").values == [[5, 7]]
        assert api.query("SELECT * FROM t").results == [{"error": "no such table: t"}]
        # The server's connections are reset.
        assert api.execute("SELECT 1", "PRAGMA foreign_keys").results
        assert api("GET", "/status?key=store.sqlite3.pragmas.rw.foreign_keys").json == "0"
        assert api.execute("INSERT INTO n VALUES (8)", q="transaction").results
        assert api.column("SELECT a FROM n") == [7, 8]
    assert api.query("PRAGMA journal_mode").values == [["wal"]]


def test_a_backup_can_be_loaded(
    filled_api: ApiClient, replace: Callable[[ApiClient, bytes], None]
) -> None:
    backup = filled_api("GET", "/db/backup").body
    filled_api.execute("DROP TABLE t")
    replace(filled_api, backup)
    assert filled_api.column("SELECT a FROM t") == ["it's\né"]


def test_invalid_files_are_refused(filled_api: ApiClient, monkeypatch: pytest.MonkeyPatch) -> None:
    invalid = file_that_fails_quick_check()
    assert filled_api("POST", "/db/load", invalid).status == 500
    assert filled_api("POST", "/boot", invalid).status == 503

    with monkeypatch.context() as patch:
        patch.setattr(backups, "looks_like_sqlite", lambda _: True)
        reply = filled_api("POST", "/db/load", b"x" * 5000)
    assert reply.refusal == (500, "invalid SQLite data: file is not a database\n")

    assert filled_api("POST", "/boot", b"x" * 100).refusal == (400, "invalid SQLite data\n")
    assert filled_api("POST", "/boot", b"x").refusal == (503, "EOF\n")
    assert filled_api.column("SELECT a FROM t") == ["it's\né"]
    assert filled_api.execute("DELETE FROM t").results


def test_a_backup_under_writes_is_consistent(local_api: ApiClient, tmp_path: Path) -> None:
    local_api.execute("CREATE TABLE t (a)", "CREATE TABLE u (a)")
    stop = threading.Event()

    def write() -> None:
        while not stop.is_set():
            local_api.execute(
                "INSERT INTO t VALUES (1)", "INSERT INTO u VALUES (1)", q="transaction"
            )

    writer = threading.Thread(target=write)
    writer.start()
    try:
        for query in ("", "vacuum", "fmt=delete"):
            data = local_api("GET", "/db/backup?" + query).body
            ((t, u),) = read(
                tmp_path / "copy.db",
                data,
                "SELECT (SELECT count(*) FROM t), (SELECT count(*) FROM u)",
            )
            assert t == u
        text = local_api("GET", "/db/backup?fmt=sql").body
        assert text.count(b'INTO "t"') == text.count(b'INTO "u"')
    finally:
        stop.set()
        writer.join()


def test_snapshots(api: ApiClient) -> None:
    api.execute("CREATE TABLE t (a)")
    assert api("POST", "/snapshot").refusal == (200, "")
    assert api("POST", "/snapshot").refusal == (204, "")


@pytest.mark.parametrize("invalid", ["61ff", "c1a1", "80", "eda080", "27e282"])
def test_a_dump_keeps_text_that_is_not_utf8(
    local_api: ApiClient, remote_api: ApiClient, invalid: str
) -> None:
    text = f"(CAST(x'{invalid}' AS TEXT))"
    rows = f"('é'), {text}, ('é'), ('it''s'), (1.5), (2), (NULL), (x'ff'), {text}"
    remote_api.execute('CREATE TABLE t ("{a}")', f"INSERT INTO t VALUES {rows}")
    local_api("POST", "/db/load", remote_api("GET", "/db/backup?fmt=sql").body)
    query = 'SELECT typeof("{a}"), hex("{a}") FROM t'
    assert local_api.query(query).values == remote_api.query(query).values


def test_dump_of_one_table_has_only_its_own_shadow_tables(local_api: ApiClient) -> None:
    local_api.execute(
        "CREATE VIRTUAL TABLE note USING fts5(body)",
        "CREATE TABLE note_author (name)",
        "CREATE VIRTUAL TABLE other USING fts5(body)",
    )

    dump = local_api("GET", "/db/backup?fmt=sql&tables=note").body.decode()

    assert "note_config" in dump
    assert "note_author" not in dump
    assert "other" not in dump
