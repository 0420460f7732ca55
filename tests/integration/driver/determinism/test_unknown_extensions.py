"""A write may use only the functions and virtual tables that give every node the same values."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import apsw.sqlite_extra
import pytest

import pyrqlite
from pyrqlite import Connection, NotSupportedError, ProgrammingError
from pyrqlite._sql.statement import split
from tests.support.clients import query
from tests.support.rqlited import NodeOptions

EXTENSIONS = ",".join(
    map(apsw.sqlite_extra.path, ["csv", "eval", "fileio", "sha1", "spellfix", "sqlar"])
)
EVAL = "eval('SELECT random()')"
ADD = "INSERT INTO t (a) VALUES (1)"


@pytest.fixture(params=["embedded", pytest.param("rqlited", marks=pytest.mark.rqlited)])
def connection(request: pytest.FixtureRequest) -> Iterator[Connection]:
    if request.param == "embedded":
        opened = pyrqlite.connect(
            ":memory:", autocommit=True, embedded={"extensions_path": EXTENSIONS}
        )
    else:
        options = NodeOptions(extra=("-extensions-path", EXTENSIONS))
        url = request.getfixturevalue("rqlited_factory")(options).url
        opened = pyrqlite.connect(url, autocommit=True)

    with closing(opened):
        opened.execute("CREATE TABLE t (a)")
        yield opened
        opened.rollback()


def run(connection: Connection, mode: str, script: str) -> None:
    if mode == "script":
        connection.executescript(script)
        return

    connection.execute("BEGIN" if mode == "transaction" else "SELECT 1")
    for sql in split(script):
        connection.execute(sql)
    connection.commit()


each_mode = pytest.mark.parametrize("mode", ["autocommit", "script", "transaction"])


@pytest.mark.main
@each_mode
@pytest.mark.parametrize(
    ("script", "place"),
    [
        (f"INSERT INTO t VALUES ({EVAL})", "this statement"),
        (f"CREATE TABLE u AS SELECT {EVAL}", "this statement"),
        (f"CREATE VIEW v AS SELECT {EVAL}; INSERT INTO t SELECT * FROM v", "view v"),
        (f"CREATE TRIGGER g AFTER INSERT ON t WHEN {EVAL} BEGIN SELECT 1; END; {ADD}", "trigger g"),
        (f"DROP TABLE t; CREATE TABLE t (a, b DEFAULT ({EVAL})); {ADD}", "the DEFAULT of t.b"),
        (
            f"CREATE TABLE u (a NOT NULL DEFAULT ({EVAL})); REPLACE INTO u VALUES (NULL)",
            "the DEFAULT of u.a",
        ),
        (f"ALTER TABLE t ADD b CHECK ({EVAL})", "a CHECK constraint on t"),
    ],
)
def test_unflagged_function(connection: Connection, mode: str, script: str, place: str) -> None:
    with pytest.raises(NotSupportedError, match=rf"{place} calls eval\(\).*as a parameter"):
        run(connection, mode, script)

    connection.rollback()
    assert query(connection, "SELECT * FROM t") == []


def test_query_may_call_it_only_outside_a_script(connection: Connection) -> None:
    assert query(connection, "SELECT eval('SELECT 7')") == [("7",)]
    connection.executescript("SELECT * FROM sqlite_schema, pragma_page_count")

    with pytest.raises(NotSupportedError, match="calls eval"):
        connection.executescript("SELECT eval('INSERT INTO t VALUES (random())')")


@each_mode
@pytest.mark.parametrize(
    ("source", "name"),
    [
        ("name FROM fsdir('.')", "fsdir"),
        ("* FROM pragma_page_count", "pragma_page_count"),
        ("file FROM pragma_database_list", "pragma_database_list"),
        ("rootpage FROM sqlite_master", "sqlite_master.rootpage"),
        ("max(rowid) FROM sqlite_master", "sqlite_master.rowid"),
        ("name FROM (SELECT * FROM sqlite_schema)", "sqlite_schema.rootpage"),
    ],
)
def test_table_that_describes_the_node(
    connection: Connection, mode: str, source: str, name: str
) -> None:
    with pytest.raises(NotSupportedError, match=f"uses {name}, which is not stored"):
        run(connection, mode, f"INSERT INTO t SELECT {source}")


@each_mode
def test_table_that_reads_a_file(connection: Connection, mode: str, tmp_path: Path) -> None:
    file = tmp_path / "people.csv"
    file.write_text("ann\n")
    script = f"""
        CREATE TABLE people_archive (name);
        CREATE VIRTUAL TABLE people USING csv(filename='{file}');
        INSERT INTO t SELECT * FROM people
    """

    with pytest.raises(NotSupportedError, match="uses people"):
        run(connection, mode, script)


@each_mode
def test_pure_functions_and_tables(connection: Connection, mode: str) -> None:
    run(
        connection,
        mode,
        """
        CREATE VIRTUAL TABLE search USING fts5(body);
        CREATE VIRTUAL TABLE terms USING fts5vocab(search, row);
        CREATE VIRTUAL TABLE word USING spellfix1;
        CREATE TABLE pragma_page_size (a DEFAULT (eval('SELECT 1')));
        INSERT INTO search VALUES ('one two');
        INSERT INTO word (word) SELECT term FROM terms;
        INSERT INTO pragma_page_size VALUES (1);
        INSERT INTO t SELECT a FROM pragma_page_size;
        INSERT INTO t SELECT bm25(search) || snippet(search, 0, '[', ']', '', 2) FROM search('one');
        INSERT INTO t SELECT name FROM pragma_table_info('t'), json_each('[1]');
        INSERT INTO t SELECT 1 WHERE EXISTS (SELECT * FROM sqlite_schema);
        INSERT INTO t VALUES (sqlar_compress(zeroblob(99))), (sha1('a'))
        """,
    )

    assert query(connection, "SELECT count(*) FROM t") == [(6,)]


@pytest.mark.parametrize("source", ["mistyped()", "* FROM mistyped"])
def test_unknown_name_gets_sqlites_error(connection: Connection, source: str) -> None:
    with pytest.raises(ProgrammingError, match=r"no such (function|table): mistyped"):
        connection.execute(f"INSERT INTO t SELECT {source}")
