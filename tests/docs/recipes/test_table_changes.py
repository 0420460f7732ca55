"""Recipes that rebuild a table or rewrite its rows."""

import math
import re
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import pyrqlite
from tests.support.awkward_database import (
    assert_nodes_have,
    contents_of,
    contents_of_node,
    opened_copy,
)
from tests.support.clients import as_process
from tests.support.pages import EXAMPLES, blocks, inline_code, section
from tests.support.plain_http import send_once

pytestmark = pytest.mark.every_case

REBUILD = section("migrations.md", "Rebuild a table")
SCRIPT = EXAMPLES / "rebuild_table.py"
# A row that another client inserts during the rebuild of each table.
RIVALS = {
    "customer": "INSERT INTO customer (name) VALUES ('rival')",
    "emptied": "INSERT INTO emptied (a) VALUES ('rival')",
    "sale": "INSERT INTO sale VALUES (20, 2, 1.5, 1)",
    "setting": "INSERT INTO setting VALUES ('z', 1, 'rival')",
    "note": "INSERT INTO note VALUES ('r', 'rival')",
    "page": "INSERT INTO page VALUES ('r', 'rival')",
}


def recipe() -> str:
    """Return the example, without the lines that open, fill and close its database."""
    example = SCRIPT.read_text(encoding="utf-8")
    return re.sub(r"(?m)^connection( = |.executescript|.close).*", "", example)


def adapted_recipe(original: Path, table: str) -> str:
    """Adapt the recipe to one table of the awkward database, as its docstring describes."""
    with opened_copy(original) as database:
        query = "SELECT type, name, sql FROM sqlite_schema WHERE sql NOT NULL AND tbl_name IN (?, 'turnover')"
        objects: list[Any] = database.execute(query, [table]).fetchall()
        names: list[Any] = database.execute(f"PRAGMA table_info({table})").fetchall()
    [definition] = [sql for kind, _, sql in objects if kind == "table"]
    create = f"CREATE TABLE new_tag {definition[definition.index('(') :]}"
    columns = ", ".join(column[1] for column in names)
    if "WITHOUT ROWID" not in definition:
        columns = f"rowid, {columns}"

    at_the_end = [f"connection.execute({sql!r})" for kind, _, sql in objects if kind != "table"]
    changes = {
        '"CREATE TABLE new_tag (name TEXT PRIMARY KEY)"': f'"DROP VIEW turnover"); connection.execute({create!r}',
        "rowid, name": columns,
        '"DROP TABLE tag")': f'"DROP TABLE tag"); rival.execute({RIVALS[table]!r})',
        "# Create the table's indexes and triggers again here.": "; ".join(at_the_end),
    }
    script = recipe()
    for old, new in changes.items():
        assert old in script
        script = script.replace(old, new)
    return re.sub(r"(?<![a-z])tag(?![a-z])", table, script)


def in_autocommit_mode(script: str) -> str:
    block = inline_code(script, "with connection.transaction()")
    script = script.replace("        connection.rollback()\n", "")
    return script.replace("with connection.migration():", block)


@pytest.mark.filterwarnings("ignore:a write uses the rowid of")
@pytest.mark.parametrize("table", RIVALS)
def test_rebuild_a_table(nodes: list[str], original: Path, table: str) -> None:
    script = adapted_recipe(original, table)
    autocommit = table in ("sale", "page")
    if autocommit:
        script = in_autocommit_mode(script)

    with (
        closing(pyrqlite.connect(nodes[0], autocommit=autocommit)) as connection,
        closing(pyrqlite.connect(nodes[0], autocommit=True, **as_process(1))) as rival,
    ):
        exec(script, {"connection": connection, "rival": rival})

    assert_nodes_have(nodes, original, [RIVALS[table]])


def test_short_rebuild_does_not_lose_an_index(empty_nodes: list[str]) -> None:
    [example] = blocks(REBUILD, "python")
    script = re.sub(r"(?m)^connection( = |.executescript).*", "", example)

    with closing(pyrqlite.connect(empty_nodes[0])) as connection:
        connection.executescript("""
            CREATE TABLE tag (name UNIQUE);
            CREATE UNIQUE INDEX one_spelling ON tag (lower(name));
        """)
        with pytest.raises(RuntimeError, match="one_spelling"):
            exec(script, {"connection": connection})

        connection.commit()
        assert connection.execute("PRAGMA index_xinfo(one_spelling)").fetchall()


@pytest.mark.parametrize("autocommit", [False, True])
def test_rebuild_stops_before_it_loses_something(empty_nodes: list[str], autocommit: bool) -> None:
    script = recipe()
    if autocommit:
        script = in_autocommit_mode(script)

    with closing(pyrqlite.connect(empty_nodes[0], autocommit=autocommit)) as connection:
        connection.executescript("""
            CREATE TABLE tag (
                id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT UNIQUE, code UNIQUE, parent REFERENCES tag
            );
            CREATE UNIQUE INDEX one_spelling ON tag (lower(name));
            CREATE TRIGGER keep BEFORE DELETE ON tag BEGIN SELECT raise(ABORT, 'keep'); END;
            INSERT INTO tag (name) VALUES ('red');
        """)
        schema = "SELECT * FROM sqlite_schema WHERE tbl_name LIKE '%tag'"
        before = connection.execute(schema).fetchall()

        with pytest.raises(RuntimeError) as raised:
            exec(script, {"connection": connection})
        connection.commit()  # the next line, if the recipe is pasted at a prompt

        assert connection.execute(schema).fetchall() == before
    for lost in ("AUTOINCREMENT", "'code'", "foreign key", "autoindex", "one_spelling", "keep"):
        assert lost in str(raised.value)


def recipe_for(columns: str) -> str:
    """Return the recipe with other columns in the new table."""
    return recipe().replace("(name TEXT PRIMARY KEY)", f"({columns})")


@pytest.mark.filterwarnings("ignore:a write uses the rowid of")
@pytest.mark.parametrize("autocommit", [False, True])
@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("name, note DEFAULT 'keep'", "name, note", "changed_rows"),
        ("name", "name INTEGER", "changed_rows"),
        ("name", "name COLLATE NOCASE UNIQUE ON CONFLICT IGNORE", "lost_rows"),
        ("name REFERENCES word ON DELETE CASCADE", "name REFERENCES word", "DELETE CASCADE"),
        ("name REFERENCES word ON UPDATE SET NULL", "name REFERENCES word", "UPDATE SET NULL"),
    ],
)
def test_rebuild_stops_at_a_difference(
    empty_nodes: list[str], autocommit: bool, old: str, new: str, message: str
) -> None:
    script = in_autocommit_mode(recipe_for(new)) if autocommit else recipe_for(new)

    with closing(pyrqlite.connect(empty_nodes[0], autocommit=autocommit)) as connection:
        connection.executescript(f"""
            CREATE TABLE word (name PRIMARY KEY);
            INSERT INTO word VALUES ('007'), ('a'), ('A');
            CREATE TABLE tag ({old});
            INSERT INTO tag (name) SELECT name FROM word;
        """)
        queries = ["SELECT * FROM sqlite_schema WHERE name NOT GLOB '_py*'", "SELECT * FROM tag"]
        before = [connection.execute(query).fetchall() for query in queries]

        with pytest.raises((pyrqlite.IntegrityError, RuntimeError), match=message):
            exec(script, {"connection": connection})

    with closing(pyrqlite.connect(empty_nodes[0])) as connection:
        assert [connection.execute(query).fetchall() for query in queries] == before


def test_rebuild_makes_an_intended_change(empty_nodes: list[str]) -> None:
    script = recipe_for("name INT UNIQUE").replace("changed = set()", 'changed = {"name"}')

    with closing(pyrqlite.connect(empty_nodes[0])) as connection:
        connection.executescript("CREATE TABLE tag (name UNIQUE); INSERT INTO tag VALUES ('007')")
        exec(script, {"connection": connection})

        assert connection.execute("SELECT name FROM tag").fetchall() == [(7,)]


def test_rebuild_checks_a_row_that_arrives_before_the_commit(empty_nodes: list[str]) -> None:
    insert = "INSERT INTO tag VALUES ('007')"
    script = recipe_for("name INT UNIQUE")
    script = script.replace("connection.commit()", "rival.execute(insert); connection.commit()")

    with (
        closing(pyrqlite.connect(empty_nodes[0])) as connection,
        closing(pyrqlite.connect(empty_nodes[0], autocommit=True, **as_process(1))) as rival,
    ):
        rival.execute("CREATE TABLE tag (name UNIQUE)")
        with pytest.raises(pyrqlite.IntegrityError, match="changed_rows"):
            exec(script, {"connection": connection, "rival": rival, "insert": insert})

        assert rival.execute("SELECT name FROM tag").fetchall() == [("007",)]


def test_rowid_warning_does_not_advise_the_block_that_it_is_in(empty_nodes: list[str]) -> None:
    with closing(pyrqlite.connect(empty_nodes[0])) as connection:
        connection.executescript("CREATE TABLE keyless (name)")
        script = re.sub(r"(?<![a-z])tag(?![a-z])", "keyless", recipe())

        with pytest.warns(pyrqlite.DeterminismWarning, match="-auto-vacuum-int") as caught:
            exec(script, {"connection": connection})

    assert not [warning for warning in caught if "migration()" in str(warning.message)]


def test_column_that_becomes_the_key_keeps_its_values(empty_nodes: list[str]) -> None:
    with closing(pyrqlite.connect(empty_nodes[0])) as connection:
        connection.executescript("CREATE TABLE tag (name INT); INSERT INTO tag VALUES (70), (50)")
        connection.execute("CREATE INDEX by_name ON tag (name)")
        script = recipe().replace("TEXT PRIMARY KEY", "INTEGER PRIMARY KEY")
        script = re.sub("# Create.*", 'before.remove(("index", "by_name"))', script)

        exec(script, {"connection": connection})

        assert connection.execute("SELECT name FROM tag").fetchall() == [(50,), (70,)]


@pytest.mark.parametrize("option", ["", ", content=tag", ", content=''"])
@pytest.mark.parametrize("keeps_rowids", [True, False])
def test_search_after_a_rebuild(empty_nodes: list[str], option: str, keeps_rowids: bool) -> None:
    with closing(pyrqlite.connect(empty_nodes[0])) as connection:
        connection.executescript(f"""
            CREATE TABLE tag (name TEXT UNIQUE);
            INSERT INTO tag (rowid, name) VALUES (2, 'green'), (3, 'blue');
            CREATE VIRTUAL TABLE search USING fts5(name{option});
            INSERT INTO search (rowid, name) SELECT rowid, name FROM tag;
        """)

        if keeps_rowids:
            exec(recipe(), {"connection": connection})
        else:
            exec(recipe().replace("rowid, ", ""), {"connection": connection})
            empty, fill = inline_code(REBUILD, "INSERT INTO search").split("; ")
            if not option:
                with pytest.raises(pyrqlite.OperationalError, match="delete-all"):
                    connection.execute(empty)
                empty = inline_code(REBUILD, "DELETE FROM search")
            connection.execute(empty)
            connection.execute(fill)
            connection.commit()

        query = "SELECT name FROM tag WHERE rowid IN (SELECT rowid FROM search('green'))"
        assert connection.execute(query).fetchall() == [("green",)]


def test_backfill_and_purge_in_batches(nodes: list[str], original: Path) -> None:
    [backfill] = blocks(section("migrations.md", "Backfill in batches"), "python")
    [purge] = blocks(section("migrations.md", "Purge in batches"), "python")
    backfill = backfill[backfill.index('connection.execute("ALTER') : backfill.index("assert ")]
    purge = purge[: purge.index("assert ")]
    setup = [
        "CREATE TABLE event (id INTEGER PRIMARY KEY, day INTEGER)",
        "CREATE TABLE guest (event INTEGER PRIMARY KEY REFERENCES event ON DELETE CASCADE)",
        "WITH n (i) AS (SELECT -1 UNION ALL SELECT i + 1 FROM n WHERE i < 11010)"
        " INSERT INTO event SELECT i, i FROM n",
        "INSERT INTO guest VALUES (-1), (11000)",
    ]

    with closing(pyrqlite.connect(nodes[0], autocommit=True)) as connection:
        for sql in setup:
            connection.execute(sql)

        exec(backfill, {"connection": connection})
        assert connection.execute("SELECT id FROM event WHERE week IS NULL").fetchall() == []
        exec(purge, {"connection": connection})

    in_one_step = [
        "ALTER TABLE event ADD COLUMN week INTEGER",
        "UPDATE event SET week = day / 7",
        "DELETE FROM event WHERE day < 11000",
    ]
    assert_nodes_have(nodes, original, [*setup, *in_one_step])


def follow_repairs(url: str) -> None:
    text = section("backups.md", "Rebuild indexes on expressions")
    [repairs] = blocks(text, "sql")
    names = {
        "place": "customer",
        "lat": "credit",
        "film": "sale",
        "rating": "price",
        "search": "note_search",
    }
    repairs = re.sub(r"\w+", lambda word: names.get(word[0], word[0]), repairs)

    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        connection.executescript(repairs)


def test_repairs_leave_correct_values_alone(nodes: list[str], original: Path) -> None:
    follow_repairs(nodes[0])
    assert_nodes_have(nodes, original)


def test_repairs_correct_wrong_values(empty_nodes: list[str], original: Path) -> None:
    """Another SQLite may have computed a decimal, a stored column and a search index differently."""
    with opened_copy(original) as database:
        database.execute("UPDATE customer SET credit = ? WHERE id = 1", [math.nextafter(9.905, 0)])
        database.execute("INSERT INTO note_search (rowid, body) VALUES (4, 'banana')")

        edit = "UPDATE sqlite_schema SET sql = replace(sql, ?, ?); PRAGMA writable_schema = RESET"
        edit = f"PRAGMA writable_schema = ON; {edit}"
        formulas = ["price * n", "price + n"]
        database.execute(
            f"{edit}; UPDATE sale SET price = price; {edit}", formulas + formulas[::-1]
        )
        database.pragma("journal_mode", "delete")
        damaged = Path(database.filename).read_bytes()

    assert send_once(empty_nodes[0], "POST", "/db/load", damaged).status == 200
    assert contents_of_node(empty_nodes[0]) != contents_of(original)

    follow_repairs(empty_nodes[0])
    assert_nodes_have(empty_nodes, original)
