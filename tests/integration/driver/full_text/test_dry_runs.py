"""What a transaction sends to the Raft log beside a full-text table, and where that stops."""

import json
import re

import pytest

import pyrqlite
from pyrqlite._database.delivery.dry_run import dry_run
from pyrqlite._database.schema_loader import current_schema
from pyrqlite._plan.binding.system_table_names import PREAMBLE
from pyrqlite._plan.conflicts.schema_fingerprint import fingerprint
from pyrqlite._transport.sans_io import NotSent, ResponseLost
from tests.integration.driver.full_text.documents import RANKS, Logged, by_file, by_script
from tests.support.clients import query
from tests.support.meter import count_requests
from tests.support.plain_http import post

pytestmark = pytest.mark.main

SEARCH = "SELECT rowid, body FROM search('tea') ORDER BY rank"
LATER = [
    "INSERT INTO log VALUES (1)",
    "WITH one AS (SELECT 1) INSERT INTO log SELECT * FROM one",
    "/* a comment */ SELECT count(*) FROM log",
    "WITH one AS (SELECT 1) SELECT * FROM one",
    f"{PREAMBLE}DELETE FROM log RETURNING value",
]


def results_of(connection, statements):
    session = connection._session
    expected = fingerprint(connection._run(current_schema(session)), frozenset(["doc"]))
    flow = dry_run(session, statements, reason="", ends_at_error=False, expected=expected)
    return connection._run(flow).results


def test_nothing_runs_after_an_error_that_ends_the_transaction(other):
    results = results_of(other, ["UPDATE OR ROLLBACK doc SET slug = 1", *LATER])

    assert all("DROP VIEW" in result.error for result in results[1:])
    assert len(results) == len(LATER) + 1
    assert [result.error for result in results_of(other, LATER)] == [None] * len(LATER)


def test_a_dry_run_continues_after_other_errors(other):
    failed, *results = results_of(other, ["UPDATE doc SET slug = 1", *LATER])

    assert "UNIQUE" in failed.error
    assert [result.rows_affected for result in results[:2]] == [1, 1]
    assert [result.values for result in results[2:]] == [[[2]], [[1]], [[1], [1]]]


def test_nothing_runs_with_a_stale_schema(client, server):
    client.execute("UPDATE doc SET body = 'tea' WHERE id = 3")
    trigger = "CREATE TRIGGER new AFTER UPDATE ON doc BEGIN SELECT RAISE(ABORT, 'it has run'); END"
    post(server.url, "/db/execute", [trigger])
    transport = count_requests(client)

    with pytest.raises(pyrqlite.SerializationError, match="changed the schema"):
        client.execute("SELECT rowid FROM search('tea')")

    [request] = [sent for sent in transport.requests if sent.path == "/db/request"]
    assert "it has run" not in str(post(server.url, "/db/request", json.loads(request.body)))


@pytest.mark.parametrize("is_first", [False, True])
def test_a_statement_is_planned_again_for_a_new_view(client, other, server, is_first):
    other.execute("CREATE TABLE shown (value)")
    query(other, "SELECT * FROM shown")
    if not is_first:
        client.execute("UPDATE doc SET body = 'tea' WHERE id = 3")
    post(server.url, "/db/execute", ["DROP TABLE shown", "CREATE VIEW shown AS SELECT 7 AS value"])

    source = "SELECT value + count(*) FROM shown, search('tea')"
    if is_first:
        assert query(client, f"INSERT INTO log {source} RETURNING value") == [(9,)]
    else:
        assert query(client, source) == [(10,)]
    client.commit()


@pytest.mark.parametrize("change", ["CREATE TABLE unrelated (a)", "track"])
def test_other_ddl_is_no_conflict(client, connect, change):
    client.execute("UPDATE doc SET body = 'tea' WHERE id = 3")
    rival = connect(autocommit=True, process=1)
    if change == "track":
        rival.admin.track()
    else:
        rival.execute(change)

    assert len(query(client, SEARCH)) == 3
    client.commit()


@pytest.mark.parametrize("moment", range(4))
@pytest.mark.parametrize("isolation", ["implicit", "explicit"])
def test_a_correct_program_that_loses_a_race_conflicts(connect, other, moment, isolation):
    other.executescript("""
        CREATE TABLE note (id INTEGER PRIMARY KEY, body); INSERT INTO note VALUES (1, 'a b c');
        CREATE VIRTUAL TABLE notes USING fts5(body, content=note, content_rowid=id);
        INSERT INTO notes (notes) VALUES ('rebuild');
    """)

    def edit(connection, body):
        [(old,)] = query(connection, "SELECT body FROM note")
        yield
        connection.execute("INSERT INTO notes (notes, rowid, body) VALUES ('delete', 1, ?)", [old])
        yield
        connection.execute("UPDATE note SET body = ?", [body])
        connection.execute("INSERT INTO notes (rowid, body) VALUES (1, ?)", [body])
        yield
        query(connection, "SELECT rank FROM notes(?)", body)
        yield
        connection.commit()

    client = connect()
    if isolation == "explicit":
        client.execute("BEGIN")
    steps = edit(client, "loser")
    for _ in range(moment + 1):
        next(steps)
    list(edit(connect(process=1), "winner"))

    with pytest.raises(pyrqlite.SerializationError):
        list(steps)
    client.rollback()
    assert query(other, "SELECT body FROM notes('winner OR loser')") == [("winner",)]


def test_a_search_of_unwritten_tables_stays_out_of_the_log(client, fake_clock):
    fake_clock.be_slow()
    logged = Logged(client)

    client.execute("INSERT INTO log VALUES (1)")
    assert len(query(client, SEARCH)) == 2
    with pytest.raises(pyrqlite.DatabaseError, match="no such column"):
        client.execute("SELECT rowid FROM search('no: column')")
    client.commit()

    assert not any("search(" in text for text in logged.requests)


def test_such_a_search_is_still_validated(client, other):
    client.execute("INSERT INTO log VALUES (1)")
    query(client, RANKS)
    other.execute("UPDATE doc SET body = 'tea' WHERE id = 3")

    with pytest.raises(pyrqlite.SerializationError):
        client.commit()


def test_every_logged_search_checks_its_hits(client):
    logged = Logged(client)

    client.execute("DELETE FROM doc WHERE id = 1")
    cursor = client.execute("SELECT (SELECT max(body) FROM search('tea'))")
    client.commit()

    assert cursor.description[0][0] == "(SELECT max(body) FROM search('tea'))"
    assert cursor.fetchall() == [("black tea leaves",)]
    searches = [text for text in logged.requests if "max(body)" in text]
    assert len(searches) == 2  # the query, and its validation
    assert all("_pyrqlite_hit" in text for text in searches)


@pytest.mark.parametrize("join", ["JOIN doc USING (body)", "NATURAL JOIN doc"])
def test_a_join_on_a_column_checks_its_hits(other, join):
    logged = Logged(other)

    other.execute(f"INSERT INTO log SELECT count(*) FROM search('tea') {join}")

    assert "_pyrqlite_hit" in logged.requests[-1]


@pytest.mark.parametrize(
    ("sql", "parameters", "checked"),
    [
        ("search MATCH ? AND ? AND rowid = ?", ("tea", 7, 2), "?3"),
        ("search MATCH :word AND :x AND :id = rowid", {"word": "tea", "x": 7, "id": 2}, "?3"),
        ("search MATCH 'tea' AND search.rowid = wanted.id", (), "wanted.id"),
        ("search MATCH 'tea' AND (rowid = 2 OR rowid = 9)", (), None),
    ],
)
def test_a_search_for_one_row_checks_only_that_hit(client, sql, parameters, checked):
    logged = Logged(client)
    search = f"SELECT (SELECT body FROM search WHERE {sql}) FROM (SELECT 2 AS id) AS wanted"

    client.execute("CREATE TABLE hit (id INTEGER PRIMARY KEY, body)")
    client.execute("DELETE FROM doc WHERE id = 5")
    client.executemany(f"INSERT INTO hit (body) {search}", [parameters] * 2)
    rows = client.execute(search, parameters).fetchall()
    client.commit()

    assert rows * 2 == query(client, "SELECT body FROM hit") == [("black tea leaves",)] * 2
    found = re.findall(r"AND _pyrqlite_hit\.rowid = ([^)]+)", logged.requests[-1])
    assert set(found) == {checked} - {None}


def test_a_search_of_a_column_that_fts4_takes_from_its_content_checks_its_hits(other):
    other.executescript("""
        CREATE VIRTUAL TABLE old USING fts4(content=doc); INSERT INTO old (old) VALUES ('rebuild');
    """)
    logged = Logged(other)

    cursor = other.execute("INSERT INTO log SELECT matchinfo(old) FROM old WHERE body MATCH 'tea'")

    assert cursor.rowcount == 2
    assert "_pyrqlite_hit" in logged.requests[-1]


def test_an_option_without_a_value_is_empty(other):
    other.executescript("""
        CREATE VIRTUAL TABLE bare USING fts5(body, content=); INSERT INTO bare VALUES ('tea');
    """)

    other.execute("INSERT INTO log SELECT body FROM bare('tea')")

    assert query(other, "SELECT * FROM log") == [(None,)]


def test_a_query_of_a_scripts_own_index_checks_its_hits(other):
    logged = Logged(other)

    other.executescript("""
        CREATE VIRTUAL TABLE new USING fts5(body, content=doc); SELECT body FROM new('tea');
    """)

    assert "_pyrqlite_hit" in logged.requests[-1]


@pytest.mark.parametrize("command", ["'integrity-check'", '"integrity-check"', "?"])
def test_an_integrity_check_in_a_query_runs_on_a_copy(other, command):
    logged = Logged(other)

    values = ["Integrity-Check"] if command == "?" else []
    other.execute(f"INSERT INTO search (search) SELECT {command}", values)

    assert logged.requests == []


def test_a_script_refuses_an_integrity_check_that_shares_a_plan(other):
    commands = ["optimize", "integrity-check"]
    script = "".join(f"INSERT INTO search (search) VALUES ('{name}');" for name in commands)

    with pytest.raises(pyrqlite.NotSupportedError, match="would run the integrity check"):
        other.executescript(script)


@pytest.mark.parametrize("run", [by_script, by_file])
@pytest.mark.parametrize("name", ["search", "own"])
def test_a_script_or_file_refuses_an_integrity_check(other, run, name):
    statements = [
        f"INSERT INTO {name} ({name}) VALUES ('{word}')" for word in ("optimize", "Integrity-Check")
    ]
    logged = Logged(other)

    with pytest.raises(pyrqlite.NotSupportedError, match="would run the integrity check"):
        run(other, ["CREATE VIRTUAL TABLE own USING fts5(body)", *statements])

    assert not any("Integrity-Check" in request for request in logged.requests)


def test_a_command_may_have_double_quotes(other):
    other.execute('INSERT INTO search (search) VALUES ("delete-all")')

    assert query(other, RANKS) == []


def test_other_integrity_checks_are_refused(other):
    other.executescript("""
        INSERT INTO log VALUES ('optimize');
        CREATE TRIGGER checked AFTER DELETE ON log BEGIN
            INSERT INTO search (search) VALUES ('integrity-check');
        END;
    """)
    computed = "INSERT INTO search (search) SELECT value FROM log"
    assert other.execute(computed).rowcount == 1

    other.execute("UPDATE log SET value = 'integrity-check'")
    for sql in (computed, "DELETE FROM log"):
        with pytest.raises(pyrqlite.NotSupportedError, match="would run the integrity check"):
            other.execute(sql)


@pytest.mark.parametrize("name", ["log", "unknown"])
@pytest.mark.parametrize("before", ["", "DELETE FROM doc WHERE 0;"])
def test_a_script_with_a_stale_schema_runs_no_integrity_check(other, server, name, before):
    query(other, "SELECT * FROM log")
    view = f"CREATE VIEW {name} AS SELECT * FROM pragma_quick_check"
    post(server.url, "/db/execute", [f"DROP TABLE IF EXISTS {name}", view])

    with pytest.raises(pyrqlite.NotSupportedError, match="reads pragma_quick_check"):
        other.executescript(f"{before} SELECT * FROM {name}")


@pytest.mark.parametrize("is_sent", [False, True])
def test_a_node_that_stays_down_after_a_dry_run_points_to_the_manual(connect, is_sent):
    def fail(request):
        if request.path == "/db/request" and is_sent and not failed:
            failed.append(request)
            raise ResponseLost("the connection was closed")
        raise NotSent("the connection was refused")

    failed = []
    client = connect(retry_timeout=0.01, discovery=False)
    client.execute("DELETE FROM doc WHERE id = 1")
    transport = count_requests(client)
    transport.before = fail

    with pytest.raises(pyrqlite.OperationalError) as caught:
        client.execute(SEARCH)

    assert ("Recover nodes that do not start" in str(caught.value)) == is_sent
    transport.before = lambda request: None
