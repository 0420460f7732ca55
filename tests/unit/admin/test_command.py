"""The commands `nodes`, `status`, `backup` and `load`."""

import io
import json
import sqlite3
import sys
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite._cli import main
from rqlite_embedded import EmbeddedServer
from tests.support.guard_inputs import file_that_fails_quick_check


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


class Bytes:
    """A standard stream that supports only binary I/O."""

    def __init__(self, data: bytes = b"") -> None:
        self.buffer = io.BytesIO(data)

    def isatty(self) -> bool:
        return False


def rows(url: str) -> list[tuple[object, ...]]:
    connection = pyrqlite.connect(url, autocommit=True)
    found: list[tuple[object, ...]] = connection.execute("SELECT a FROM t").fetchall()
    connection.close()
    return found


@pytest.fixture
def url(embedded_server: EmbeddedServer) -> str:
    connection = pyrqlite.connect(embedded_server.url, autocommit=True)
    connection.execute("DROP TABLE IF EXISTS t")
    connection.execute("CREATE TABLE t (a)")
    connection.execute("INSERT INTO t VALUES (1)")
    connection.close()
    return embedded_server.url


def test_nodes(url: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["nodes", url]) == 0
    header, row = capsys.readouterr().out.splitlines()
    assert header.split() == ["ID", "ROLE", "ADDRESS", "VERSION", "RESPONSE"]
    assert row.startswith(f"1   leader  {url}  v10")
    assert (header.index("ADDRESS"), header.index("VERSION")) == (row.index(url), row.index("v10"))
    assert main(["nodes", url, "--json"]) == 0
    (node,) = json.loads(capsys.readouterr().out)
    assert (node["id"], node["leader"], node["api_address"]) == ("1", True, url)


def test_status(url: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["status", url]) == 0
    assert json.loads(capsys.readouterr().out)["store"]["node_id"] == "1"
    assert main(["status", url, "store.raft.state"]) == 0
    assert capsys.readouterr().out == '"Leader"\n'


def test_backup_and_load(url: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    for form in ([], ["--compress"], ["--format", "delete"]):
        file = str(tmp_path / "copy")
        assert main(["backup", url, file, "--yes", *form]) == 0
        assert (
            capsys.readouterr().err
            == f"The backup is complete: {Path(file).stat().st_size:,} bytes.\n"
        )
        connection = pyrqlite.connect(url, autocommit=True)
        connection.execute("DELETE FROM t")
        connection.close()
        assert main(["load", url, file, "--yes"]) == 0
        assert rows(url) == [(1,)]
        capsys.readouterr()


def test_standard_streams(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    out = Bytes()
    with monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", out)
        assert main(["backup", url, "-", "--format", "sql", "--table", "t"]) == 0
    text = out.buffer.getvalue()
    assert b'INSERT INTO "t" VALUES(1)' in text
    with monkeypatch.context() as patch:
        patch.setattr(sys, "stdin", Bytes(b"INSERT INTO t VALUES (2);"))
        assert main(["load", url, "-", "--yes"]) == 0
    assert rows(url) == [(1,), (2,)]


@pytest.mark.parametrize(("typed", "loaded"), [("y\n", True), ("n\n", False), ("", False)])
def test_load_prompts_for_confirmation(
    url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, typed: str, loaded: bool
) -> None:
    file = tmp_path / "other.db"
    database = sqlite3.connect(file)
    database.executescript("CREATE TABLE t (a); INSERT INTO t VALUES (7);")
    database.close()
    monkeypatch.setattr(sys, "stdin", Terminal(typed))
    assert main(["load", url, str(file)]) == (0 if loaded else 1)
    assert rows(url) == [(7 if loaded else 1,)]


def test_load_without_a_terminal_requires_yes(
    url: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(sys, "stdin", Bytes(b"DELETE FROM t;"))
    with pytest.raises(SystemExit) as caught:
        main(["load", url, "-"])
    assert caught.value.code == 2
    assert "--yes" in capsys.readouterr().err


def test_failures(url: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "bad.db").write_bytes(file_that_fails_quick_check())
    assert main(["load", url, str(tmp_path / "bad.db"), "--yes"]) == 1
    assert "\nProgrammingError: " in capsys.readouterr().err
    assert main(["load", url, str(tmp_path / "absent"), "--yes"]) == 1
    assert "\nFileNotFoundError: " in capsys.readouterr().err
    assert main(["backup", url, str(tmp_path / "no" / "folder")]) == 1
    assert main(["backup", url, str(tmp_path / "x"), "--table", "t"]) == 1
    assert sorted(path.name for path in tmp_path.iterdir()) == ["bad.db"]
    assert main(["nodes", "http://127.0.0.1:1"]) == 1


def test_boot_takes_one_node(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["boot", "http://node1:4001,node2:4001", "not read.db"]) == 1
    assert "specify one node in the URL" in capsys.readouterr().err


def test_url_from_the_environment(
    url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("RQLITE_URL", url.removeprefix("http://"))
    assert main(["status", "store.raft.state"]) == 0
    assert capsys.readouterr().out == '"Leader"\n'
    assert main(["changes", "--heartbeat", "9", "t"]) == 0
    assert '"row": {"a": 1}' in capsys.readouterr().out
    assert main(["track", "--stop", url]) == 0
    assert main(["nodes"]) == 0
    assert main(["backup", str(tmp_path / "12:00.db")]) == 0
    assert main(["compare", str(tmp_path / "12:00.db")]) == 0


def test_explicit_address_overrides_the_environment(
    url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RQLITE_URL", "http://127.0.0.1:1")
    address, file = url.removeprefix("http://"), str(tmp_path / "copy.db")
    assert main(["backup", f"127.0.0.1:1,{address}?timeout=30", "--yes", file]) == 0
    assert main(["load", address, "--yes", file]) == 0


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("load other.db --yes", "does not use RQLITE_URL"),
        ("boot other.db --yes", "does not use RQLITE_URL"),
        ("remove node3:4002 --yes", "does not use RQLITE_URL"),
        ("track --stop", "does not use RQLITE_URL"),
        ("track --stop t", "does not use RQLITE_URL"),
        ("backup localhost:4001", "a file name is required"),
        ("nodes otherhost", "unrecognized arguments"),
    ],
)
def test_environment_url_does_not_hide_usage_errors(
    command: str, message: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("RQLITE_URL", "http://127.0.0.1:1")
    with pytest.raises(SystemExit, match="2"):
        main(command.split())
    assert message in capsys.readouterr().err


def test_missing_url(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.delenv("RQLITE_URL", raising=False)
    with pytest.raises(SystemExit, match="2"):
        main(["nodes"])
    assert "set the variable RQLITE_URL" in capsys.readouterr().err


def test_backup_from_a_node(url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("RQLITE_URL", raising=False)
    for index, cluster in enumerate([[], ["127.0.0.1:1"]]):
        file = str(tmp_path / f"{index}.db")
        assert main(["backup", *cluster, file, "--node", url.removeprefix("http://")]) == 0
        assert main(["compare", url, file]) == 0
