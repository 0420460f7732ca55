"""A file in another format is refused by its beginning, and harmless dot commands are skipped."""

import bz2
import gzip
import io
import lzma
import tarfile
import zipfile
from itertools import chain, repeat

import pytest

from pyrqlite.admin._sql_files import script_reader
from pyrqlite.admin._sql_files.early_refusal import LONG_BYTES
from pyrqlite.admin._sql_files.script_file import parse_script
from pyrqlite.admin._sql_files.script_reader import read_commands
from pyrqlite.errors import Error, InvalidStatementError, ProgrammingError

SQL = b"CREATE TABLE star (name);\n"
ROW = b"INSERT INTO star VALUES ('Vega');\n"


def texts(content: bytes) -> list[bytes]:
    return [command.text for command in read_commands(io.BytesIO(content), "file")]


def zipped(content: bytes) -> bytes:
    file = io.BytesIO()
    with zipfile.ZipFile(file, "w") as archive:
        archive.writestr("dump.sql", content)
    return file.getvalue()


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("gzip", gzip.compress(SQL)),
        ("bzip2", bz2.compress(SQL)),
        ("xz", lzma.compress(SQL)),
        ("lzma", lzma.compress(SQL, lzma.FORMAT_ALONE)),
        ("zip", zipped(SQL)),
        ("tar", tarfile.TarInfo("dump.sql").tobuf()),
        ("Zstandard", bytes.fromhex("28b52ffd2000010000")),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_packed_format_is_named(name: str, content: bytes) -> None:
    with pytest.raises(ProgrammingError, match=f"file is in the {name} format"):
        texts(content)


@pytest.mark.parametrize(
    ("start", "line", "message"),
    [
        (b"id,name\n", b"1,Vega\n", 'line 1: near "id"'),
        (b"id;name\n", b"1;Vega\n", 'line 1: near "id"'),
        (b"begin,end\n", b"1,2\n", 'line 1: near ","'),
        (SQL, b"1;Vega\n", 'line 2: near "1"'),
        (b"CREATE DATABASE sky;\n", ROW, 'line 1: near "DATABASE"'),
        (SQL + b"COPY star FROM stdin;\n", b"Vega\n", 'line 2: near "COPY"'),
        (SQL + b"INSERT INTO star VALUES ('Deneb);\n", ROW, 'line 2: near "Vega"'),
    ],
)
def test_wrong_file_is_not_read_to_its_end(start: bytes, line: bytes, message: str) -> None:
    rest = repeat(line, 2 * LONG_BYTES // len(line))

    with pytest.raises(InvalidStatementError, match=message):
        list(read_commands(chain(start.splitlines(keepends=True), rest), "file"))

    assert list(rest)


def test_database_is_named() -> None:
    with pytest.raises(ProgrammingError, match="file is a SQLite file"):
        texts(b"SQLite format 3\0")


def test_later_statement_is_left_to_the_server() -> None:
    # The server may know syntax that the client does not.
    assert len(texts(SQL + b"CREATE DATABASE sky;\n" + ROW * 2000)) == 2002


def test_small_file_is_read_past_an_error() -> None:
    assert texts(b"SELEC 1;\nSELECT 2;") == [b"SELEC 1", b"SELECT 2"]


@pytest.mark.parametrize("padding", range(24))
def test_long_statement_is_valid_wherever_it_is_cut(padding: int) -> None:
    rows = ", ".join(["('é''s', x'0f', 1e-3)"] * (LONG_BYTES // 20))
    insert = f"INSERT INTO star {' ' * padding} VALUES {rows}".encode()

    assert texts(insert + b";\n" + ROW * 2)[0] == insert


@pytest.mark.parametrize(("end", "message"), [(b"('Ve", "never closes"), (b"(1,", "truncated")])
def test_truncated_long_statement_is_refused(end: bytes, message: str) -> None:
    insert = b"INSERT INTO star VALUES " + b"('Vega')," * (LONG_BYTES // 5) + end

    with pytest.raises(Error, match=f"line 1.*{message}"):
        parse_script(read_commands([insert], "file"))


def test_long_dot_command_is_not_checked_as_sql() -> None:
    command = b".print " + b"a" * LONG_BYTES

    [step] = parse_script(read_commands([command], "file")).steps

    assert step.command.text == command


def test_only_distinct_rows_are_parsed() -> None:
    rows = ",".join(f"({number}, upper('a'))" for number in range(50))
    insert = f"INSERT INTO star VALUES {rows}, (1, random()) ON CONFLICT DO NOTHING"

    [step] = parse_script(read_commands([insert.encode()], "file")).steps

    assert step.command.text == insert.encode()
    assert step.statement.text == (
        "INSERT INTO star VALUES(1, upper('a')),(1, random()) ON CONFLICT DO NOTHING"
    )


@pytest.mark.parametrize("rest", [b"a\n" * 1000, b"a" * 2000], ids=["lines", "one line"])
def test_limit_of_a_statement(monkeypatch: pytest.MonkeyPatch, rest: bytes) -> None:
    monkeypatch.setattr(script_reader, "MAX_STATEMENT_BYTES", 100)
    file = io.BytesIO(SQL + b"SELECT '" + rest)

    with pytest.raises(ProgrammingError, match=r"line 2 begins .* more than 100 bytes"):
        list(read_commands(file, "file"))

    assert file.tell() < 200


def test_trigger_without_end(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(script_reader, "_MAX_TRIGGER_BYTES", LONG_BYTES)
    trigger = b"CREATE TRIGGER t AFTER DELETE ON star BEGIN\n" + ROW * 2

    assert len(texts(trigger + b"/* the */ end\n;" + ROW)) == 2
    with pytest.raises(ProgrammingError, match="line 1 begins a trigger with no END"):
        texts(trigger + ROW * (LONG_BYTES // 30))


def test_only_commands_without_effect_are_skipped() -> None:
    kept = [b".dbconfig enable_fkey off", b".timer on", b".bailout", b".import a.csv star"]
    skipped = b".bail on\r\n.dbconfig  defensive off\n.show;\n"

    assert texts(skipped + b"\n".join(kept)) == kept
