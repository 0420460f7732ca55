"""`shell` and `load` leave what SQLite leaves after an SQL file, and say where they stopped."""

import io
import json
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite import Connection
from pyrqlite._cli import main
from pyrqlite._plan.determinism.script_definitions import ScriptDefinitions
from pyrqlite._protocol import time_zones
from pyrqlite._sql.schema import Schema
from pyrqlite._transport.file_transfer import Transfer
from pyrqlite.admin._sql_files.script_file import parse_script
from pyrqlite.admin._sql_files.script_indexes import IndexGuards
from pyrqlite.admin._sql_files.script_reader import read_commands
from pyrqlite.admin._sql_files.script_request import pack
from rqlite_embedded import EmbeddedServer, Options
from tests.support.clients import query
from tests.support.meter import count_requests
from tests.support.plain_http import post
from tests.support.servers import RunningServer

Output = pytest.CaptureFixture[str]
Run = Callable[[str | bytes], int]

TOWNS = """
    CREATE TABLE city (id INTEGER PRIMARY KEY, name TEXT);
    CREATE TABLE address (city INTEGER REFERENCES city ON DELETE CASCADE, street TEXT);
    INSERT INTO city VALUES (1, 'Ulm'), (2, 'Bon');
    INSERT INTO address VALUES (1, 'a'), (2, 'b');
"""
CITY = """
    DROP TABLE IF EXISTS "city";
    CREATE TABLE "city" ("id" INTEGER, "name" TEXT, PRIMARY KEY("id"));
    INSERT INTO "city" VALUES (1,'Ulm');
    INSERT INTO "city" VALUES (2,'Bonn');
"""
REBUILD = """
    CREATE TABLE next (id INTEGER PRIMARY KEY, name TEXT NOT NULL);
    INSERT INTO next SELECT * FROM city;
    DROP TABLE city;
    ALTER TABLE next RENAME TO city;
"""
SHOP = """
    CREATE TABLE IF NOT EXISTS "line" ("sale" INTEGER, FOREIGN KEY("sale") REFERENCES "sale"("id"));
    CREATE TABLE IF NOT EXISTS "sale" ("id" INTEGER, PRIMARY KEY("id"));
    INSERT INTO "line" VALUES (1);
    INSERT INTO "sale" VALUES (1);
"""
STARS = "CREATE TABLE star (id INTEGER PRIMARY KEY, name);\n"


def stars(ids: range) -> str:
    return "".join(f"INSERT INTO star VALUES ({n}, 'star {n}');\n" for n in ids)


@pytest.fixture
def db(fk_server: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Connection]:
    monkeypatch.chdir(tmp_path)
    with closing(pyrqlite.connect(fk_server, autocommit=True)) as connection:
        connection.executescript(TOWNS)
        yield connection


@pytest.fixture(params=["shell", "load"])
def run(request: pytest.FixtureRequest, fk_server: str, db: Connection) -> Run:
    def run_file(script: str | bytes) -> int:
        Path("file.sql").write_bytes(script.encode() if isinstance(script, str) else script)
        option = "--file" if request.param == "shell" else "--yes"
        return main([request.param, fk_server, option, "file.sql"])

    return run_file


def contents(connection: Connection | sqlite3.Connection) -> dict[str, list[object]]:
    tables = "SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT GLOB '_pyrqlite*'"
    names = [name for (name,) in connection.execute(tables).fetchall()]
    return {name: list(connection.execute(f"SELECT * FROM {name}")) for name in names}


def in_sqlite(script: str) -> dict[str, list[object]]:
    with closing(sqlite3.connect(":memory:")) as oracle:
        oracle.executescript(TOWNS + script)
        return contents(oracle)


@pytest.mark.main
@pytest.mark.parametrize(
    "script",
    [
        pytest.param(f"BEGIN; {CITY} COMMIT;", id="export of a parent"),
        pytest.param(CITY, id="export without a transaction"),
        pytest.param(f"BEGIN; {REBUILD} COMMIT;", id="rebuild"),
        pytest.param(f"SAVEPOINT a; {REBUILD} RELEASE a;", id="rebuild in a savepoint"),
        pytest.param(f"{REBUILD} VACUUM; {CITY}", id="two rebuilds"),
        pytest.param("ALTER TABLE city RENAME TO old; DROP TABLE old;", id="renamed parent"),
        pytest.param(
            CITY.replace("INSERT", "INSERT OR REPLACE").replace("));", ")); DELETE FROM city;"),
            id="refilled by REPLACE",
        ),
        "BEGIN; INSERT OR FAIL INTO city VALUES (3, 'Hof'); UPDATE OR FAIL city SET name = id; END",
        pytest.param(f"BEGIN; {SHOP} COMMIT;", id="child first"),
        pytest.param(f"BEGIN; {SHOP} {STARS} {stars(range(200))} COMMIT;", id="long export"),
        "BEGIN; INSERT INTO address VALUES (3, 'c'); INSERT INTO city VALUES (3, 'Hof'); END",
        "PRAGMA foreign_keys = off; BEGIN; DELETE FROM city; COMMIT; PRAGMA foreign_keys = on;",
        "BEGIN; PRAGMA foreign_keys = 0; DELETE FROM city; PRAGMA foreign_keys = 1; COMMIT;",
        "PRAGMA foreign_keys = ON; DROP TABLE city;",
        "CREATE TEMP TABLE ids AS SELECT 1; UPDATE city SET name = 'x' WHERE id IN ids;",
        f"{STARS} {stars(range(3))} INSERT INTO star VALUES (9, changes());",
        f"{STARS} BEGIN; {stars(range(3))} ROLLBACK; {stars(range(5, 7))}",
    ],
)
def test_rows_are_those_of_sqlite(run: Run, db: Connection, script: str) -> None:
    assert run(script) == 0

    assert contents(db) == in_sqlite(script)


@pytest.mark.main
@pytest.mark.parametrize(
    "script",
    [
        "{delete}",
        f"{CITY} {{delete}}",
        f"{{delete}} BEGIN; {REBUILD} COMMIT;",
        "CREATE TABLE scratch (a); BEGIN; DROP TABLE scratch; {delete} COMMIT;",
        "BEGIN; INSERT INTO address VALUES (1, 'c'); INSERT INTO city (id) VALUES (3); {delete} END",
        f"CREATE TABLE purge (id); CREATE TRIGGER t AFTER INSERT ON purge BEGIN {{delete}} END; "
        f"{CITY} INSERT INTO purge VALUES (1);",
    ],
)
def test_delete_cascades(run: Run, db: Connection, script: str) -> None:
    assert run(script.format(delete="DELETE FROM city WHERE id = 1;")) == 0

    assert query(db, "SELECT * FROM address") == [(2, "b")]


@pytest.mark.main
@pytest.mark.parametrize(
    "script",
    [
        f"BEGIN; {SHOP} INSERT INTO line VALUES (7); COMMIT;",
        f"{SHOP} INSERT INTO line VALUES (7);",
        f"BEGIN; {CITY} DELETE FROM city WHERE id = 1; COMMIT;",
        "BEGIN; DELETE FROM city WHERE id = 1; PRAGMA foreign_keys = OFF; COMMIT;",
        CITY.replace("(2,'Bonn')", "(3,'Hof')"),
    ],
)
def test_orphan_is_an_error(run: Run, db: Connection, capsys: Output, script: str) -> None:
    assert run(script) == 1

    message = capsys.readouterr().err
    assert "refers to a missing row" in message
    assert "nothing was applied" in message
    assert contents(db) == in_sqlite("")


@pytest.mark.parametrize("ddl", ["", STARS])
def test_older_orphan_does_not_stop_new_rows(run: Run, db: Connection, ddl: str) -> None:
    assert run("PRAGMA foreign_keys = OFF; INSERT INTO address VALUES (9, 'lost');") == 0
    rows = "INSERT INTO address VALUES ({}, 'c'); INSERT INTO city VALUES (3, 'Hof');"
    script = f"BEGIN; {ddl} {rows} END"

    assert run(script.format(4)) == 1
    assert run(script.format(3)) == 0

    assert query(db, "SELECT city FROM address") == [(1,), (2,), (9,), (3,)]


@pytest.mark.main
@pytest.mark.parametrize(
    ("before", "begin", "outcome"),
    [
        ("", "", "the statements before it were applied"),
        ("", "BEGIN;", "nothing was applied"),
        ("DELETE FROM address;", "BEGIN;", "line 1 was rolled back; the statements before it were"),
    ],
)
@pytest.mark.parametrize("count", [3, 2000])
def test_error_names_its_line(
    run: Run, db: Connection, capsys: Output, before: str, begin: str, outcome: str, count: int
) -> None:
    good = f"{STARS}{stars(range(count))}"
    end = "COMMIT;" if begin else ""

    assert run(f"{before}{begin}{good}{stars(range(1))}{stars(range(count, count + 9))}{end}") == 1

    message = capsys.readouterr().err
    assert f"file.sql, line {count + 2}: UNIQUE constraint failed" in message
    assert outcome in message
    assert contents(db) == in_sqlite(before if begin else good)


@pytest.mark.main
@pytest.mark.parametrize(
    ("clause", "insert"), [("", "INSERT OR FAIL"), ("ON CONFLICT FAIL", "INSERT")]
)
def test_fail_keeps_the_rows_before_the_error(
    run: Run, db: Connection, capsys: Output, clause: str, insert: str
) -> None:
    db.execute(f"CREATE TABLE tag (name UNIQUE {clause})")

    assert run(f"{insert} INTO tag VALUES ('a'), ('b'), ('a'), ('c');\nDELETE FROM tag;") == 1

    assert "FAIL keeps any rows" in capsys.readouterr().err
    assert query(db, "SELECT * FROM tag") == [("a",), ("b",)]


def test_fail_stores_no_counter_of_the_node(db: Connection, fk_server: str, capsys: Output) -> None:
    db.execute("CREATE TABLE tag (name UNIQUE)")
    script = """
        INSERT INTO tag VALUES ('a'), ('b');
        INSERT OR FAIL INTO tag VALUES (changes()), ('a');
    """

    assert main(["shell", fk_server, script]) == 1

    assert "rolls back the whole statement" in capsys.readouterr().err
    assert query(db, "SELECT * FROM tag") == [("a",), ("b",)]


@pytest.mark.parametrize(
    "statement", ["ATTACH 'old.db' AS old", "VACUUM INTO 'new.db'", "PRAGMA count_changes = ON"]
)
def test_unsupported_statement_runs_nothing(
    run: Run, db: Connection, capsys: Output, statement: str
) -> None:
    assert run(f"DELETE FROM address;\n{statement};") == 1

    assert "file.sql, line 2: " in capsys.readouterr().err
    assert contents(db) == in_sqlite("")


def test_dump_keeps_the_name_and_other_feeds(run: Run, db: Connection, fk_server: str) -> None:
    with closing(pyrqlite.connect(fk_server, name="towns", autocommit=True)) as named:
        named.execute("UPDATE city SET name = 'Hof'")
    db.admin.track("city")
    resets = "SELECT count(*) FROM _pyrqlite_changes WHERE reset = 'city'"
    before = query(db, resets)

    assert run(f"BEGIN; {STARS}{stars(range(100))} COMMIT;") == 0

    assert query(db, resets) == before
    with (
        closing(pyrqlite.connect(fk_server, name="stars")) as other,
        pytest.raises(pyrqlite.ProgrammingError, match="'towns'"),
    ):
        other.execute("SELECT * FROM star")


@pytest.mark.parametrize("end", [".quit\nDELETE FROM city;", "\x1a", ".exit\r\n", "GO\n/* the end"])
def test_end_of_a_file(run: Run, db: Connection, end: str) -> None:
    script = "BEGIN;\nUPDATE city SET name = name || '!';\nCOMMIT;\n"

    assert run(script + end) == 0

    assert contents(db) == in_sqlite(script)


def test_rolled_back_dump_is_reported(run: Run, db: Connection, capsys: Output) -> None:
    run(f"BEGIN;\n{STARS}ROLLBACK; -- due to errors\n")

    printed = capsys.readouterr()
    assert "line 3: ROLLBACK undoes" in printed.err
    assert "loaded" not in printed.out
    assert contents(db) == in_sqlite("")


def test_unknown_dot_command_runs_nothing(run: Run, db: Connection, capsys: Output) -> None:
    Path("inner.sql").write_text("\n.shell ls\n")

    assert run("DELETE FROM address;\n.read inner.sql\n") == 1

    assert "inner.sql, line 2: .shell is not supported" in capsys.readouterr().err
    assert contents(db) == in_sqlite("")


@pytest.mark.parametrize(
    ("line_end", "written", "stored"),
    [
        ("\r\n", "a\r\nb", "a\nb"),
        ("\r\n", "a\r\r\nb", "a\r\nb"),
        ("\r", "a\rb", "a\nb"),
        ("\n", "a\r\nb\rc", "a\r\nb\rc"),
        ("\n", "Zürich\n.quit\n-- ;\x1a", "Zürich\n.quit\n-- ;\x1a"),
    ],
)
def test_text_arrives_exactly(
    run: Run, db: Connection, line_end: str, written: str, stored: str
) -> None:
    assert run(f"\ufeff-- a note{line_end}UPDATE city SET name = '{written}';{line_end}") == 0

    assert query(db, "SELECT DISTINCT name FROM city") == [(stored,)]


def test_pragmas_that_rqlite_denies_are_skipped(run: Run, db: Connection) -> None:
    pragmas = "PRAGMA auto_vacuum = 2; PRAGMA incremental_vacuum; PRAGMA optimize"
    assert run(f"{pragmas}; {STARS}") == 0
    assert db.execute("PRAGMA auto_vacuum").fetchall() == [(0,)]


def test_mixed_line_ends(run: Run, db: Connection) -> None:
    assert run("BEGIN;\r\nUPDATE city SET name = 'a\r\nb';\nCOMMIT;") == 0

    assert query(db, "SELECT DISTINCT name FROM city") == [("a\nb",)]


@pytest.mark.parametrize("encoding", ["utf-16", "cp1252"])
def test_other_encodings_are_refused(
    run: Run, db: Connection, capsys: Output, encoding: str
) -> None:
    assert run("DELETE FROM address;\nSELECT 'Zürich';".encode(encoding)) == 1

    assert "The usual causes are UTF-16" in capsys.readouterr().err
    assert contents(db) == in_sqlite("")


def test_comment_in_a_code_page(run: Run, db: Connection) -> None:
    header = "--\n-- File generated with SQLiteStudio on sáb fev 24\n--\n".encode("cp1252")

    assert run(header + CITY.encode()) == 0

    assert contents(db) == in_sqlite(CITY)


def test_clock_is_found_among_similar_inserts(db: Connection) -> None:
    dates = ["'2027-01-05'"] * 4 + ["'now'"] + ["'2027-01-05'"] * 4
    rows = [f"INSERT INTO city VALUES ({n}, date({date}));" for n, date in enumerate(dates, 3)]

    with pytest.raises(pyrqlite.NotSupportedError, match="line 5"):
        db.admin.load(io.BytesIO("\n".join(rows).encode()))


def test_clock_and_random_values_go_through_the_driver(run: Run, db: Connection) -> None:
    script = """
        CREATE TABLE account (token DEFAULT (hex(randomblob(8))), made DEFAULT CURRENT_TIMESTAMP);
        INSERT INTO account DEFAULT VALUES; INSERT INTO account DEFAULT VALUES;
    """
    with pytest.raises(pyrqlite.NotSupportedError):
        db.admin.load(io.BytesIO(script.encode()))

    assert run(script) == 0

    assert query(db, "SELECT count(DISTINCT token), count(made) FROM account") == [(2, 2)]


def test_export_of_a_backup(run: Run, db: Connection) -> None:
    db.admin.backup("backup.db")
    db.executescript("DROP TABLE address; DROP TABLE city")
    with closing(sqlite3.connect("backup.db")) as backup:
        lines = [line for line in backup.iterdump() if not line.startswith("PRAGMA")]
    script = "\n".join(lines).replace("CREATE TABLE", "CREATE TABLE IF NOT EXISTS")

    assert run(script) == 0

    assert contents(db) == in_sqlite("")


@pytest.mark.parametrize(
    "text",
    [
        "id,name\n1,Vega\n",
        "SET client_encoding = 'UTF8';\nCREATE TABLE public.star (name text);\n",
        "CREATE TABLE star (id INT AUTO_INCREMENT) ENGINE=InnoDB;",
        "CREATE TABLE star (seen timestamp DEFAULT now());",
        "CREATE TABLE star (name nvarchar(max));",
        "INSERT INTO city VALUES (3 'Hof');",
        "INSERT INTO city VALUES (3, 'Hof'::text);",
        ".shell ls\n",
    ],
)
def test_dry_run_fails(fk_server: str, db: Connection, capsys: Output, text: str) -> None:
    Path("file.sql").write_text(f"DELETE FROM address;\n{text}")

    assert main(["load", fk_server, "file.sql", "--dry-run"]) == 1

    assert "file.sql, line 2: " in capsys.readouterr().err


def test_dry_run_changes_nothing(fk_server: str, db: Connection) -> None:
    Path("file.sql").write_text(f"PRAGMA foreign_keys = OFF; BEGIN; {REBUILD} {SHOP} COMMIT;")

    assert main(["load", fk_server, "file.sql", "--dry-run"]) == 0

    assert contents(db) == in_sqlite("")


def test_file_with_a_finished_journal(fk_server: str, db: Connection) -> None:
    with closing(sqlite3.connect("app.db")) as database:
        database.executescript(f"PRAGMA journal_mode = PERSIST; {STARS}")
    assert Path("app.db-journal").stat().st_size

    db.admin.load("app.db")

    assert contents(db) == {"star": []}


def test_dump_is_one_request_of_short_statements(db: Connection) -> None:
    """A node copies the rest of a wire statement after each of its SQL statements."""
    steps = parse_script(read_commands(io.BytesIO(stars(range(5000)).encode()), "dump")).steps
    guards = IndexGuards(ScriptDefinitions(Schema()))
    for merges_rows in (False, True):
        chunks = pack(steps, guards, merges_rows=merges_rows)
        assert max(chunk.sql.count(";") for chunk in chunks) < 50
    sent = count_requests(db)

    db.admin.load(io.BytesIO(f"BEGIN; {STARS}{stars(range(5000))} COMMIT;".encode()))

    assert len(sent.paths) < 15
    assert query(db, "SELECT count(*) FROM star") == [(5000,)]


ACTION_KEYS = {
    "renamed parent": "ALTER TABLE city RENAME TO town; DELETE FROM town WHERE id = 1;",
    "second key without an action": """
        ALTER TABLE address ADD former REFERENCES city; DELETE FROM city WHERE id = 1;
    """,
    "new table that replaces": """
        CREATE TABLE tag (id INTEGER PRIMARY KEY ON CONFLICT REPLACE);
        CREATE TABLE label (tag REFERENCES tag ON DELETE CASCADE);
        INSERT INTO tag VALUES (1); INSERT INTO label VALUES (1); INSERT INTO tag VALUES (1);
    """,
    "stored table that replaces": """
        INSERT INTO sign VALUES (1); INSERT INTO zone VALUES (1);
    """,
}
ZONES = """
    CREATE TABLE zone (id INTEGER PRIMARY KEY ON CONFLICT REPLACE);
    CREATE TABLE sign (zone REFERENCES zone ON DELETE CASCADE);
    INSERT INTO zone VALUES (1);
"""


@pytest.mark.parametrize("name", ACTION_KEYS)
def test_action_runs_although_a_child_precedes_its_parent(
    run: Run, db: Connection, name: str
) -> None:
    db.executescript(ZONES)
    script = f"""
        BEGIN;
        CREATE TABLE staff (id INTEGER PRIMARY KEY, boss REFERENCES staff);
        INSERT INTO staff VALUES (1, NULL);
        {ACTION_KEYS[name]}
        COMMIT;
    """

    assert run(script) == 0

    assert contents(db) == in_sqlite(f"{ZONES} PRAGMA foreign_keys = ON; {script}")


@pytest.mark.parametrize("statement", ["VACUUM", "PRAGMA foreign_keys = ON"])
def test_statement_that_needs_autocommit_follows_an_export(
    run: Run, db: Connection, statement: str
) -> None:
    script = f"{CITY} {statement}; DELETE FROM city WHERE id = 1; SELECT 1;"

    assert run(script) == 0

    assert query(db, "SELECT * FROM city") == [(2, "Bonn")]
    assert query(db, "SELECT * FROM address") == [(2, "b")]


def test_rolled_back_export_is_not_checked(run: Run, db: Connection) -> None:
    assert run(f"BEGIN; {CITY.replace('(2,', '(3,')} ROLLBACK; {STARS}") == 0

    assert contents(db) == in_sqlite(STARS)


def test_off_at_the_start_of_a_transaction_allows_orphans(run: Run, db: Connection) -> None:
    script = "BEGIN; PRAGMA foreign_keys = OFF; DELETE FROM city WHERE id = 1; COMMIT;"
    script += "DELETE FROM city;"

    assert run(script) == 0

    assert contents(db) == in_sqlite(script)


def test_load_does_not_rely_on_ddl_that_was_rolled_back(db: Connection) -> None:
    db.execute("CREATE TABLE token (id, value DEFAULT (random()))")
    script = """
        BEGIN; DROP TABLE token; CREATE TABLE token (id, value); ROLLBACK;
        INSERT INTO token (id) VALUES (1);
    """

    with pytest.raises(pyrqlite.NotSupportedError, match="ROLLBACK of DDL"):
        db.admin.load(io.BytesIO(script.encode()))

    assert query(db, "SELECT * FROM token") == []


@pytest.mark.filterwarnings("ignore:.*ROLLBACK undoes")
def test_load_follows_ddl_after_a_rollback_of_rows(db: Connection) -> None:
    script = f"BEGIN; DELETE FROM address; ROLLBACK; {STARS} {stars(range(2))}"

    db.admin.load(io.BytesIO(script.encode()))

    assert contents(db) == in_sqlite(script)


def test_load_refuses_a_write_whose_trigger_needs_random_values(db: Connection) -> None:
    db.execute(
        "CREATE TRIGGER roll AFTER INSERT ON city BEGIN UPDATE city SET name = random(); END"
    )

    with pytest.raises(pyrqlite.NotSupportedError, match="clock or random values"):
        db.admin.load(io.BytesIO(b"INSERT INTO city VALUES (3, 'Hof');"))

    assert contents(db) == in_sqlite("")


def test_loaded_file_starts_without_a_last_rowid(db: Connection) -> None:
    db.execute("INSERT INTO city VALUES (77, 'Hof')")

    db.admin.load(io.BytesIO(b"UPDATE city SET name = last_insert_rowid() WHERE id = 1;"))

    assert query(db, "SELECT name FROM city WHERE id = 1") == [("0",)]


@pytest.mark.parametrize(
    ("count", "note"),
    [(1, "file.sql, line 1: stopped ("), (150, "file.sql may have been applied")],
    ids=["statements", "dump"],
)
def test_interrupt_says_what_may_be_applied(
    db: Connection,
    fk_server: str,
    monkeypatch: pytest.MonkeyPatch,
    capsys: Output,
    count: int,
    note: str,
) -> None:
    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt

    Path("file.sql").write_text(STARS + stars(range(count)))
    monkeypatch.setattr(Transfer, "send", interrupt)
    if count == 1:
        monkeypatch.setattr(Connection, "execute", interrupt)

    assert main(["shell", fk_server, "--file", "file.sql"]) != 0

    assert note in capsys.readouterr().err


def test_rows_are_checked_singly_after_the_file_turns_keys_on(server: RunningServer) -> None:
    script = b"""
        PRAGMA foreign_keys = ON;
        CREATE TABLE staff (id INTEGER PRIMARY KEY, boss REFERENCES staff);
        INSERT INTO staff VALUES (1, 1);
        INSERT INTO staff VALUES (2, 1);
        INSERT INTO staff VALUES (3, 4);
        INSERT INTO staff VALUES (4, 1);
    """
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        with pytest.raises(pyrqlite.IntegrityError, match="FOREIGN KEY"):
            connection.admin.load(io.BytesIO(script))

        assert query(connection, "SELECT id FROM staff") == [(1,), (2,)]


def test_changes_counts_the_last_of_many_loaded_inserts(db: Connection) -> None:
    script = f"{STARS} {stars(range(9))} UPDATE city SET name = changes();"

    db.admin.load(io.BytesIO(script.encode()))

    assert contents(db) == in_sqlite(script)


def test_unfinished_comment_does_not_swallow_the_commit(run: Run, db: Connection) -> None:
    script = f"{CITY} CREATE INDEX by_name ON city (name) /* an unfinished note"

    assert run(script) == 0

    assert contents(db) == in_sqlite(script)
    assert query(db, "SELECT name FROM sqlite_schema WHERE name = 'by_name'") == [("by_name",)]


def test_load_refuses_a_file_that_ends_inside_a_string(db: Connection) -> None:
    script = b"DELETE FROM address;\nINSERT INTO city VALUES (3, 'Ho"

    with pytest.raises(pyrqlite.ProgrammingError, match=r"line 2: .* may be truncated"):
        db.admin.load(io.BytesIO(script))

    assert contents(db) == in_sqlite("")


def test_counter_is_not_stale_after_a_dump(db: Connection, fk_server: str, capsys: Output) -> None:
    Path("file.sql").write_text(f"{STARS}{stars(range(150))}SELECT last_insert_rowid();")

    assert main(["shell", fk_server, "--file", "file.sql"]) == 1

    assert "last_insert_rowid" in capsys.readouterr().err
    assert query(db, "SELECT count(*) FROM star") == [(150,)]


def test_reading_the_foreign_key_setting_does_not_choose_it(run, db):
    script = f"PRAGMA foreign_keys; {CITY}"

    assert run(script) == 0

    assert contents(db) == in_sqlite(script)


def test_stray_commit_does_not_skip_the_check_of_an_export(run, db):
    assert run(f"{CITY.replace('(2,', '(3,')} COMMIT;") == 1

    assert contents(db) == in_sqlite("")


def test_statements_before_a_malformed_pragma_are_applied(db, fk_server, capsys):
    assert main(["shell", fk_server, "DELETE FROM address;\nPRAGMA user_version = ;"]) == 1

    assert "line 2: " in capsys.readouterr().err
    assert contents(db) == in_sqlite("DELETE FROM address")


@pytest.mark.parametrize(
    "script", ["PRAGMA foreign_keys = ON; DROP TABLE city;", "PRAGMA foreign_keys = ON;"]
)
def test_settings_precede_the_single_transaction(db, fk_server, script):
    assert main(["shell", fk_server, "--single-transaction", f".headers on\n{script}"]) == 0

    assert contents(db) == in_sqlite(script)


def test_dry_run_accepts_dot_commands(db, fk_server):
    Path("file.sql").write_text(".headers on\nDELETE FROM address;")

    assert main(["load", fk_server, "file.sql", "--dry-run"]) == 0


def test_dry_run_names_the_line_of_a_wrong_placeholder(db, fk_server, capsys):
    Path("file.sql").write_text("DELETE FROM address;\nSELECT ?0;")

    assert main(["load", fk_server, "file.sql", "--dry-run"]) == 1

    assert "file.sql, line 2: variable number" in capsys.readouterr().err


def test_load_skips_settings_that_change_nothing(db):
    script = f"PRAGMA encoding = 'UTF-16'; PRAGMA recursive_triggers = OFF; {STARS}"

    db.admin.load(io.BytesIO(script.encode()))

    assert contents(db) == in_sqlite(script)


def test_load_ignores_a_trigger_that_only_a_cascade_fires(db):
    db.execute(
        "CREATE TRIGGER roll AFTER DELETE ON address BEGIN UPDATE city SET name = random(); END"
    )
    script = "PRAGMA foreign_keys = OFF; PRAGMA foreign_keys; DELETE FROM city;"

    with pytest.raises(pyrqlite.NotSupportedError, match="clock or random values"):
        db.admin.load(io.BytesIO(script.replace("OFF", "ON").encode()))
    db.admin.load(io.BytesIO(script.encode()))

    assert contents(db) == in_sqlite(script)


def test_load_refuses_a_default_after_ddl_that_it_cannot_follow(db):
    script = b"""
        CREATE TABLE names AS SELECT name FROM sqlite_schema;
        CREATE TABLE token (id, value DEFAULT (random()));
        INSERT INTO token (id) VALUES (1);
    """

    with pytest.raises(pyrqlite.NotSupportedError, match="cannot follow the file's DDL"):
        db.admin.load(io.BytesIO(script))

    assert contents(db) == in_sqlite("")


def test_trigger_in_a_load_sees_no_earlier_rowid(db):
    db.executescript("""
        CREATE TRIGGER mark AFTER DELETE ON address BEGIN
            INSERT OR IGNORE INTO city VALUES (old.city, '');
            UPDATE city SET name = last_insert_rowid() WHERE id = old.city;
        END;
        INSERT INTO city VALUES (77, 'Hof');
    """)

    db.admin.load(io.BytesIO(b"DELETE FROM address WHERE city = 1;"))

    assert query(db, "SELECT name FROM city WHERE id = 1") == [("0",)]


def test_load_refuses_local_time_in_another_zone(db, monkeypatch):
    db.execute("""
        CREATE TRIGGER stamp AFTER DELETE ON address
        BEGIN UPDATE city SET name = datetime(0, 'unixepoch', 'localtime'); END
    """)
    monkeypatch.setattr(time_zones, "_own_zone", lambda *_: time_zones.Zone("UTC+13:07", 0))
    script = b"DELETE FROM address;"

    with pytest.raises(pyrqlite.NotSupportedError, match="time zone"):
        db.admin.load(io.BytesIO(script))

    assert contents(db) == in_sqlite("")


@pytest.mark.parametrize(
    ("fk", "stored", "script", "addresses"),
    [
        pytest.param(False, "", TOWNS + CITY.replace("(2,", "(3,"), [1, 2], id="orphan"),
        pytest.param(True, TOWNS, "DROP TABLE city;", [1, 2], id="parent"),
        pytest.param(True, TOWNS, f"{SHOP} DELETE FROM city WHERE id = 1;", [2], id="cascade"),
    ],
)
def test_load_by_a_user_who_cannot_read(tmp_path, fk, stored, script, addresses):
    """The driver knows neither the stored foreign keys nor the -fk flag."""
    users = [
        {"username": "loader", "password": "p", "perms": ["load", "execute"]},
        {"username": "owner", "password": "p", "perms": ["all"]},
    ]
    (tmp_path / "users").write_text(json.dumps(users))

    with (
        EmbeddedServer(None, Options(auth=str(tmp_path / "users"), fk=fk)) as server,
        closing(pyrqlite.connect(server.url, user="loader", password="p")) as loader,
        closing(pyrqlite.connect(server.url, user="owner", password="p")) as owner,
    ):
        owner.executescript(stored)
        loader.admin.load(io.BytesIO(script.encode()))

        assert [city for (city,) in query(owner, "SELECT city FROM address")] == addresses


def test_line_ends_inside_one_statement_say_nothing_of_the_file(run, db):
    assert run("CREATE TABLE star (\r\nname);\nUPDATE city SET name = 'a\r\nb';\n") == 0

    assert query(db, "SELECT DISTINCT name FROM city") == [("a\r\nb",)]


@pytest.mark.parametrize(
    "script",
    [
        "CREATE TEMP TABLE city (id UNIQUE, name); INSERT OR FAIL INTO city VALUES (3, ''), (3, '')",
        "CREATE TEMP TABLE ids (id); INSERT OR FAIL INTO city VALUES (3, ''), (3, '')",
        "INSERT OR FAIL INTO city VALUES (3, random()), (3, '')",
    ],
)
def test_fail_is_not_repeated_where_the_nodes_could_differ(db, fk_server, capsys, script):
    assert main(["shell", fk_server, script]) == 1

    assert "was not loaded" not in capsys.readouterr().err
    assert contents(db) == in_sqlite("")


@pytest.mark.parametrize(
    ("script", "outcome"),
    [
        ("SELECT 1", "nothing was applied"),
        ("DELETE FROM city RETURNING id", "it may still be applied"),
        ("BEGIN; DELETE FROM city RETURNING id; COMMIT", "nothing was applied"),
    ],
)
def test_only_an_interrupted_write_may_be_applied(
    db, fk_server, monkeypatch, capsys, script, outcome
):
    def interrupt(*_):
        raise KeyboardInterrupt

    monkeypatch.setattr(pyrqlite.Cursor, "stream", interrupt)

    assert main(["shell", fk_server, script]) != 0

    assert f"stopped ({outcome}" in capsys.readouterr().err


def test_load_follows_a_default_after_a_rollback_of_rows(db):
    script = """
        BEGIN; DELETE FROM address; ROLLBACK;
        CREATE TABLE token (id, value DEFAULT (random()));
        INSERT INTO token (id, value) VALUES (1, 2);
    """

    db.admin.load(io.BytesIO(script.encode()))

    assert contents(db) == in_sqlite(script)


def test_orphan_in_a_renamed_table_is_an_error(run, db, capsys):
    script = f"""
        {SHOP} DROP TABLE line; CREATE TABLE note (sale REFERENCES sale); DROP TABLE sale;
        CREATE TABLE next (city REFERENCES city); INSERT INTO next VALUES (9);
        ALTER TABLE next RENAME TO visit;
    """

    assert run(script) == 1

    assert "a row of visit refers to a missing row" in capsys.readouterr().err
    assert contents(db) == in_sqlite("")


def test_deferred_keys_are_not_described_as_switched_off(run, db, capsys):
    assert run("INSERT INTO address VALUES (4, 'c'); INSERT INTO city VALUES (3, 'Hof');") == 1

    message = capsys.readouterr().err
    assert "FOREIGN KEY" in message
    assert "without foreign key actions" not in message


def test_export_ends_at_a_tuning_pragma(db, fk_server):
    script = f"{CITY} PRAGMA synchronous = OFF; INSERT INTO missing VALUES (1);"

    assert main(["shell", fk_server, script]) == 1

    assert contents(db) == in_sqlite(CITY)


def test_pragma_after_an_error_does_not_run(run, db):
    assert run("DELETE FROM missing; PRAGMA user_version = 5;") == 1

    assert query(db, "PRAGMA user_version") == [(0,)]


def test_changes_counts_one_insert_without_foreign_keys(db):
    script = f"PRAGMA foreign_keys = OFF; BEGIN; {STARS} {stars(range(9))}"
    script += "UPDATE city SET name = changes(); COMMIT;"

    db.admin.load(io.BytesIO(script.encode()))

    assert contents(db) == in_sqlite(script)


def test_load_that_would_choose_a_random_key_applies_nothing(db):
    db.execute("INSERT INTO city VALUES (9223372036854775807, 'Last')")
    before = contents(db)

    with pytest.raises(pyrqlite.DatabaseError, match=r"\(nothing was applied\)"):
        db.admin.load(io.BytesIO(b"DELETE FROM address; INSERT INTO city (name) VALUES ('Hof');"))

    assert contents(db) == before


def test_commit_ends_its_savepoints_in_a_single_transaction(db, fk_server, capsys):
    script = "BEGIN; SAVEPOINT a; DELETE FROM address; COMMIT; ROLLBACK TO a;"

    assert main(["shell", fk_server, "--single-transaction", script]) == 1

    assert "no such savepoint" in capsys.readouterr().err


def test_load_sees_the_ddl_of_another_program(db, fk_server):
    db.execute("UPDATE city SET name = 'Hof'")
    post(fk_server, "/db/execute", ["CREATE TABLE token (id, value DEFAULT (random()))"])

    with pytest.raises(pyrqlite.NotSupportedError, match="clock or random values"):
        db.admin.load(io.BytesIO(b"INSERT INTO token (id) VALUES (1);"))


def test_shell_sees_the_foreign_key_of_another_program(db, fk_server):
    db.executescript(STARS + stars(range(1)))
    planets = "CREATE TABLE planet (star REFERENCES star ON DELETE CASCADE)"
    post(fk_server, "/db/execute", [planets, "INSERT INTO planet VALUES (0)"])

    assert main(["shell", fk_server, "DROP TABLE star"]) == 0

    assert query(db, "SELECT * FROM planet") == [(0,)]


def test_fail_is_found_in_a_table_that_the_file_creates(db):
    script = b"CREATE TABLE tag (name UNIQUE ON CONFLICT FAIL); INSERT INTO tag VALUES (1), (1);"

    with pytest.raises(pyrqlite.IntegrityError, match="FAIL keeps any rows"):
        db.admin.load(io.BytesIO(script))

    assert query(db, "SELECT * FROM tag") == [(1,)]
