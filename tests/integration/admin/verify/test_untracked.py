"""`verify` reports an untracked table only if a client without this driver writes to it."""

import json
from contextlib import closing
from types import SimpleNamespace

import pytest

import pyrqlite
from pyrqlite._cli import main
from tests.support.plain_http import PlainClient
from tests.support.servers import RunningServer

TABLES = """
CREATE TABLE T (id INTEGER PRIMARY KEY AUTOINCREMENT, a);
CREATE TABLE log (a);
CREATE TABLE invalid AS SELECT CAST(x'ff' AS TEXT) AS a;
CREATE TABLE tracked (a);
CREATE VIRTUAL TABLE words USING fts5(a);
INSERT INTO T VALUES (1, 1), (2, 2), (3, 3);
"""


@pytest.mark.parametrize(
    ("own", "foreign", "lines"),
    [
        ([], ["UPDATE t SET a = 3.0 WHERE id = 3"], ["table T: another program"]),
        ([], ["INSERT INTO log VALUES (1), (1)"], ["table log: another program"]),
        (["UPDATE t SET a = 5 WHERE id = 1"], ["DELETE FROM t WHERE id = 2"], ["table T: another program"]),
        (["INSERT INTO t (a) VALUES (4)", "DELETE FROM t WHERE id = 1", "INSERT INTO log VALUES (1)"], [], []),
        (["UPDATE t SET a = 0", "INSERT INTO words VALUES ('a')"], ["INSERT INTO tracked VALUES (1)"], []),
        (["DROP TABLE log"], [], ["Writes by other programs could not"]),
        (["DROP TABLE t", "CREATE TABLE t (id, a)"], [], ["Writes by other programs could not"]),
    ],
)  # fmt: skip
@pytest.mark.parametrize("uses_backups", [False, True])
def test_writes_during_verification(
    uses_backups: bool,
    own: list[str],
    foreign: list[str],
    lines: list[str],
    server: RunningServer,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    def write(seconds: float) -> None:
        for sql in own:
            connection.execute(sql)
        with PlainClient(server.url) as client:
            for sql in foreign:
                client.send("POST", "/db/execute", json.dumps([sql]).encode())

    monkeypatch.setattr(
        "pyrqlite.admin._verify.untracked_writes.time", SimpleNamespace(sleep=write)
    )
    monkeypatch.setattr("pyrqlite.admin._verify.table_chunks._MAX_BYTES", 3)
    if uses_backups:
        monkeypatch.setattr("pyrqlite.admin._verify.backups._MIN_BYTES", 0)
        monkeypatch.delattr("pyrqlite.admin._verify.untracked_writes._node_rows")
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.executescript(TABLES)
        connection.admin.track("tracked")
        assert main(["verify", server.url]) == 0
    printed = capsys.readouterr().out.splitlines()[1:-1]
    assert all(line.startswith(start) for line, start in zip(printed, lines, strict=True))
