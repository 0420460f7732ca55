"""Streams return the same rows as an ordinary query, whether paginated or spooled to a file."""

import sqlite3
from pathlib import Path
from typing import Any

import pytest

import pyrqlite
from pyrqlite import Connection, OperationalError, ProgrammingError, SerializationError
from pyrqlite._database.reads import paged_read, stored_rows
from pyrqlite._protocol import spool
from pyrqlite._transport.sans_io import Request, Response, ResponseLost, Transport
from pyrqlite.node import Node
from tests.support.clients import Connect
from tests.support.io_modes import asyncio_is_slow, replace_transport
from tests.support.meter import measure

io_mode = asyncio_is_slow

DATA = """
WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 40)
INSERT INTO t SELECT i, i % 3, 'b' || (i * 7 % 41) FROM n;
INSERT INTO u SELECT id, iif(id > 8, b, NULL), a FROM t;
INSERT INTO k SELECT CASE a WHEN 0 THEN CAST(b AS BLOB) ELSE printf('x''%02d''', id) END, id FROM t;
INSERT INTO plain SELECT a, b FROM t;
CREATE TABLE document (id TEXT PRIMARY KEY COLLATE NOCASE, n INT, body);
CREATE INDEX document_n ON document (n);
INSERT INTO document SELECT iif(a, b, upper(b)), a, id / 7.0 FROM t;
CREATE TABLE line (shop INT NOT NULL, n INT NOT NULL, body, PRIMARY KEY (shop, n));
INSERT INTO line SELECT id % 2, -id, b FROM t;
CREATE TABLE recent (id INT PRIMARY KEY DESC) WITHOUT ROWID;
INSERT INTO recent SELECT id FROM t;
"""
IN_PAGES: dict[str, Any] = {
    "SELECT * FROM t": (),
    "SELECT b, upper(b) FROM t WHERE a = ? OR id > ? -- note": (1, 9),
    "SELECT b FROM t WHERE id > :low AND b <> :b ORDER BY id DESC": {"low": 3, "b": "x'00'"},
    "SELECT b AS id, id AS n FROM t AS x ORDER BY 2, b LIMIT ? OFFSET ?": (27, 4),
    "SELECT id FROM t LIMIT 5, 30": (),
    "SELECT t.*, u.name FROM t LEFT JOIN u ON u.id = t.a ORDER BY t.id": (),
    "SELECT * FROM k": (),
    "SELECT b FROM t WHERE id BETWEEN ? AND ? AND b <> ?": (3, 33, "b7"),
    "SELECT * FROM document": (),
    "SELECT body FROM document ORDER BY id": (),
    "SELECT * FROM line ORDER BY shop DESC, n DESC": (),
    "SELECT body FROM line WHERE shop = ? ORDER BY n": (1,),
    "SELECT name FROM u WHERE name > 'b' ORDER BY name": (),
}
IN_ONE_READ = [
    "SELECT b AS id FROM t ORDER BY id",
    "SELECT * FROM t ORDER BY a",
    "SELECT * FROM t LIMIT 0",
    "SELECT * FROM t WHERE id < 0",
    "SELECT * FROM u ORDER BY name",
    "SELECT * FROM u ORDER BY name DESC",
    "SELECT * FROM line ORDER BY shop, n DESC",
    "SELECT * FROM line ORDER BY shop",
    "SELECT * FROM document WHERE n > 0",
    "SELECT * FROM document ORDER BY id COLLATE BINARY",
    "SELECT n FROM document",
    "SELECT * FROM plain",
    "SELECT * FROM recent LIMIT 20",
    "SELECT id, sum(a) OVER (ORDER BY id) FROM t",
    "SELECT count(*) FROM t",
    "SELECT DISTINCT b FROM t",
    "SELECT t.id, d.id FROM t JOIN document AS d ON d.n = t.a ORDER BY t.id, d.id",
    "SELECT * FROM (SELECT * FROM t)",
    "SELECT b FROM t UNION ALL SELECT x FROM plain",
    "PRAGMA table_info(t)",
]
PAGED = "SELECT id, a FROM t"
both_ways = pytest.mark.parametrize(
    "query", [PAGED, f"SELECT id, a FROM ({PAGED})"], ids=["pages", "file"]
)
ROWS = [(n, n % 3) for n in range(1, 41)]


@pytest.fixture(autouse=True)
def _small_responses_are_large(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, size in {"_LARGE_RESPONSE": 20, "_LONG_TEXT": 20, "_CHUNK_SIZE": 7}.items():
        monkeypatch.setattr(spool, name, size)
    monkeypatch.setattr(stored_rows, "_KEPT_BYTES", 20)
    monkeypatch.setattr(paged_read, "_SMALL_BYTES", 0)


@pytest.fixture
def client(connect: Connect, other: Connection) -> Connection:
    other.executescript(DATA)
    return connect()


def stream(connection: Connection, query: str, parameters: Any = ()) -> pyrqlite.Stream:
    return connection.cursor().stream(query, parameters, size=5)


@pytest.mark.slow
def test_rows_and_columns_match_ordinary_query(client: Connection, other: Connection) -> None:
    def is_paged(connection: Connection, query: str, parameters: Any = ()) -> bool:
        plain, cursor = connection.execute(query, parameters), connection.cursor()
        found: list[Any] = []
        cost = measure(lambda: found.extend(cursor.stream(query, parameters, size=5)))
        assert (found, cursor.description) == (plain.fetchall(), plain.description), query
        assert cost.entries == 0
        return len(cost.requests) > 4

    for connection in (client, other):
        assert [case for case in IN_PAGES.items() if not is_paged(connection, *case)] == []
        assert [select for select in IN_ONE_READ if is_paged(connection, select)] == []


@pytest.mark.parametrize("last", ["", "\ufffd"])
def test_values_are_exact(other: Connection, last: str) -> None:
    texts = ["[", 'a,"b",\\', '\\",["00"],', "ä,😀,<\n", "," * 99, '"values":[["', "x[", "", last]
    values = [*texts, b"", b",\xff", None, 2**63 - 1, 0.1 + 0.2, 1.0, 1e300, float("inf")] * 3
    other.executemany("INSERT INTO plain VALUES (?, ?)", zip(values, values[::-1], strict=True))
    rows = list(stream(other, "SELECT * FROM plain"))
    assert repr(rows) == repr(list(zip(values, values[::-1], strict=True)))


def test_errors_match_ordinary_query(client: Connection) -> None:
    for query in (
        "SELECT a_column_that_the_table_does_not_have FROM t",
        "SELECT a FROM t ORDER BY id, missing",
        "SELECT json(iif(id = 33, '{', 1)) FROM t",
        "SELECT iif(id = 33, CAST(x'ff' AS TEXT), b) AS c FROM t ORDER BY a",
        "SELECT a FROM t WHERE id > ?",
    ):
        with pytest.raises(sqlite3.Error) as plain:
            client.execute(query)
        with pytest.raises(plain.type) as streamed:
            list(stream(client, query))
        assert str(streamed.value) == str(plain.value)


@pytest.mark.usefixtures("client")
def test_converters_and_row_factories(connect: Connect, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(pyrqlite.converters, "INTEGER", lambda value: -int(value))
    connection = connect(detect_types=pyrqlite.PARSE_DECLTYPES, row_factory=pyrqlite.dict_row)
    rows: list[Any] = list(stream(connection, PAGED))
    assert rows == [{"id": -key, "a": -a} for key, a in ROWS]


@both_ways
@pytest.mark.usefixtures("without_sandbox")
def test_stream_sees_own_earlier_writes(client: Connection, query: str) -> None:
    client.execute("UPDATE t SET a = 9 WHERE id = 40")
    rows: list[Any] = []
    assert measure(lambda: rows.extend(stream(client, query))).entries == 1
    assert rows == [*ROWS[:-1], (40, 9)]
    client.commit()


@pytest.mark.parametrize("autocommit", [False, True])
def test_stream_does_not_see_own_later_writes(client: Connection, autocommit: bool) -> None:
    client.autocommit = autocommit
    rows = []
    for row in stream(client, PAGED):
        rows.append(row)
        if row[0] % 9 == 1:
            client.execute("UPDATE t SET id = id + 100 WHERE id = ?", (row[0] + 7,))
            client.commit()
    assert rows == ROWS


@both_ways
@pytest.mark.parametrize(
    "change", ["UPDATE t SET a = 7 WHERE id = 22", "INSERT INTO t (a) VALUES (7)"]
)
def test_commit_validates_stream(
    client: Connection, other: Connection, query: str, change: str
) -> None:
    def commit_beside(write: str) -> None:
        client.execute(
            "INSERT INTO plain VALUES (?, 0)", (sum(a for _, a in stream(client, query)),)
        )
        other.execute(write)
        client.commit()

    commit_beside("UPDATE t SET b = 'not shown'")
    with pytest.raises(SerializationError):
        commit_beside(change)


def test_a_transaction_updates_what_it_reads_by_rowid(client: Connection) -> None:
    with client.transaction():
        for key, body in stream(client, "SELECT id, body FROM document"):
            client.execute("UPDATE document SET body = ? WHERE id = ?", (-body, key))
    assert client.execute("SELECT sum(body < 0) FROM document").fetchall() == [(40,)]


def test_early_close_and_reuse_of_the_cursor(client: Connection) -> None:
    cursor = client.cursor()
    with cursor.stream(PAGED, size=5) as rows:
        next(rows)
    assert list(rows) == []
    rows = cursor.stream(PAGED, size=5)
    next(rows)
    assert cursor.execute("SELECT 1").fetchall() == [(1,)]
    with pytest.raises(ProgrammingError, match="another statement"):
        list(rows)


def test_unusable_temporary_directory(
    client: Connection, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "missing"))
    with pytest.raises(OperationalError, match="TMPDIR"):
        next(stream(client, "SELECT * FROM plain"))


@both_ways
def test_truncated_responses_are_retried(client: Connection, query: str) -> None:
    broken: list[object] = []

    class Breaking:
        def __init__(self, inner: Transport) -> None:
            self.inner = inner

        def send(self, node: Node, request: Request) -> Response:
            if request.download is not None and request.download not in broken:
                broken.append(request.download)
                request.download.write(b'{"results":[{"values":[["[1,2,3,4,5,6,7,8,9,\\')
                raise ResponseLost("reset")
            return self.inner.send(node, request)

        def close(self) -> None:
            self.inner.close()

    replace_transport(client, Breaking)
    assert list(stream(client, query)) == ROWS
    assert broken


@pytest.mark.filterwarnings("error::pyrqlite.PerformanceWarning")
@pytest.mark.parametrize(("limit", "size"), [("_LARGE_ROWS", 40), ("LARGE_BYTES", 300)])
def test_large_stream_without_pages_warns_once(
    client: Connection, other: Connection, monkeypatch: pytest.MonkeyPatch, limit: str, size: int
) -> None:
    monkeypatch.setattr(f"pyrqlite._engine.stream.{limit}", size)
    other.execute("CREATE INDEX t_a ON t (a)")
    query = "SELECT * FROM t WHERE a >= 0"
    with pytest.warns(pyrqlite.PerformanceWarning, match="primary key.*WHERE a >= 0") as caught:
        assert len(list(stream(client, query))) == 40
    assert len(caught) == 1
    assert len(list(stream(client, f"{query} LIMIT 6"))) == 6
    assert len(list(stream(client, f"{query} ORDER BY id"))) == 40
    assert len(list(stream(client, "SELECT * FROM t WHERE +a BETWEEN 0 AND 2"))) == 40
