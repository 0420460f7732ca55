"""Shadow tables cannot be changed, unless the same script, file or transaction has created them.

The writes here match no row, and the triggers never fire.
"""

import sqlite3
from contextlib import closing

import pytest
import sqlalchemy
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext

import pyrqlite
from pyrqlite._cli import main
from pyrqlite._plan.fatal_codes.shadow_writes import ShadowTables
from pyrqlite.admin import check
from tests.integration.driver.full_text.documents import (
    DOCUMENTS,
    by_file,
    by_script,
    by_transaction,
    one_by_one,
)
from tests.support.clients import query
from tests.support.meter import count_requests
from tests.support.plain_http import post

OTHERS = """
CREATE VIRTUAL TABLE place USING rtree(id, low, high);
CREATE VIRTUAL TABLE old USING fts4(body);
CREATE TABLE search_content (note);
CREATE TABLE doc_data (note);
CREATE TABLE indirect (note);
CREATE TRIGGER indirect AFTER INSERT ON indirect BEGIN DELETE FROM place_rowid WHERE 0; END;
"""
IDLE_TRIGGER = "CREATE TRIGGER idle AFTER DELETE ON search_config WHEN 0 BEGIN SELECT 1; END"


@pytest.fixture
def schema_script():
    return DOCUMENTS + OTHERS


TOGETHER = [by_transaction, by_script, by_file]


@pytest.mark.parametrize("run", [one_by_one, *TOGETHER])
def test_changes_are_refused(connect, run):
    changes = [
        ["DELETE FROM Search_Docsize WHERE 0"],
        ["UPDATE old_segdir SET level = level WHERE 0"],
        ["INSERT INTO indirect SELECT 1 WHERE 0"],
        ["ALTER TABLE search_idx DROP COLUMN missing"],
        ["DROP TABLE missing.place_parent"],
        [IDLE_TRIGGER],
        ["CREATE VIRTUAL TABLE IF NOT EXISTS old USING fts4(body)", "DELETE FROM old_stat WHERE 0"],
        ["ALTER TABLE old RENAME TO older", "DELETE FROM older_content WHERE 0"],
    ]
    for process, statements in enumerate(changes, 1):
        with pytest.raises(pyrqlite.OperationalError, match="may not be modified, because"):
            run(connect(autocommit=True, process=process), statements)


@pytest.mark.parametrize("run", [one_by_one, *TOGETHER])
def test_tables_with_similar_names_are_ordinary(other, run):
    statements = ["INSERT INTO search_content VALUES (1)", "ALTER TABLE doc_data ADD more"]
    run(other, [*statements, "DROP TABLE doc_data"])

    assert query(other, "SELECT * FROM search_content") == [(1,)]


@pytest.mark.parametrize("run", TOGETHER)
def test_the_creator_of_a_table_may_fill_its_shadows(other, run):
    statements = ["DROP TABLE old", "DROP TABLE IF EXISTS old_stat"]
    statements += ("CREATE VIRTUAL TABLE old USING fts4(body)", "DELETE FROM old_stat WHERE 0")
    run(other, [*statements, "INSERT INTO old VALUES ('tea')"])

    assert query(other, "SELECT body FROM old WHERE old MATCH 'tea'") == [("tea",)]


@pytest.mark.parametrize("run", [one_by_one, by_file])
def test_an_undone_drop_allows_nothing(other, run):
    statements = ["BEGIN", "SAVEPOINT s", "DROP TABLE old", "ROLLBACK TO s"]
    with pytest.raises(pyrqlite.OperationalError, match="may not be modified"):
        run(other, [*statements, "DELETE FROM old_stat WHERE 0", "COMMIT"])


@pytest.mark.parametrize(
    "before", [[], ["BEGIN", "INSERT INTO log VALUES (1)"], ["BEGIN", "CREATE TABLE own (a)"]]
)
def test_another_clients_new_index_is_protected(connect, other, before):
    one_by_one(other, ["SELECT * FROM doc", *before])
    connect(autocommit=True, process=1).execute("CREATE VIRTUAL TABLE new USING fts5(body)")

    with pytest.raises(pyrqlite.OperationalError, match="may not be modified"):
        other.execute(IDLE_TRIGGER.replace("search", "new"))


def test_a_known_ordinary_table_costs_no_request(other):
    def requests(name):
        other.execute("INSERT INTO log VALUES (1)")
        transport.requests.clear()
        other.execute(f"CREATE TRIGGER {name} AFTER DELETE ON {name} BEGIN SELECT 1; END")
        return transport.paths

    transport = count_requests(other)
    assert requests("doc_data") == requests("log")


def test_a_write_after_ddl_does_not_examine_all_earlier_writes(client, monkeypatch):
    examined = []
    monkeypatch.setattr(ShadowTables, "add", lambda *arguments: examined.append(arguments))

    client.execute("CREATE TABLE user_data (id INTEGER PRIMARY KEY)")
    for key in range(50):
        client.execute("INSERT INTO user_data VALUES (?)", [key])

    assert len(examined) <= 2 * 50


def test_the_shadows_of_a_transactions_own_index_cost_no_request(other):
    def requests(name):
        other.execute("BEGIN")
        other.execute("CREATE VIRTUAL TABLE new USING fts5(body)")
        transport.requests.clear()
        other.execute(f"DROP TABLE IF EXISTS {name}")
        paths = transport.paths
        other.execute("ROLLBACK")
        return paths

    transport = count_requests(other)
    assert requests("new_stat") == requests("new_other")


def test_check_reports_a_trigger(other, server):
    post(server.url, "/db/execute", [IDLE_TRIGGER])

    [finding] = [error for error in check(server.url).errors if error.kind == "shadow-trigger"]
    assert "idle is on search_config" in finding.problem

    other.execute(finding.remedy.split("`")[1])
    assert "shadow-trigger" not in [
        found.kind for found in check(server.url, probes=False).findings
    ]


@pytest.mark.parametrize("suffix", ["db", "sql"])
def test_load_reports_a_trigger(server, tmp_path, capsys, suffix):
    script = f"CREATE VIRTUAL TABLE search USING fts5(body); {IDLE_TRIGGER};"
    path = tmp_path / f"file.{suffix}"
    if suffix == "sql":
        path.write_text(script)
    else:
        with closing(sqlite3.connect(path)) as file:
            file.executescript(script)

    main(["load", server.url, str(path), "--yes"])

    assert "The trigger idle is on search_config" in capsys.readouterr().out


@pytest.fixture
def engine(server, other):
    other.execute("DROP TABLE indirect")
    engine = sqlalchemy.create_engine(server.url.replace("http", "sqlite+rqlite"))
    yield engine
    engine.dispose()


def test_sqlalchemy_empties_and_drops_all_tables(engine, other):
    other.executescript("INSERT INTO place VALUES (1, 2, 3); INSERT INTO old VALUES ('tea')")
    metadata = sqlalchemy.MetaData()
    metadata.reflect(engine)
    assert set(metadata.tables) == {
        "doc",
        "log",
        "search",
        "place",
        "old",
        "search_content",
        "doc_data",
    }

    with engine.begin() as connection:
        for table in reversed(metadata.sorted_tables):
            connection.execute(table.delete())

    for name in metadata.tables:
        assert query(other, f"SELECT count(*) FROM {name}") == [(0,)]
    assert query(other, "SELECT rowid FROM search('tea')") == []

    metadata.drop_all(engine)
    assert sqlalchemy.inspect(engine).get_table_names() == []


def test_sqlalchemy_empties_an_index_without_triggers_before_its_content(engine, other):
    other.executescript("""
        CREATE TABLE page (body); INSERT INTO page VALUES ('tea');
        CREATE VIRTUAL TABLE early USING fts4(body, content=page);
        CREATE VIRTUAL TABLE page_fts USING fts5(body, content=page);
        INSERT INTO early (early) VALUES ('rebuild');
        INSERT INTO page_fts (page_fts) VALUES ('rebuild');
    """)
    metadata = sqlalchemy.MetaData()
    metadata.reflect(engine)

    with engine.begin() as connection:
        for table in reversed(metadata.sorted_tables):
            connection.execute(table.delete())

    for index in ("early", "page_fts"):
        assert query(other, f"SELECT rowid FROM {index} WHERE {index} MATCH 'tea'") == []


def test_alembic_leaves_shadow_tables_alone(engine):
    with engine.connect() as connection:
        changes = compare_metadata(MigrationContext.configure(connection), sqlalchemy.MetaData())

    dropped = {change[1].name for change in changes if change[0] == "remove_table"}
    assert dropped == {"doc", "log", "search", "place", "old", "search_content", "doc_data"}
