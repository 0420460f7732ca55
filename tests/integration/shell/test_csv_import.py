"""The shell's `.import`."""

import csv
import gc
import gzip
import io
import json
from contextlib import closing
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite._cli import main
from pyrqlite._cli.shell.csv_import import import_csv
from pyrqlite._cli.shell.csv_reader import ImportOptions
from tests.support.clients import query
from tests.support.meter import count_requests

STAR = "CREATE TABLE star (id INTEGER PRIMARY KEY, name TEXT UNIQUE, magnitude REAL)"
CLEAN = 'id,name,magnitude\n1,"Vega, λ Lyr",0.03\n2,007,\n'
ROWS = [(1, "Vega, λ Lyr", 0.03), (2, "007", None)]


@pytest.fixture
def db(server, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("RQLITE_URL", server.url)
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        connection.execute(STAR)
        yield connection


def run_import(content, arguments="star"):
    Path("in.csv").write_bytes(content.encode() if isinstance(content, str) else content)
    return main(["shell", "-c", f".import in.csv {arguments}"])


def tables(db):
    return query(db, "SELECT name FROM sqlite_schema WHERE name IN ('star', 'new')")


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("content", "options"),
    [
        (CLEAN, "--csv"),
        ("\ufeff" + CLEAN.replace("\n", "\r\n"), ""),
        (CLEAN.replace("\n", "\r").rstrip(), ""),
        (CLEAN.encode("utf-16"), "--encoding utf-16"),
        ("id;name;magnitude\n1;Vega, λ Lyr;0.03\n;;\n\n2;007;\n", ""),
        ("\n\t\t\nid\tname\tmagnitude\n1\tVega, λ Lyr\t0.03\n2\t007\t\n", ""),
        ("sep=;\nid;name;magnitude\n1;Vega, λ Lyr;0.03\n2;007;\n", ""),
        (CLEAN.replace("\n", ",\n"), ""),
        ('id, name, magnitude\n1, "Vega, λ Lyr", 0.03\n2, 007, \n', ""),
        ('Magnitude, NAME ,Id\n 3e-2,"Vega, λ Lyr",+1\n"",007,2.0\n', ""),
        ('5" stars\n"a\nb";c;d\n1;Vega, λ Lyr;0.03\n2;007;\n', "--skip 2"),
        ('"id","name","magnitude"\n1,"Vega, λ Lyr",0.03\n,,\n2,"007",\n,,\n', ""),
        (CLEAN.partition("\n")[2], "--skip 0"),
    ],
)
def test_spellings_of_one_file(db, content, options):
    assert run_import(content, f"star {options}") == 0
    assert query(db, "SELECT * FROM star") == ROWS


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("content", "arguments", "message"),
    [
        (CLEAN + '3,"Mira,1\n4,Deneb,2\n', "star", "line 4: a quote is not closed"),
        ('a,b\n"x\ny",1\n2\n', "new", "line 4: the number of fields is 1, but the header has 2"),
        (CLEAN + "3,Mira,1,2\n", "star", "line 4: the number of fields is 4"),
        ("Stars\n" + CLEAN, "star", "line 2: the number of fields is 3, but the header has 1"),
        ("id,size\n1,2\n", "star", "line 1: star has no column 'size'"),
        ("Stars\n\n" + CLEAN, "new", "title"),
        ("Stars,,\n" + CLEAN, "new", "line 2: this row looks like a header"),
        ("Stars\nToday\na;b\n1;2\n", "new", "the header has one column, but the file has a ';'"),
        ("a|b\n1|2\n", "new", "State the .separator"),
        ("Stars\n" + CLEAN, "star --skip 1", "line 2: this is the header"),
        ("a,b\n1,2\n", "star --skip 1", "line 2: the number of fields is 2, but the table has 3"),
        ("id;magnitude\n1;1,2\n", "star", "line 2: '1,2' in the REAL column magnitude is not a"),
        ("id\n1\nn/a\n", "star", "line 3: 'n/a' in the INTEGER column id is not a number"),
        ("magnitude\nnan\n", "star", "is not a number"),
        ("id\n1_0\n", "star", "is not a number"),
        ("id\n1.000\n", "star", "ambiguous"),
        ("id\n1.23457E+15\n", "star", "ambiguous"),
        ("id\n9223372036854775808\n", "star", "too many digits"),
        ("a;b,c\n1;2,5\n", "new", "could be commas or semicolons"),
        ("id,ID\n1,2\n", "star", "'ID' twice"),
        ('id," id"\n1,2\n', "star", "'id' twice"),
        (",id\n1,2\n", "star", "column 1 has no name"),
        ("Sales, March\nname,count\nbolt,3\n", "new", "line 2: this row looks like a header"),
        (gzip.compress(CLEAN.encode(), mtime=0), "new", "in the gzip format"),
        ("a\nb\nä\n".encode("cp1252"), "new", "line 3: the text is not utf-8"),
        (CLEAN.replace("λ", "a").encode("utf-16-le"), "new", "UTF-16"),
        (CLEAN, "new --encoding klingon", "not a known text encoding"),
        (CLEAN, "new --skip -1", "usage: .import"),
        (CLEAN, "", "usage: .import"),
        ("", "new", "no header"),
        (CLEAN + "3,007,1\n", "star", "line 4: UNIQUE constraint failed: star.name"),
    ],
)
def test_wrong_file_stores_nothing(db, capsys, content, arguments, message):
    assert run_import(content, arguments) == 1

    assert message in capsys.readouterr().err
    assert query(db, "SELECT * FROM star") == []
    assert tables(db) == [("star",)]


def test_new_table_keeps_text(db, capsys):
    note = "x" * 200_000

    assert run_import(f'Title\nzip;"a ""b"", c"\n01234;{note}\n;\n1.50;\n', "new --skip 1") == 0

    assert query(db, 'SELECT zip, "a ""b"", c" FROM new') == [("01234", note), ("1.50", None)]
    assert query(db, "SELECT type FROM pragma_table_info('new')") == [("TEXT",), ("TEXT",)]
    assert "left out: 1" in capsys.readouterr().err


def test_one_column(db, capsys):
    assert run_import('\nemail\n a\n\n  \n""\n"b;c"\n', "new") == 0

    assert query(db, "SELECT email FROM new") == [(" a",), (None,), ("",), ("b;c",)]
    assert 'line 2 has named the columns of new: "email"' in capsys.readouterr().err


def test_names_that_differ_in_the_case_of_an_accent(db):
    db.execute("CREATE TABLE letter (É TEXT, é TEXT)")

    assert run_import("é,É\nsmall,capital\n", "letter") == 0
    assert query(db, "SELECT * FROM letter") == [("capital", "small")]


def test_regular_delimiter_wins(db):
    assert run_import("name;price, net\nAsh;1\nElm;2,5\n", "new") == 0
    assert query(db, 'SELECT "price, net" FROM new') == [("1",), ("2,5",)]


def test_decimal_column_takes_only_numbers(db):
    db.execute("CREATE TABLE sale (day DATE, price DECIMAL(5, 2))")

    assert run_import("day;price\n1.2.2020;1,5\n", "sale") == 1
    assert run_import("day,price\n1.2.2020,1.234\n", "sale") == 0
    assert query(db, "SELECT * FROM sale") == [("1.2.2020", 1.234)]


@pytest.mark.main
@pytest.mark.every_case
@pytest.mark.parametrize("columns", ["a", "a, b"])
@pytest.mark.parametrize("target", ["new", "copy", "copy --skip 1"])
def test_export_is_read_back(db, columns, target):
    values = [None, "", " ", "NULL", b"", b"\xff", "X'FF'", 'a;"b",\r\n\0\t', "7", 7, -(2**63)]
    values += [0.1 + 0.2, 1e300, float("inf"), 2.0, None]
    db.executescript(f"CREATE TABLE source (a, b); CREATE TABLE copy ({columns})")
    db.executemany("INSERT INTO source VALUES (?, ?)", zip(values, values[::-1], strict=True))

    export = [".mode csv", ".once out.csv", f"SELECT {columns} FROM source"]
    assert main(["shell", *export, f".import out.csv {target}"]) == 0

    copied = query(db, f"SELECT * FROM {target.split()[0]}")
    assert repr(copied) == repr(query(db, f"SELECT {columns} FROM source"))


@pytest.mark.every_case
@pytest.mark.parametrize("separator", [",", ";", r"\t"])
@pytest.mark.parametrize("target", ["new", "copy"])
@pytest.mark.parametrize(
    ("columns", "rows"),
    [
        ("a REAL, b DECIMAL, c TEXT", [(1.234, 12.345, "4,50")]),
        ("a ENUM, b NUM", [("red", 7), ("v1", "none"), ("", None)]),
        ("a ENUM, b NUM", [("", " "), (None, 2)]),
        ("a ENUM, b INET", [("size 2", "10.0.0.1"), ('5"', "192.168.100.200")]),
        ("a BINARY(16), b BOOLEAN", [(b"\xff", 1), (b"", 0)]),
        ("a TEXT, b", [("nut", "count"), ("bolt", 3)]),
        ("a, b", [("1.234", "4,50"), (12.345, 1), (7, 2)]),
        ("a REAL, b", [(float("inf"), b"\xff"), (1.5, 2)]),
        ("a TEXT, b TEXT", [("x", "y\nz\tw")]),
    ],
)
def test_typed_export_is_read_back(db, columns, rows, target, separator):
    db.executescript(f"CREATE TABLE source ({columns}); CREATE TABLE copy ({columns})")
    db.executemany(f"INSERT INTO source VALUES ({', '.join('?' * len(rows[0]))})", rows)

    export = [".mode csv", f".separator {separator}", ".once out.csv", "SELECT * FROM source"]
    assert main(["shell", *export, f".import out.csv {target}"]) == 0

    assert repr(query(db, f"SELECT * FROM {target}")) == repr(rows)


def test_export_without_a_header_keeps_its_null_rows(db, capsys):
    db.execute("CREATE TABLE tag (name)")

    assert run_import('"a"\n\n7\n', "tag --skip 0") == 0
    assert query(db, "SELECT * FROM tag") == [("a",), (None,), (7,)]
    assert "stored as rows of NULLs: 1" in capsys.readouterr().err


def test_one_bare_text_makes_a_column_text(db):
    assert run_import('"zip code","unit price"\n01234,1\n12345,2.5\n', "new") == 0
    assert query(db, "SELECT * FROM new") == [("01234", 1), ("12345", 2.5)]


def test_full_text_table_keeps_a_title_of_digits(db):
    db.execute("CREATE VIRTUAL TABLE book USING fts5(title)")

    assert run_import("title\nDune\n1984\n", "book") == 0
    assert query(db, "SELECT title FROM book") == [("Dune",), ("1984",)]


def test_first_row_of_words_can_be_confirmed(db, capsys):
    assert run_import("name,count\nnut,unknown\nbolt,3\n", "new --skip 0") == 0
    assert "line 1 has named the columns" in capsys.readouterr().err


def test_separator_is_followed(db, capsys):
    Path("in.csv").write_text("Doe, J;3\n")
    db.execute("CREATE TABLE person (name TEXT, age INT)")
    load = ".import --skip 0 in.csv person"

    assert main(["shell", ".separator |", load]) == 1
    assert main(["shell", ".mode csv", ".separator ;", load, "SELECT * FROM person"]) == 0
    assert capsys.readouterr().out == '"name";"age"\n"Doe, J";3\n'


def test_generated_and_omitted_columns(db):
    db.execute("CREATE TABLE box (side INT, area INT AS (side * side), unit TEXT DEFAULT 'm')")

    assert run_import("area,side\n?,2\n", "box") == 0
    assert run_import("3,cm\n", "box --skip 0") == 0
    assert query(db, "SELECT * FROM box") == [(2, 4, "m"), (3, 9, "cm")]


@pytest.mark.parametrize("limit", ["MAX_BYTES", "MAX_LINES"])
def test_large_file_is_refused(db, capsys, monkeypatch, limit):
    monkeypatch.setattr(f"pyrqlite._cli.shell.csv_reader.{limit}", 2)

    assert run_import(CLEAN) == 1
    assert "Split it" in capsys.readouterr().err


@pytest.mark.every_case
@pytest.mark.parametrize("conflict", ["ABORT", "FAIL", "ROLLBACK"])
def test_error_in_the_last_row_stores_nothing(db, capsys, conflict):
    names = "".join(f"{number}\n" for number in range(2500))
    db.execute(f"CREATE TABLE tag (name UNIQUE ON CONFLICT {conflict})")

    assert run_import(f"name\n{names}0\n", "tag") == 1
    assert "in.csv, line 2502: UNIQUE constraint failed: tag.name" in capsys.readouterr().err
    assert query(db, "SELECT * FROM tag") == []


def test_failed_import_leaves_a_typed_transaction_open(db, capsys, monkeypatch, tmp_path):
    monkeypatch.setenv("HOME", str(tmp_path))
    Path("good.csv").write_text(CLEAN, encoding="utf-8")
    Path("bad.csv").write_text("name\nMira\n007\n")
    keyboard = io.StringIO("BEGIN;\n.import good.csv star\n.import bad.csv star\nCOMMIT;\n")
    keyboard.isatty = lambda: True
    monkeypatch.setattr("sys.stdin", keyboard)

    assert main(["shell"]) == 0

    assert "bad.csv, line 3: UNIQUE constraint failed: star.name\n" in capsys.readouterr().err
    assert query(db, "SELECT * FROM star") == ROWS


def test_script_counts_an_import_as_a_write(db, capsys):
    Path("in.csv").write_text(CLEAN, encoding="utf-8")
    script = [".import in.csv new", "SELECT nope"]

    assert main(["shell", "--single-transaction", *script]) == 1
    assert "nothing was applied" in capsys.readouterr().err
    assert tables(db) == [("star",)]

    assert main(["shell", *script]) == 1
    assert "the statements before it were applied" in capsys.readouterr().err
    assert len(query(db, "SELECT * FROM new")) == 2


def test_foreign_keys(fk_server, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("RQLITE_URL", fk_server)
    with closing(pyrqlite.connect(fk_server, autocommit=True)) as db:
        db.executescript("""
            CREATE TABLE staff (id INTEGER PRIMARY KEY, boss INTEGER REFERENCES Staff);
            CREATE TABLE desk (owner INTEGER REFERENCES staff);
        """)

        assert run_import("id,boss\n1,2\n2,3\n", "staff") == 1
        assert run_import("id,boss\n1,2\n2,\n", "staff") == 0
        assert run_import("owner\n1\n3\n", "desk") == 1

        # Dropping a parent turns the keys off, so the imported rows must be checked afterwards.
        rebuild = "BEGIN; DROP TABLE staff; CREATE TABLE staff (id INTEGER PRIMARY KEY)"
        assert main(["shell", rebuild, ".import in.csv desk", "COMMIT"]) == 1

        assert query(db, "SELECT * FROM staff") == [(1, 2), (2, None)]
        assert query(db, "SELECT * FROM desk") == []


@pytest.fixture
def import_locally(tmp_path, monkeypatch, capsys):
    """Import a file as the table `t` of a new database. Return its rows, or None, and the messages."""
    monkeypatch.chdir(tmp_path)

    def run(content, columns="", options="", before=()):
        Path("in.csv").write_text(content, newline="")
        commands = [f"CREATE TABLE t ({columns})"] if columns else []
        commands += [*before, f".import in.csv t {options}", ".mode json", "SELECT * FROM t"]
        code = main(["shell", ":memory:", *commands])

        output, messages = capsys.readouterr()
        rows = None if code else [tuple(row.values()) for row in json.loads(output)]
        return rows, messages

    return run


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("content", "columns", "options", "rows"),
    [
        # A row of NULLs is kept only if an export of the table can have it.
        ('"a","b"\n1,2\n,\n', "a NOT NULL, b", "", [(1, 2)]),
        ('"a"\n1\n\n', "a, b", "", [(1, None)]),
        ('"a","b"\n1,2\n\n', "a, b", "", [(1, 2)]),
        ("a\n1,\n2,\n\n", "a INT", "", [(1,), (2,)]),
        ("a,b,\nx,y\nz,w\n,,\n", "", "", [("x", "y"), ("z", "w")]),
        ('"a","b"\n" ",\n', "a, b", "", [(" ", None)]),
        ("a,b\nx,y\n,\n", "a, b", "--skip 1", [("x", "y"), (None, None)]),
        ("a,b\nx,y\n,\n", "", "", [("x", "y"), (None, None)]),
        ("1,-2.5e-07\n,\n", "a, b", "--skip 0", [(1, -2.5e-07), (None, None)]),
        ("a,b\n1,2\n,\n", "a INTEGER PRIMARY KEY, b", "", [(1, 2)]),
        ("a;b\n1;2\n;\n", "a, b", "", [(1, 2)]),
        # The first row is no second header.
        ("a,b\nx,NA\nz,1\n", "", "", [("x", "NA"), ("z", "1")]),
        ("a,b\nx,SW1A 1AA\nz,1\n", "", "", [("x", "SW1A 1AA"), ("z", "1")]),
        ("a;b\n2.1.2026;-4,50\nz;1\n", "", "", [("2.1.2026", "-4,50"), ("z", "1")]),
        ('"a","b"\n"x",-Inf\n"z",1\n', "", "", [("x", "-Inf"), ("z", "1")]),
        ("a,b\nx,latest\nz,1.2.3\n", "", "", [("x", "latest"), ("z", "1.2.3")]),
        ("a,b\nx,never\nz,02.01.2026\n", "", "", [("x", "never"), ("z", "02.01.2026")]),
        ("a,\n1,2\n", "", "", [("1", "2")]),
        ("a,b\n", "", "", []),
        ("a,b\nx,y\n", "", "", [("x", "y")]),
        ("a,b\n,y\nz,1\n", "", "", [(None, "y"), ("z", "1")]),
        ("a,b\nx,y\nz,\n", "", "", [("x", "y"), ("z", None)]),
        ("a,b\nx,y\nz,w\n", "", "", [("x", "y"), ("z", "w")]),
        ("a,b\nx,y\nz,1\n", "a, b", "", [("x", "y"), ("z", "1")]),
        ("a,b\na,b\n", "a, b", "", [("a", "b")]),
        (",1\n", "a, b", "--skip 0", [(None, 1)]),
        ("", "a, b", "--skip 0", []),
        # Other delimiters are text.
        ("a\nx|y\n", "a", "", [("x|y",)]),
        ("sep=;\na,b;c\n1,2;3\n", "", "", [("1,2", "3")]),
        ('"a\0"\n1\n', "b", "--skip 0", [("a\0",), (1,)]),
        # Only what an export writes becomes a number or a blob.
        ("a,b\nX'41',7\n", "a, b", "", [({"base64": "QQ=="}, 7)]),
        ("a,b\nX'4',Xavier\n", "a, b", "", [("X'4'", "Xavier")]),
        ("a, b\n1, \"X'41'\"\n", "a, b", "", [(1, "X'41'")]),
        ("a\n007\n7\n1.50\n", "a", "", [("007",), ("7",), ("1.50",)]),
        ('"\0"\n', "a", "--skip 0", [("\0",)]),
        ('"a"\n1e+20\n', "a TEXT", "", [("1e+20",)]),
        ("a\n9007199254740993\n", "a INTEGER", "", [(9007199254740993,)]),
        ("a,b\n5.0,007\n9007199254740993,+1\n", "a INT, b INT", "", [(5, 7), (2**53 + 1, 1)]),
        ("a,b\n1.5,-0\n9007199254740993,1\n", "a DECIMAL, b", "", [(1.5, "-0"), (2**53 + 1, "1")]),
        ("a,b\n1.50,9223372036854775808\n", "a, b", "", [("1.50", "9223372036854775808")]),
        ("a;b\n1,2;1 2\n", "a, b", "", [("1,2", "1 2")]),
        ('a,b\n5" x,""""\n"",""""""\n', "a, b", "", [('5" x', '"'), ("", '""')]),
        ("a,b\n,1\n 2 ,1\n", "a INTEGER, b INTEGER", "", [(None, 1), (2, 1)]),
    ],
)
def test_doubtful_file(import_locally, content, columns, options, rows):
    assert import_locally(content, columns, options)[0] == rows


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("content", "columns", "message"),
    [
        ("a,b\n1,2\n", "a, b", ""),
        ('"a","b"\n1,2\n', "", 'in.csv: line 1 has named the columns of t: "a", "b"\n'),
        ("a,b\n1,2\n\n", "a, b", "in.csv: empty rows that were left out: 1\n"),
        ('"a","b"\n1,2\n,\n', "a NOT NULL, b", "in.csv: empty rows that were left out: 1\n"),
        ('"a","b"\n" ",\n', "a, b", ""),
    ],
)
def test_remarks(import_locally, content, columns, message):
    assert import_locally(content, columns)[1] == message


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("content", "columns", "message"),
    [
        (",a\n0,2\n", "a", "like the index of R or pandas"),
        ("a,b\n1,2,3\n", "", "Put quotes around a field that has the separator"),
        ("a\n1_0\n", "a REAL", "is not a number"),
        (f"a\n{'1' * 5000}\n", "a INTEGER", "has too many digits"),
    ],
    ids=["index", "delimiter", "underscore", "digits"],
)
def test_advice(import_locally, content, columns, message):
    rows, messages = import_locally(content, columns)

    assert rows is None
    assert message in messages


def test_skipped_title_is_no_proof_of_the_header(import_locally):
    assert "line 2 has named" in import_locally('Title\n"a","b"\n1,2\n', options="--skip 1")[1]


def test_names_and_types_of_a_new_table(db):
    assert run_import('" a ","b"\n1,"x"\n', "new") == 0

    columns = query(db, "SELECT name, type FROM pragma_table_info('new')")
    assert columns == [(" a ", ""), ("b", "TEXT")]
    assert gc.isenabled()


def test_import_leaves_the_transactions_foreign_keys_immediate(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    Path("in.csv").write_text("id,boss\n1,\n")
    staff = "CREATE TABLE staff (id INTEGER PRIMARY KEY, boss INTEGER REFERENCES staff)"
    script = [staff, "BEGIN", ".import in.csv staff", "PRAGMA defer_foreign_keys", "COMMIT"]

    assert main(["shell", ":memory:", "--mode=list", "PRAGMA foreign_keys = ON", *script]) == 0
    assert capsys.readouterr().out == "0\n"


TABS = [".mode tabs"]
STRAY = 'a\tb\n1\t"Slow\n2\tmix 12"\n'


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("content", "columns", "before", "rows"),
    [
        ("a,b\nTRUE,f\n t,0\n,False\n", "a BOOLEAN, b bool", [], [(1, 0), (1, 0), (None, 0)]),
        ("a,b\n1.5,2\n", "a MONEY, b NUMBER(10, 2)", [], [(1.5, 2)]),
        ("a,b,c\n5 May,[1],a-1\n", "a DATETIME, b JSON, c UUID", [], [("5 May", "[1]", "a-1")]),
        ("a,b\nX'41',X'41'\n", "a TEXT, b UUID", [], [("X'41'", {"base64": "QQ=="})]),
        ("a\nX'41'\n", "", [], [("X'41'",)]),
        # Nothing suggests that the point separates thousands.
        ("a;b\n1.234;x\n0.5;1,5\n", "a REAL, b", [], [(1.234, "x"), (0.5, "1,5")]),
        ("a;b\n1.234;x\n", "a REAL, b", [".separator ;"], [(1.234, "x")]),
        ("a\tb\n1.234\tx\n", "a REAL, b", [], [(1.234, "x")]),
        ("a\tb\n1.234\t[1,2]\n", "a REAL, b JSON", [], [(1.234, "[1,2]")]),
        ('a,b\n1.234,"4,500"\n2,\n', "a REAL, b", [], [(1.234, "4,500"), (2, None)]),
        ('a,b\n1.234,"4,50"\n', "a REAL, b", [], [(1.234, "4,50")]),
        ('"a";"b"\n1.234;"x"\n', "", [], [(1.234, "x")]),
        ("a;b\n1.234;4,50\n", "a, b", [], [("1.234", "4,50")]),
        ('"a";"b"\n1.234;4,50\n', "", [], [("1.234", "4,50")]),
        # Quotes among tabs
        ('a\tb\n"Big" Joe\tx\n', "", [], [('"Big" Joe', "x")]),
        ('a\tb\n"Big" Joe\t\n"x"\ty\n', "", TABS, [('"Big" Joe', None), ('"x"', "y")]),
        ('a\tb\n"x\ny"\t"5"" nail"\n', "", TABS, [("x\ny", '5" nail')]),
        (STRAY, "", TABS, [("1", '"Slow'), ("2", 'mix 12"')]),
        (STRAY, "", [".mode csv", r".separator \t"], [("1", "Slow\n2\tmix 12")]),
        ("a\t b\nx\t y\n", "", TABS, [("x", " y")]),
        # NULL and empty fields
        ('"a","b"\nx,y\n,\n', "", [".nullvalue NA"], [("x", "y")]),
        ("a\tb\nNA\t\n", "", [*TABS, ".nullvalue NA"], [(None, "")]),
        ("a\tb\n1\t\n\t2\n", "a, b ENUM", [*TABS, ".nullvalue NA"], [(1, ""), ("", 2)]),
        ('a,b\n1,2,""\n', "", [], [("1", "2")]),
        ('a,b\nNA,"NA"\n"NA",NA\n', "a TEXT, b INT", [".nullvalue NA"], [(None, None), ("NA", None)]),
        ('"a"\n\\N\n5\n\n', "", [r".nullvalue \N"], [(None,), (5,)]),
        ("a,b\nx,gap\ny,1\n", "", [".nullvalue gap"], [("x", None), ("y", "1")]),
        ('"a","b"\nNA,"x"\n"y",1\n', "", [".nullvalue NA"], [(None, "x"), ("y", 1)]),
        ("a,b,c\n1,,\n", "a INT, b TEXT NOT NULL, c TEXT DEFAULT 'x'", [], [(1, "", None)]),
        ("a,b\n,\"\"\nx,2\n", "a TEXT NOT NULL DEFAULT new, b INT NOT NULL DEFAULT (2 + 3)", [],
         [("new", 5), ("x", 2)]),
        # Separators
        ("a,b,\n1,2\n", "", [], [("1", "2")]),
        ("a,b\n1,2,\n3,,\n", "", [], [("1", "2"), ("3", None)]),
        ('a;b, c\n"x;y";1\n', "", [], [("x;y", "1")]),
        ("a|b\n1,5|2\n", "", [".separator |"], [("1,5", "2")]),
        ("a\tb, c\n1\t2, 3\n", "", TABS, [("1", "2, 3")]),
        ("a;b,c;d\nx;y,z;w\n", 'a, "b,c", d', [], [("x", "y,z", "w")]),
        ("a\nx;y\n", "", [".separator ,"], [("x;y",)]),
    ],
)  # fmt: skip
def test_file_loads(import_locally, content, columns, before, rows):
    assert import_locally(content, columns, before=before)[0] == rows


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("content", "columns", "before", "message"),
    [
        ("a\nt\nyes\n", "a BOOLEAN", [], "line 3: 'yes' in the BOOLEAN column a is not one of"),
        ("a\n2\n", "a BOOLEAN", [], "is not one of"),
        ('a\n"1,234.50"\n', "a MONEY", [], "is not a number"),
        ("a;b\n950;x\n1.234;y\n", "a REAL, b", [], "line 3: '1.234' in the REAL column a is ambig"),
        ("a\tb\n1.234\t4,50\n", "a MONEY, b", TABS, "the point may separate thousands"),
        ("a\tb\n1.234\t4,50\xa0€\n", "a REAL, b", [], "the point may separate thousands"),
        ("a\tb\n1.234\t1.234,500\n", "a REAL, b", [], "the point may separate thousands"),
        ("Sales;May\nname;sum\nbolt;1.234,50\n", "", [], "line 2: this row looks like a header"),
        ('a,b\n"1.234","4,50"\n', "a REAL, b", [], "the point may separate thousands"),
        ('"a";"b"\n"1.234";"4,50"\n', "a REAL, b", [], "the point may separate thousands"),
        ('"a";"b"\n1.234;4,50\n', "a NUM, b", [], "the point may separate thousands"),
        ('"a"\n1.234\n', "a INT", [], "the point may separate thousands"),
        ('"a"\n"$5"\n', "a CURRENCY", [], "is not a number"),
        ('"a"\n"free"\n', "a MONEY", [], "is not a number"),
        ('"a"\n"yes"\n', "a BOOLEAN", [], "is not one of"),
        ('"a"\nred\n', "a ENUM", [], "is not a number"),
        ('"a"\t"b"\n"5\\" nail"\t1\n', "", [], "line 2: a quote is not closed"),
        ("Bank;7;\nFrom;May;\nday;text;sum\n1.5.;rent;4,50\n", "", [], "line 3: this row looks"),
        (STRAY, "", [], "(it would join several rows). If quotes are text, run `.mode tabs`"),
        ('a\tb\n"Big" Joe\t\n"x"\ty\n', "", [], "If quotes are text, run `.mode tabs`"),
        ('a\n"1,234.50"\n', "a AMOUNT", [], "is not a number"),
        ('a\n"1.234,50 €"\n', "a AMOUNT", [], "is not a number"),
        ("a\tb\n12%\t1\n", "a AMOUNT, b", TABS, "is not a number"),
        ('"Sales",""\n"name","count"\n"bolt",3\n', "", [], "line 2: this row looks like a"),
        ("Sales,\nname,place\n", "", [], "line 2: this row looks like a header"),
        ("Sales,May\n,\nname,count\nbolt,3\n", "", [], "line 3: this row looks like a header"),
        ("a,b\n1,2\n3,4\nDoe, J,\n", "", [], "line 4: the number of fields is 3"),
        ("a,b\n1,2,\n3,4,5\n", "", [], "line 3: the number of fields is 3"),
        ("a,b\n1,2\n", "", TABS, "the header has one column, but the file has a ','"),
        ("a,b\n1,2\n", "", [".separator ::"], "choose one character"),
        ("a," * 2001 + '\n"', "", [], "over 2,000 columns"),
    ],
    ids=range(31),
)
def test_file_is_refused(import_locally, content, columns, before, message):
    rows, messages = import_locally(content, columns, before=before)

    assert rows is None
    assert message in messages


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("content", "columns", "before", "note"),
    [
        ('"a","b"\n1,2\n,\n', "", [], "stored as rows of NULLs: 1"),
        ("a\tb\n1\t2\n\t\n", "", TABS, "stored as rows of NULLs: 1"),
        ('"Sales","May"\n"name","count"\n"bolt",3\n', "", [], "line 2 looks like a header"),
        ('a\tb\n"x"\ty\n', "a, b", TABS, "the quotes around fields were removed"),
        ('a\tb\n5"\ty\n', "a, b", TABS, ""),
    ],
)
def test_ambiguous_file_gets_a_note(import_locally, content, columns, before, note):
    rows, messages = import_locally(content, columns, before=before)

    assert rows
    assert note in messages
    assert bool(messages) == bool(note)


@pytest.mark.every_case
@pytest.mark.parametrize(
    "columns", ["a, b", "a TEXT, b ENUM", "a BOOL, b REAL", "a INT NOT NULL, b"]
)
@pytest.mark.parametrize("separator", [",", ";", "\t"])
def test_quotes_in_the_header_change_nothing(import_locally, columns, separator):
    for row in ["1|1.234", "2|red", '1|"size 2"', '1|"Big" Joe', "0|X'41'", '1|"x\n2|y"']:
        files = [f"{header}\n{row}\n".replace("|", separator) for header in ("a|b", '"a"|"b"')]
        plain, quoted = (import_locally(content, columns)[0] for content in files)

        # Quoted names beside a stray quote make a file ambiguous, which is an error.
        assert quoted == plain or (quoted is None and "Big" in row)


@pytest.mark.every_case
@pytest.mark.parametrize("quoting", [csv.QUOTE_MINIMAL, csv.QUOTE_STRINGS, csv.QUOTE_NOTNULL])
@pytest.mark.parametrize(
    ("columns", "before", "is_stored"),
    [
        ("", [], True),
        ("name, code", [], True),
        ("name, code", [".nullvalue NULL"], False),
        ("name TEXT NOT NULL, code TEXT", [], False),
        ("id INTEGER PRIMARY KEY, name, code", [], False),
    ],
)
def test_rows_do_not_depend_on_the_writer(import_locally, quoting, columns, before, is_stored):
    written = [("Dune", "007"), (None, None), ("1984", "42")]
    content = io.StringIO()
    csv.writer(content, quoting=quoting).writerows([("name", "code"), *written])

    rows, messages = import_locally(content.getvalue(), columns, before=before)

    if is_stored:
        assert rows == written
        assert "rows of NULLs: 1. To leave such rows out, run `.nullvalue NULL` first" in messages
    else:
        assert [row[-2:] for row in rows] == written[::2]
        assert "empty rows that were left out: 1" in messages


@pytest.mark.every_case
@pytest.mark.parametrize("rows", ["1,x\n2,y\n", '1,x\n2,"y"\n', "1\tx\n2\ty\n"])
def test_stray_quote_in_a_skipped_title_hides_no_rows(import_locally, rows):
    stored, _ = import_locally(f'"Sales\n{rows}', "a INT, b TEXT", "--skip 1")

    assert stored == [(1, "x"), (2, "y")]


def test_header_below_an_empty_row_is_not_data(import_locally):
    rows, messages = import_locally("Sales,\n,\na,b\nx,y\n", "a TEXT, b TEXT", "--skip 1")

    assert rows is None
    assert "line 3: this is the header" in messages


def test_generated_names_are_listed_and_match_again(db, capsys):
    content = '"",id,ID,id\n1,2,3,4\n'

    assert run_import(content, "new") == 0
    assert '"column_1", "id", "ID_3", "id_4"' in capsys.readouterr().err
    assert run_import(content, "new") == 0
    assert query(db, "SELECT * FROM new") == [("1", "2", "3", "4")] * 2


def test_each_empty_field_gets_its_own_default(db):
    db.execute("CREATE TABLE tag (id TEXT NOT NULL UNIQUE DEFAULT (hex(randomblob(8))), name)")

    assert run_import("id,name\n,a\n,b\nkey,c\n", "tag") == 0
    assert query(db, "SELECT length(id) FROM tag ORDER BY name") == [(16,), (16,), (3,)]


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("row", "message"),
    [
        ("7,x,1,1,a,", "UNIQUE constraint failed: part.id"),
        ("900,n3,1,1,a,", "UNIQUE constraint failed: part.name"),
        ("900,x,,1,a,", "NOT NULL constraint failed: part.size"),
        ("900,x,0,1,a,", "CHECK constraint failed: positive for size"),
        ("9.5,x,1,1,a,", "datatype mismatch for id"),
        ("900,x,1,1,b,", "FOREIGN KEY constraint failed for shelf, bin"),
        ("900,x,1,1,a,901", "FOREIGN KEY constraint failed for whole"),
    ],
)
def test_constraint_error_names_the_line(fk_server, tmp_path, monkeypatch, capsys, row, message):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("RQLITE_URL", fk_server)
    rows = [f"{number},n{number},1,1,a,599" for number in range(600)]
    rows.insert(555, row)
    with closing(pyrqlite.connect(fk_server, autocommit=True)) as db:
        db.executescript("""
            CREATE TABLE place (shelf INT, bin TEXT, PRIMARY KEY (shelf, bin));
            INSERT INTO place VALUES (1, 'a');
            CREATE TABLE part (
                id INTEGER PRIMARY KEY, name TEXT UNIQUE ON CONFLICT ROLLBACK,
                size INT NOT NULL CONSTRAINT positive CHECK (size > 0),
                shelf TEXT, bin TEXT, whole INT REFERENCES part (id),
                FOREIGN KEY (shelf, bin) REFERENCES place DEFERRABLE INITIALLY DEFERRED
            );
        """)

        assert run_import("id,name,size,shelf,bin,whole\n\n" + "\n".join(rows), "part") == 1

        assert f"in.csv, line 558: {message} (nothing" in capsys.readouterr().err
        assert query(db, "SELECT * FROM part") == []


def test_trigger_error_names_the_line_and_keeps_the_index_empty(db, capsys):
    db.executescript("""
        CREATE VIRTUAL TABLE search USING fts5(name);
        CREATE TRIGGER added AFTER INSERT ON star BEGIN
            INSERT INTO search VALUES (new.name);
            SELECT RAISE(ABORT, 'too faint') WHERE new.magnitude > 6;
        END;
    """)

    assert run_import(CLEAN + "3,Proxima,11\n4,Deneb,1\n") == 1
    assert "in.csv, line 4: too faint" in capsys.readouterr().err
    assert query(db, "SELECT * FROM search") == []


@pytest.mark.every_case
@pytest.mark.parametrize("table", ["new", "staff"])
def test_rows_are_sent_once(fk_server, tmp_path, table):
    path = tmp_path / "in.csv"
    path.write_text("id,name,boss\n" + "".join(f"{n},person {n},0\n" for n in range(3000)))
    options = ImportOptions("utf-8", None, None, None, None)
    with closing(pyrqlite.connect(fk_server, autocommit=True)) as db:
        db.execute("CREATE TABLE staff (id INTEGER PRIMARY KEY, name, boss REFERENCES staff)")
        counting = count_requests(db)

        assert import_csv(db, str(path), table, options) == 3000

        assert sum(b"person 2999" in (request.body or b"") for request in counting.requests) == 1
        assert query(db, "SELECT changes()") == [(1,)]  # of the last row, as in the sqlite3 shell
        assert query(db, f"SELECT count(*), total_changes() FROM {table}") == [(3000, 3000)]


def test_import_does_not_replace_a_restricted_parent(fk_server, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("RQLITE_URL", fk_server)
    with closing(pyrqlite.connect(fk_server, autocommit=True)) as db:
        db.executescript("""
            CREATE TABLE price (id INTEGER PRIMARY KEY ON CONFLICT REPLACE, cents INT);
            CREATE TABLE sale (price REFERENCES price ON DELETE RESTRICT);
            INSERT INTO price VALUES (1, 100);
            INSERT INTO sale VALUES (1);
        """)

        assert run_import("id,cents\n1,200\n", "price") == 1

        assert "FOREIGN KEY constraint failed" in capsys.readouterr().err
        assert query(db, "SELECT * FROM price") == [(1, 100)]


def test_count_leaves_out_ignored_rows(db, capsys, monkeypatch):
    db.execute("CREATE TABLE tag (name UNIQUE ON CONFLICT IGNORE)")
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)

    assert run_import("name\na\na\nb\n", "tag") == 0
    assert capsys.readouterr().out == "INSERT 2\n"


def test_lack_of_memory_is_a_message(db, capsys, monkeypatch):
    def fail(*_):
        raise MemoryError

    monkeypatch.setattr("pyrqlite._cli.shell.csv_import.values_of", fail)

    assert run_import(CLEAN) == 1
    assert "not enough memory to import in.csv: split the file" in capsys.readouterr().err
