"""Loading SQLite extensions with -extensions-path."""

import shutil
import tarfile
import zipfile
from contextlib import closing
from pathlib import Path

import pytest

import pyrqlite
from rqlite_embedded.cli import main, parse

LIBRARY = next(Path(pytest.importorskip("sqlite_vec").__file__).parent.glob("vec0.*"))
LENGTH = "SELECT vec_length('[1, 2]')"


def connect(paths: str | Path) -> closing[pyrqlite.Connection]:
    embedded = {"extensions_path": paths}
    return closing(pyrqlite.connect(":memory:", autocommit=True, embedded=embedded))


@pytest.fixture(autouse=True)
def forms(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("empty").mkdir()
    Path("folder/inner").mkdir(parents=True)
    Path("folder/.hidden").touch()
    shutil.copy(LIBRARY, "folder")
    for name, prefix in (("all", ""), ("nested", "inner/")):
        with zipfile.ZipFile(f"{name}.zip", "w") as zipped:
            zipped.write(LIBRARY, prefix + LIBRARY.name)
    with tarfile.open("all.tar.gz", "w:gz", compresslevel=1) as tar:
        tar.add(LIBRARY, f"./{LIBRARY.name}")


@pytest.mark.parametrize(
    "paths",
    [LIBRARY, "folder", "all.zip", "all.tar.gz", "empty,folder"],
    ids=lambda paths: Path(paths).name,
)
def test_accepted_path_formats(paths: str | Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with connect(paths) as connection:
        monkeypatch.chdir("empty")
        connection.execute(f"CREATE TABLE t AS {LENGTH}")
        assert connection.execute(f"{LENGTH}, * FROM t").fetchall() == [(2, 2)]


@pytest.mark.parametrize("paths", ["missing", "missing.zip", "nested.zip", "folder/.hidden"])
def test_unloadable_extension(paths: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(pyrqlite.InterfaceError, match=f"extension.*{paths}"):
        connect(paths)
    assert main(["-extensions-path", paths, ":memory:"]) == 1
    assert paths in capsys.readouterr().err


def test_command_line_flag_is_parsed() -> None:
    assert parse(["-extensions-path=a,b", "data"])[1].extensions_path == "a,b"


@pytest.mark.parametrize("start", ["", "CREATE TABLE t AS "])
def test_sql_cannot_load_an_extension(start: str) -> None:
    refusal = "not declared deterministic" if start else "not authorized"
    with connect(LIBRARY) as connection, pytest.raises(pyrqlite.Error, match=refusal):
        connection.execute(f"{start}SELECT load_extension('missing')")


def test_backup_and_load_with_extension_functions() -> None:
    with connect(LIBRARY) as connection:
        connection.executescript(
            "CREATE TABLE t (e, n AS (vec_length(e)), CHECK (vec_length(e) = 2));"
            "CREATE INDEX i ON t (n); INSERT INTO t VALUES ('[1, 2]')"
        )
        connection.admin.backup("copy.db")
        connection.execute("DELETE FROM t")
        connection.admin.load("copy.db")
        assert connection.execute("SELECT n FROM t").fetchall() == [(2,)]
