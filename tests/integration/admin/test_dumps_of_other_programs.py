"""The dumps of common programs load by every route, although rqlite denies `writable_schema`.

The files in `dumps/` are dumps of `source.sql`, by the program in their name.
"""

import io
import re
import sqlite3
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import apsw
import apsw.shell
import pytest

import pyrqlite
import pyrqlite.sqlite3
from pyrqlite import Connection, dbshell
from pyrqlite._cli import main
from pyrqlite._sql import dump_forms
from pyrqlite._sql.dump_forms import DumpReader, split_dump
from pyrqlite._sql.statement import split
from pyrqlite.admin._sql_files.script_file import without_dump_forms
from pyrqlite.admin._sql_files.script_reader import read_commands
from tests.support.io_modes import ASYNCIO
from tests.support.meter import measure
from tests.support.properties import slow_except
from tests.support.servers import reset_server

DUMPS = Path(__file__).with_name("dumps")
SOURCE = (DUMPS / "source.sql").read_text(encoding="utf-8")
PROGRAMS = (
    "shell-3.53",
    "shell-3.53-after-vacuum",
    "shell-3.40",
    "iterdump",
    "apsw",
    "rqlite-10.2.7",
    "rqlite-10.11.2",
    "pyrqlite",
)
HEADER = "PRAGMA foreign_keys=OFF; BEGIN TRANSACTION;"
REMOVE = "DELETE FROM sqlite_schema WHERE name='a' AND type='table'"
ROUTES = (
    "executescript",
    "admin.load",
    "load",
    "pipe",
    ".read",
    "dbshell",
    "asyncio",
    "sqlite3",
    "sqlite3 with a trace",
)
# The writes show a lost counter or trigger, and an index that has kept stale data.
WRITES = (
    "INSERT INTO upload (body) VALUES ('tea again')",
    "UPDATE topic SET extra = '[]'",
    "INSERT INTO old VALUES ('tea too')",
    "INSERT INTO box VALUES (2, 1, 2)",
    """INSERT INTO "long note" VALUES ('tea, and tea')""",
)
QUERIES = (
    "SELECT * FROM upload",
    "SELECT * FROM topic, boxé",
    "SELECT * FROM hits",
    """SELECT rowid, *, round(rank * 1e12) FROM "long note"('tea')""",
    "SELECT docid, * FROM old WHERE old MATCH 'tea'",
    "SELECT * FROM box WHERE low < 3 ORDER BY id",
    "SELECT name FROM sqlite_schema WHERE name NOT GLOB '*pyrqlite_*' ORDER BY 1",
    "PRAGMA integrity_check",
)


@pytest.fixture
def db(fk_server: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Connection]:
    monkeypatch.chdir(tmp_path)
    with closing(pyrqlite.connect(fk_server, autocommit=True)) as connection:
        yield connection


def dump_by(program: str, url: str, script: str = SOURCE) -> str:
    if program == "iterdump":
        with closing(sqlite3.connect(":memory:")) as plain:
            plain.executescript(script)
            return "\n".join(plain.iterdump())

    with closing(apsw.Connection(":memory:")) as source:
        source.execute(script)
        if program == "apsw":
            text = io.StringIO()
            apsw.shell.Shell(stdout=text, db=source).process_command(".dump")
            return text.getvalue()
        if program == "pyrqlite":
            with closing(pyrqlite.connect(url, autocommit=True)) as connection:
                connection.admin.load(io.BytesIO(source.serialize("main")))
                connection.admin.track("topic")  # creates the internal tables and triggers
                connection.admin.backup(file := io.BytesIO(), fmt="sql")
            reset_server(url)
            return file.getvalue().decode()
    return (DUMPS / f"{program}.sql").read_text(encoding="utf-8")


def load_by(route: str, url: str, dump: str, monkeypatch: pytest.MonkeyPatch) -> None:
    Path("dump.sql").write_text(dump, encoding="utf-8")
    monkeypatch.setattr(sys, "stdin", io.StringIO(".read dump.sql" if route == ".read" else dump))

    if route == "load":
        assert main(["load", url, "--yes", "dump.sql"]) == 0
    elif route in ("pipe", ".read"):
        assert main(["shell", url]) == 0
    elif route == "asyncio":
        with closing(ASYNCIO.connect(url)) as connection:
            connection.executescript(dump)
    elif route.startswith("sqlite3"):
        with closing(pyrqlite.sqlite3.connect(url)) as facade:
            facade.set_trace_callback(None if route == "sqlite3" else len)
            facade.executescript(dump)
    else:
        with closing(pyrqlite.connect(url)) as connection:
            if route == "dbshell":
                dbshell.run(connection.options, [])
            elif route == "admin.load":
                connection.admin.load("dump.sql")
            else:
                connection.executescript(dump)


def assert_has_source(url: str, script: str = SOURCE) -> None:
    with (
        closing(apsw.Connection(":memory:")) as oracle,
        closing(pyrqlite.connect(url, autocommit=True)) as connection,
    ):
        oracle.execute(script)
        for sql in WRITES:
            oracle.execute(sql)
            connection.execute(sql)
        for sql in QUERIES:
            assert connection.execute(sql).fetchall() == oracle.execute(sql).fetchall(), sql


def _cases() -> Iterator[object]:
    """Pair each program with each route. The quick suite has each of them at least once."""
    for row, program in enumerate(PROGRAMS):
        for column, route in enumerate(ROUTES):
            marks = () if row == column % len(PROGRAMS) else pytest.mark.slow
            yield pytest.param(program, route, marks=marks)


@pytest.mark.every_case
@pytest.mark.parametrize(("program", "route"), list(_cases()))
def test_dump_loads(
    fk_server: str, db: Connection, program: str, route: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    load_by(route, fk_server, dump_by(program, fk_server), monkeypatch)
    assert_has_source(fk_server)


def test_dump_loads_into_a_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    load_by("pipe", "file:app.db", dump_by("shell-3.53", ""), monkeypatch)
    assert_has_source("file:app.db")


def test_dump_of_apsw_replaces_its_tables(fk_server: str, db: Connection) -> None:
    for _ in range(2):
        db.executescript(dump_by("apsw", fk_server))
    assert_has_source(fk_server)


def test_content_table_is_no_shadow_table(db: Connection) -> None:
    script = """
        CREATE TABLE "it's_content" (body); INSERT INTO "it's_content" VALUES ('tea');
        CREATE VIRTUAL TABLE "it's" USING fts5(body, content="it's_content");
        INSERT INTO "it's" ("it's") VALUES ('rebuild');
    """
    begin, *statements = split(dump_by("iterdump", "", script))
    statements.sort(
        key=lambda sql: not re.match(".{0,14}it.s_content", sql)
    )  # as the shell lists it

    db.executescript(";".join([begin, *statements]))
    assert db.execute("""SELECT * FROM "it's"('tea')""").fetchall() == [("tea",)]


def test_shell_sends_a_long_dump_whole(
    fk_server: str, db: Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    script = SOURCE + "INSERT INTO boxé VALUES (2);" * 100
    dump = dump_by("iterdump", fk_server, script)

    assert measure(lambda: load_by("pipe", fk_server, dump, monkeypatch)).entries < 15
    assert_has_source(fk_server, script)


def test_reader_forgets_a_finished_dump() -> None:
    dump = dump_by("shell-3.53-after-vacuum", "")
    later = dump_by("shell-3.53", "")
    assert split_dump(dump + later) == split_dump(dump) + split_dump(later)


@pytest.mark.parametrize("program", ["shell-3.53-after-vacuum", "iterdump", "rqlite-10.2.7"])
def test_dump_may_arrive_in_parts(program: str) -> None:
    lines = dump_by(program, "").encode().splitlines(keepends=True)
    commands = list(read_commands(lines, "dump.sql"))

    reader = DumpReader()
    singly = [added for command in commands for added in without_dump_forms([command], reader)]
    assert singly == list(without_dump_forms(commands, DumpReader()))


@pytest.mark.every_case
@pytest.mark.parametrize(
    "script",
    [
        "CREATE VIRTUAL TABLE a USING fts5(b); INSERT INTO a VALUES (1); CREATE TABLE 'a_data' (c)",
        (
            "PRAGMA foreign_keys=OFF; BEGIN TRANSACTION; CREATE VIRTUAL TABLE a USING fts5(b);"
            "CREATE TABLE a_data (c); SAVEPOINT reload; ROLLBACK TO reload; COMMIT"
        ),
        "CREATE VIRTUAL TABLE a USING extension(b); CREATE TABLE 'a_data' (c)",
        "DELETE FROM sqlite_sequence; BEGIN; DELETE FROM a; CREATE TABLE no_such_table(x,y,z); ROLLBACK",
        "CREATE TABLE _pyrqlite_a (b); SELECT 'CREATE TABLE _pyrqlite_versions ('",
        f"{HEADER} CREATE VIRTUAL TABLE a USING fts5(b); CREATE TABLE 'a_notes' (c); COMMIT",
        f"""{HEADER} CREATE VIRTUAL TABLE "a'" USING fts5(b); CREATE TABLE "a'_data" (c); COMMIT""",
        f"""{HEADER} CREATE VIRTUAL TABLE a USING fts5(b); DELETE FROM "a_notes"; COMMIT""",
        """CREATE VIRTUAL TABLE a USING fts5(b); DELETE FROM "a_data"; COMMIT""",
        "CREATE VIRTUAL TABLE a USING fts5(b); CREATE TABLE IF NOT EXISTS 'a_data' (c); ROLLBACK",
        f"{HEADER} COMMIT; DELETE FROM sqlite_sequence",
        f"{HEADER} CREATE TABLE a (b INTEGER PRIMARY KEY AUTOINCREMENT); DELETE FROM sqlite_sequence",
        "CREATE TABLE sqlite_sequence(name,seq); UPDATE sqlite_master SET sql = ''",
        "ANALYZE; INSERT INTO sqlite_stat1 VALUES('a',NULL,'1')",
        "INSERT INTO a VALUES((SELECT max(Inf) FROM b))",
    ],
)
def test_other_scripts_stay_as_they_are(script: str) -> None:
    assert split_dump(script) == split(script)


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("written", "sent"),
    [("Inf,1", "9e999,1"), ("1,-Inf", "1,-9e999"), ("'(Inf)',Inf", "'(Inf)',9e999")],
)
def test_infinity_becomes_a_number(written: str, sent: str) -> None:
    assert split_dump(f"INSERT INTO a VALUES({written})") == [f"INSERT INTO a VALUES({sent})"]


def test_statistics_table_is_created_once_and_samples_are_dropped() -> None:
    rows = [f"INSERT INTO sqlite_stat1 VALUES('{table}',NULL,'1')" for table in "ab"]
    sample = "INSERT INTO sqlite_stat4 VALUES('a','a','1','0','0',X'00')"

    assert split_dump(";".join([sample, *rows])) == ["ANALYZE sqlite_schema", *rows]


@pytest.mark.parametrize(
    "create", ["", "PRAGMA writable_schema=ON; CREATE TABLE sqlite_sequence(name,seq);"]
)
def test_each_dump_gets_its_table_of_counters_once(create: str) -> None:
    first = f"{HEADER} CREATE TABLE a (b INTEGER PRIMARY KEY AUTOINCREMENT); COMMIT;"
    second = f"{HEADER} {create} DELETE FROM sqlite_sequence; COMMIT;"

    assert split_dump(first + second).count('DROP TABLE "pyrqlite dump"') == 1


def test_virtual_table_without_storage_loads_without_its_rows() -> None:
    create = "CREATE VIRTUAL TABLE word USING fts5vocab(note, row)"
    others = ["CREATE TABLE word_list (a)", "INSERT INTO word_list VALUES('tea')"]
    dump = f"""
        PRAGMA writable_schema=ON;
        INSERT INTO sqlite_schema VALUES('table','word','word',0,'{create}');
        INSERT INTO word VALUES('tea',1,1);
        {";".join(others)};
        PRAGMA writable_schema=OFF;
    """
    assert split_dump(dump) == [create, *others]


def test_index_whose_shadow_tables_come_first_is_searchable(db: Connection) -> None:
    script = "CREATE VIRTUAL TABLE note USING fts5(body); INSERT INTO note VALUES ('tea');"
    begin, *statements, commit = split(dump_by("iterdump", "", script))
    statements.sort(key=lambda sql: "note_" not in sql)  # as after a VACUUM

    db.executescript(";".join([begin, *statements, commit]))
    db.execute("INSERT INTO note VALUES ('more tea')")

    assert db.execute("SELECT * FROM note('tea')").fetchall() == [("tea",), ("more tea",)]


@pytest.mark.parametrize(
    "edit",
    [
        "UPDATE sqlite_master SET sql = 'CREATE TABLE a (b NOT NULL)'",
        "INSERT INTO sqlite_schema VALUES('table','a','a',0,'CREATE VIRTUAL TABLE a USING fts5(b)');"
        "INSERT INTO a VALUES('rows without their shadow tables')",
        "INSERT INTO sqlite_schema VALUES('table','a','a',0,'CREATE VIRTUAL a')",
        f"{REMOVE} AND 0",
        REMOVE,
        f"{REMOVE};"
        "INSERT INTO sqlite_schema VALUES('table','b','b',0,'CREATE VIRTUAL TABLE b USING fts5(c)')",
    ],
)
def test_other_edits_are_refused(edit: str) -> None:
    with pytest.raises(pyrqlite.NotSupportedError, match="lacks PRAGMA writable_schema"):
        split_dump(f"PRAGMA writable_schema(true); {edit}; PRAGMA writable_schema = OFF")


@pytest.mark.every_case
@pytest.mark.parametrize(
    "write",
    [
        "INSERT INTO player VALUES (2, 9) RETURNING id",
        "UPDATE player SET team = 9 RETURNING *",
        "DELETE FROM team returning id -- gone\n",
    ],
)
def test_load_stops_if_a_write_with_returning_fails_at_its_commit(
    fk_server: str, write: str
) -> None:
    with closing(pyrqlite.connect(fk_server, autocommit=True, foreign_keys=True)) as connection:
        connection.executescript("""
            CREATE TABLE team (id INTEGER PRIMARY KEY);
            CREATE TABLE player (id PRIMARY KEY, team REFERENCES team DEFERRABLE INITIALLY DEFERRED);
            INSERT INTO team VALUES (1);
        """)
        script = f"INSERT INTO player VALUES (1, 1) RETURNING id;\n{write};\nDROP TABLE player;"
        with pytest.raises(pyrqlite.IntegrityError, match="line 2: FOREIGN KEY"):
            connection.admin.load(io.BytesIO(script.encode()))

        assert connection.execute("SELECT * FROM player, team").fetchall() == [(1, 1, 1)]


@pytest.mark.every_case
@pytest.mark.parametrize("route", ["executescript", "admin.load", "dbshell"])
def test_script_cannot_end_with_a_deleted_definition(
    fk_server: str, db: Connection, route: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert "remove a table with DROP TABLE" in refusal_by(
        route, fk_server, f"PRAGMA writable_schema=ON; {REMOVE};", monkeypatch
    )


def test_contentless_index_keeps_its_unindexed_columns(db: Connection) -> None:
    script = """
        CREATE VIRTUAL TABLE search USING fts5(
            body, url UNINDEXED, content='', contentless_unindexed=1
        );
        INSERT INTO search (rowid, body, url) VALUES (1, 'tea', '/tea');
    """
    db.executescript(dump_by("apsw", "", script))
    assert db.execute("SELECT url FROM search('tea')").fetchall() == [("/tea",)]


@pytest.mark.every_case
@pytest.mark.parametrize(
    "table",
    [
        "CREATE VIRTUAL TABLE search USING fts5(body); INSERT INTO search VALUES ('tea')",
        "CREATE TABLE tag (name UNIQUE ON CONFLICT REPLACE); INSERT INTO tag VALUES ('tea')",
    ],
)
def test_child_may_precede_its_parent_beside(db: Connection, table: str) -> None:
    script = f"""
        CREATE TABLE post (id INTEGER PRIMARY KEY); CREATE TABLE comment (post REFERENCES post);
        INSERT INTO post VALUES (1); INSERT INTO comment VALUES (1); {table}
    """
    db.executescript(dump_by("iterdump", "", script))
    assert db.execute("SELECT * FROM comment").fetchall() == [(1,)]


def indexed_pages(
    columns: str = "slug TEXT PRIMARY KEY, body",
    index: str = "fts5(body, content=page)",
    gone: str = "",
) -> str:
    """Return a script whose rowids have a gap, unless the page that is `gone` is the last one."""
    return f"""
        CREATE TABLE page ({columns});
        INSERT INTO page (slug, body) VALUES (1, ''), (2, 'tea'), (3, 'milk),(sugar'), (4, 'jam');
        DELETE FROM page WHERE body = '{gone}';
        CREATE VIRTUAL TABLE search USING {index};
        INSERT INTO search (search) VALUES ('rebuild');
    """


def refusal_by(route: str, url: str, dump: str, monkeypatch: pytest.MonkeyPatch) -> str:
    """Return the message with which a route refuses a dump. A command prints it instead."""
    monkeypatch.setattr(sys, "stderr", printed := io.StringIO())
    with pytest.raises((pyrqlite.NotSupportedError, AssertionError)) as raised:
        load_by(route, url, dump, monkeypatch)
    return f"{raised.value} {printed.getvalue()}"


@pytest.mark.every_case
@pytest.mark.parametrize("route", slow_except(ROUTES, "executescript", "pipe"))
def test_index_for_other_rowids_is_refused_until_it_is_rebuilt(
    fk_server: str, db: Connection, route: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    dump = dump_by("iterdump", "", indexed_pages())
    message = refusal_by(route, fk_server, dump, monkeypatch)
    assert db.execute("SELECT * FROM sqlite_schema WHERE name = 'page'").fetchall() == []

    repair = re.search("add `(.*)` before the dump's (PRAGMA writable_schema=OFF)", message)
    assert repair, message
    load_by(route, fk_server, dump.replace(repair[2], f"{repair[1]}\n{repair[2]}"), monkeypatch)

    assert db.execute("SELECT body FROM search('tea')").fetchall() == [("tea",)]
    db.execute("INSERT INTO search (search, rank) VALUES ('integrity-check', 1)")


NUMBERED = """
    CREATE VIEW shown AS SELECT * FROM numbered;
    CREATE VIEW numbered AS SELECT rowid AS id, body FROM page;
"""
WITHOUT_LISTED_ROWIDS = [
    "fts5(body, content=page, columnsize=0)",
    "fts5(body, content=page, columnsize=0, detail=none, tokenize=porter)",
    "fts4(body, content=page, matchinfo=fts3)",
    "fts5(body, content=shown, content_rowid=id)",
    "fts5(body, content=shown, content_rowid=id, columnsize=0)",
]


@pytest.mark.every_case
@pytest.mark.parametrize("index", WITHOUT_LISTED_ROWIDS)
@pytest.mark.parametrize("program", ["iterdump", "apsw"])
def test_rowids_are_found_in_segments_and_through_views(program: str, index: str) -> None:
    dump = dump_by(program, "", NUMBERED + indexed_pages(index=index))
    with pytest.raises(
        pyrqlite.NotSupportedError, match="omits the rowids of table page"
    ) as caught:
        split_dump(dump)

    repair, end = re.search("add `(.*)` before the dump's (.*)", str(caught.value)).groups()
    before, _, after = dump.rpartition(end)
    assert repair.removesuffix(";") in split_dump(f"{before}{repair}{end}{after}")

    keeps_rowids = [
        indexed_pages(index=index, gone="jam"),
        indexed_pages("slug INTEGER PRIMARY KEY, body", index),
    ]
    others = "CREATE TABLE log (line); INSERT INTO log VALUES ('started');"
    for script in keeps_rowids:
        assert split_dump(dump_by(program, "", NUMBERED + others + script))


@pytest.mark.every_case
@pytest.mark.parametrize("index", WITHOUT_LISTED_ROWIDS[:3])
def test_segments_may_precede_their_index_as_after_a_vacuum(index: str) -> None:
    def dump_without(gone: str) -> str:
        lines = dump_by("iterdump", "", indexed_pages(index=index, gone=gone)).splitlines()
        [place] = [place for place, line in enumerate(lines) if "CREATE VIRTUAL" in line]
        lines.insert(-2, lines.pop(place))
        return "\n".join(line for line in lines if not line.startswith('INSERT INTO "search" '))

    assert split_dump(dump_without("jam"))
    with pytest.raises(pyrqlite.NotSupportedError, match="omits the rowids of table page"):
        split_dump(dump_without("tea"))


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("index", "on_server"),
    [
        ("fts5(body, content=page, columnsize=0, tokenize=ascii)", "tokenize=only_there"),
        ("fts4(content=page, matchinfo=fts3, order=desc)", ""),
    ],
)
def test_segments_are_read_without_tokenizer_or_content(index: str, on_server: str) -> None:
    def dump_without(gone: str) -> str:
        dump = dump_by("iterdump", "", indexed_pages(index=index, gone=gone))
        return dump.replace("tokenize=ascii", on_server)

    assert split_dump(dump_without("jam"))
    with pytest.raises(pyrqlite.NotSupportedError, match="omits the rowids of table page"):
        split_dump(dump_without("tea"))


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("key_type", "query", "loses_rowids"),
    [
        ("TEXT", "p.rowid AS rowid, body FROM page p JOIN large ON name = 'a'", True),
        ("TEXT", "page.oid AS rowid, large.oid, body FROM page JOIN large ON name = 'a'", True),
        ("INTEGER", "p.rowid AS rowid, body FROM page p, small", False),
        ("INTEGER", "slug AS rowid, body FROM page, small", False),
        ("INTEGER", "rowid AS rowid, body, (SELECT name FROM small) FROM page", False),
        ("INT", "slug AS rowid, body FROM page", False),
    ],
)
def test_only_the_rowids_that_a_view_selects_count(
    key_type: str, query: str, loses_rowids: bool
) -> None:
    others = f"""
        CREATE TABLE small (name TEXT PRIMARY KEY); INSERT INTO small VALUES ('a');
        CREATE TABLE large (name); INSERT INTO large VALUES ('a'), ('b'), ('c'), ('d'), ('e');
        CREATE VIEW shown AS SELECT {query};
    """
    pages = indexed_pages(f"slug {key_type} PRIMARY KEY, body", "fts5(body, content=shown)")
    dump = dump_by("iterdump", "", others + pages)

    if loses_rowids:
        with pytest.raises(pyrqlite.NotSupportedError, match="omits the rowids of table page"):
            split_dump(dump)
    else:
        assert any("search_docsize" in sql for sql in split_dump(dump))


def test_file_may_rebuild_an_index_whose_shadow_tables_come_first(db: Connection) -> None:
    rebuild = """INSERT INTO "long note" ("long note") VALUES ('rebuild');"""
    dump = dump_by("shell-3.53-after-vacuum", "").replace("COMMIT;", f"{rebuild} COMMIT;")

    db.admin.load(io.BytesIO(dump.encode()))

    assert db.execute("""SELECT count(*) > 0 FROM "long note"('tea')""").fetchall() == [(1,)]


@pytest.mark.parametrize("route", ["executescript", "admin.load"])
@pytest.mark.parametrize("options", ["", ", columnsize=0"])
def test_own_dump_restores_an_index_as_it_was(
    fk_server: str, db: Connection, route: str, options: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    script = f"""
        CREATE TABLE page (body); INSERT INTO page VALUES ('tea'), ('tea in a draft');
        CREATE VIRTUAL TABLE search USING fts5(body, content=page{options});
        INSERT INTO search (rowid, body) VALUES (1, 'tea'), (3, 'jam');
    """
    db.executescript(script)
    db.admin.backup(file := io.BytesIO(), fmt="sql")
    db.executescript("DROP TABLE search; DROP TABLE page")

    load_by(route, fk_server, file.getvalue().decode(), monkeypatch)

    assert db.execute("SELECT rowid FROM search('tea OR jam')").fetchall() == [(1,), (3,)]


@pytest.mark.every_case
@pytest.mark.parametrize("program", ["iterdump", "apsw"])
@pytest.mark.parametrize(
    ("script", "loses_rowids"),
    [
        (indexed_pages(), True),
        (indexed_pages(gone="tea"), True),
        (indexed_pages("slug INT PRIMARY KEY, body"), True),
        (indexed_pages("slug INTEGER PRIMARY KEY DESC, body"), True),
        (indexed_pages("slug INTEGER, body, PRIMARY KEY (slug, body)"), True),
        (indexed_pages(index='fts4(body, content="page")'), True),
        (indexed_pages(index="fts5(body, content=[Page], content_rowid='rowid')"), True),
        (
            indexed_pages(gone="jam").replace(
                "DELETE", "UPDATE page SET rowid = 0 WHERE rowid = 1; DELETE"
            ),
            True,
        ),
        (indexed_pages(gone="jam"), False),
        (indexed_pages("slug integer PRIMARY KEY, body"), False),
        (indexed_pages("slug INTEGER, body, PRIMARY KEY (Slug DESC)"), False),
        (indexed_pages("slug INT, body", "fts5(body, content=page, content_rowid=slug)"), False),
    ],
    ids=range(12),
)
def test_only_lost_rowids_are_refused(program: str, script: str, loses_rowids: bool) -> None:
    dump = dump_by(program, "", script)
    if loses_rowids:
        with pytest.raises(pyrqlite.NotSupportedError, match="omits the rowids of table page"):
            split_dump(dump)
    else:
        assert any("search_docsize" in sql for sql in split_dump(dump))


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("rows", "is_refused"),
    [
        ("page VALUES('a'), ('b'), ('c')", False),
        ("page VALUES('a'), ('b),(c')", True),
        ("page(rowid, body) VALUES(3, 'a')", False),
        ("page(body) VALUES('a')", True),
        ("page VALUES('a'); INSERT INTO page VALUES('b')", True),
        ("page VALUES('a'); INSERT INTO page VALUES('b'), ('c')", False),
        ("page VALUES('a'); INSERT INTO page VALUES('b'); INSERT INTO page VALUES('c')", False),
    ],
)
def test_rows_of_an_unfinished_dump_are_counted(rows: str, is_refused: bool) -> None:
    dump = f"""
        CREATE TABLE page (body); INSERT INTO {rows};
        CREATE VIRTUAL TABLE search USING fts5(body, content=page);
        INSERT INTO search_docsize VALUES(1, X'01'), (3, X'01')
    """
    if is_refused:
        with pytest.raises(pyrqlite.NotSupportedError, match="before the dump's end"):
            split_dump(dump)
    else:
        assert split_dump(dump) == split(dump)


@pytest.mark.parametrize("columns", ["", "(rowid, a)"])
def test_similar_rows_are_not_examined_again(columns: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dump_forms, "unquote", unquote := Mock(wraps=dump_forms.unquote))
    rows = [f"INSERT INTO t{columns} VALUES({n},{'Inf' if n == 50 else 0})" for n in range(100)]

    assert split_dump(";".join(rows)) == [row.replace("Inf", "9e999") for row in rows]
    assert unquote.call_count == 3  # the first row, the infinity, and the row after it
