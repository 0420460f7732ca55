"""Statement batches: results, error handling and rollback."""

from pathlib import Path
from typing import Any

import pytest

from tests.integration.embedded.api_client import ApiClient

TABLE = "CREATE TABLE t (id INTEGER PRIMARY KEY, a)"


@pytest.fixture
def table(local_api: ApiClient) -> ApiClient:
    local_api.execute(TABLE)
    return local_api


def test_a_write_and_a_read(api: ApiClient) -> None:
    assert api.execute(TABLE, ["INSERT INTO t(a) VALUES (?)", "x"]).json == {
        "results": [{}, {"last_insert_id": 1, "rows_affected": 1}]
    }
    reply = api.query(["SELECT id, a FROM t WHERE id=?", 1])
    assert reply.body == (
        b'{"results":[{"columns":["id","a"],"types":["integer","text"],"values":[[1,"x"]]}]}'
    )
    assert reply.header("content-type") == "application/json; charset=utf-8"
    assert reply.header("x-rqlite-served-by") is not None


def test_batch_without_a_transaction_continues_after_errors(table: ApiClient) -> None:
    statements = (
        "INSERT INTO t VALUES (1,1)",
        "INSERT INTO nope VALUES (1)",
        "INSERT INTO t VALUES (2,2)",
    )
    for api in (table.execute, table.request):
        assert [r.get("error") for r in api(*statements).results] == [
            None,
            "no such table: nope",
            None,
        ]
        assert table.column("SELECT a FROM t") == [1, 2]
        table.execute("DELETE FROM t")


@pytest.mark.parametrize("failing", ["INSERT INTO nope VALUES (1)", "INSERT INTO t VALUES (1,9)"])
def test_execute_in_a_transaction_is_undone_by_any_error(table: ApiClient, failing: str) -> None:
    reply = table.execute("INSERT INTO t VALUES (1,1)", failing, "SELECT 1", q="transaction")
    assert len(reply.results) == 2
    assert set(reply.results[1]) == {"error"}
    assert table.column("SELECT a FROM t") == []


def test_request_transaction_stops_at_a_prepare_error(table: ApiClient) -> None:
    reply = table.request(
        "INSERT INTO t VALUES (1,1)", "SELECT nope", "INSERT INTO t VALUES (2,2)", q="transaction"
    )
    assert reply.results == [
        {"last_insert_id": 1, "rows_affected": 1},
        {"error": "no such column: nope"},
    ]
    assert table.column("SELECT a FROM t") == []


def test_a_statement_that_worked_before_the_table_was_dropped_fails_at_preparation(
    table: ApiClient,
) -> None:
    insert = "INSERT INTO t(a) VALUES (1)"
    table.execute("CREATE TABLE kept (a)", insert, insert)
    reply = table.request("DROP TABLE t", insert, "INSERT INTO kept VALUES (1)")
    assert reply.results[1] == {"error": "no such table: t"}
    assert table.column("SELECT a FROM kept") == [1]


@pytest.mark.parametrize(
    "failing",
    ["SELECT json('x')", "INSERT INTO t VALUES (1,9)", ["SELECT ?"], ["SELECT :a", {"_": 1}]],
)
def test_request_transaction_rolls_back_on_a_runtime_error(table: ApiClient, failing: Any) -> None:
    reply = table.request(
        "INSERT INTO t VALUES (1,1)", "SELECT a FROM t", failing, "SELECT 2", q="transaction"
    )
    assert len(reply.results) == 3
    assert reply.results[1]["values"] == [[1]]
    assert set(reply.results[2]) == {"error"}
    assert table.column("SELECT a FROM t") == []


def test_read_batch_continues_after_errors(table: ApiClient) -> None:
    failed = {"error": "malformed JSON"}
    for q in ("", "transaction"):
        for api in (table.query, table.request):
            assert api("SELECT 1", "SELECT json('x')", "SELECT 2", q=q).results[1:] == [
                failed,
                {"columns": ["2"], "types": ["integer"], "values": [[2]]},
            ]
        missing = table.query("SELECT nope", "SELECT 2", q=q).results
        assert [r.get("error") for r in missing] == ["no such column: nope", None]
    strong = table.request("SELECT 1", "SELECT json('x')", "SELECT 2", q="transaction&level=strong")
    assert len(strong.results) == 2


def test_a_deferred_foreign_key_drops_all_results(local_api: ApiClient) -> None:
    local_api.execute(
        "PRAGMA foreign_keys=ON",
        "CREATE TABLE p (id INTEGER PRIMARY KEY)",
        "CREATE TABLE c (p REFERENCES p DEFERRABLE INITIALLY DEFERRED)",
    )
    for api in (local_api.execute, local_api.request):
        assert api("INSERT INTO c VALUES (1)", q="transaction").json == {
            "results": [],
            "error": "FOREIGN KEY constraint failed",
        }
        assert api("INSERT INTO c VALUES (1)").results == [
            {"error": "FOREIGN KEY constraint failed"}
        ]
        assert api("INSERT INTO c VALUES (1)", "INSERT INTO p VALUES (1)", q="transaction").results
        local_api.execute("DELETE FROM c", "DELETE FROM p")


@pytest.mark.parametrize(
    ("statements", "expected", "left"),
    [
        (
            ["BEGIN"],
            {"results": [{"error": "cannot start a transaction within a transaction"}]},
            [],
        ),
        (
            ["INSERT INTO t VALUES (1,1)", "COMMIT", "INSERT INTO t VALUES (2,2)"],
            {"results": [], "error": "cannot commit - no transaction is active"},
            [1, 2],
        ),
        (
            ["INSERT INTO t VALUES (1,1)", "ROLLBACK", "INSERT INTO t VALUES (2,2)"],
            {"results": [], "error": "cannot commit - no transaction is active"},
            [2],
        ),
    ],
)
def test_transaction_control_inside_a_transaction(
    table: ApiClient, statements: list[str], expected: object, left: list[int]
) -> None:
    assert table.execute(*statements, q="transaction").json == expected
    assert table.column("SELECT a FROM t") == left


def test_savepoints_inside_a_transaction(table: ApiClient) -> None:
    table.execute(
        "SAVEPOINT s",
        "INSERT INTO t VALUES (1,1)",
        "ROLLBACK TO s",
        "INSERT INTO t VALUES (2,2)",
        "RELEASE s",
        q="transaction",
    )
    assert table.column("SELECT a FROM t") == [2]


@pytest.mark.parametrize("begin", ["BEGIN", "SAVEPOINT s", "SELECT 1; BEGIN IMMEDIATE"])
def test_a_transaction_ends_with_its_request(table: ApiClient, begin: str) -> None:
    for api in (table.execute, table.request):
        assert api(begin, "INSERT INTO t VALUES (1,1)").json == {
            "results": [],
            "error": "the request left a transaction open: it was rolled back",
        }
        for q in ("", "transaction"):
            assert api("INSERT INTO t VALUES (2,2)", q=q).results[0]["rows_affected"] == 1
            assert table.column("SELECT id FROM t") == [2]
            api("DELETE FROM t")


def test_begin_leaves_no_stale_read_snapshot(table: ApiClient) -> None:
    assert table.query("BEGIN", "SELECT a FROM t").results[0] == {}
    table.execute("INSERT INTO t VALUES (1,1)")
    assert table.column("SELECT a FROM t") == [1]
    assert table.query("BEGIN", "SELECT a FROM t", "COMMIT").results[2] == {}


def test_writes_are_refused_as_queries(table: ApiClient) -> None:
    refused = {"error": "attempt to change database via query operation"}
    statements = ("INSERT INTO t VALUES (1,1)", "CREATE TABLE u (a)", "SELECT 1; DELETE FROM t")
    for q in ("", "transaction", "level=strong"):
        assert table.query(*statements, q=q).results == [refused] * 3
    assert table.query("DELETE FROM nope", "DROP TABLE IF EXISTS nope").results == [
        {"error": "no such table: nope"},
        {},
    ]


def test_several_statements_in_one_string(table: ApiClient) -> None:
    assert table.execute("INSERT INTO t VALUES (1,1); INSERT INTO t VALUES (2,2)").results == [
        {"last_insert_id": 2, "rows_affected": 1}
    ]
    # Parameters are bound from left to right.
    table.execute(["INSERT INTO t VALUES (3,?); INSERT INTO t VALUES (4,?)", "a", "b"])
    assert table.execute("INSERT INTO t VALUES (5,5); -- done").results == [
        {"last_insert_id": 5, "rows_affected": 1}
    ]
    assert table.column("SELECT a FROM t") == [1, 2, "a", "b", 5]
    assert table.query("SELECT 1; SELECT 2").values == [[2]]
    assert table.query("SELECT json('x'); SELECT 2").results == [{"error": "malformed JSON"}]
    assert table.query("SELECT 1; SELEC").results == [{"error": 'near "SELEC": syntax error'}]
    # Statements before an error are not rolled back.
    table.execute("DELETE FROM t; INSERT INTO t VALUES (6,6); INSERT INTO nope VALUES (1)")
    assert table.column("SELECT a FROM t") == [6]


def test_empty_statements(local_api: ApiClient) -> None:
    for api in (local_api.execute, local_api.query, local_api.request):
        assert api("", "").json == {"results": []}
        assert api("", "-- nothing", "  ", ";").results == [{}, {}, {}]


def test_only_a_string_that_changes_a_row_has_counts(table: ApiClient) -> None:
    table.execute("INSERT INTO t VALUES (1,1),(2,2)")
    unchanged = table.execute("CREATE TABLE u (a)", "INSERT OR IGNORE INTO t VALUES (1,1)")
    assert unchanged.results == [{}, {}]

    changed = table.execute("UPDATE t SET a = 0; SELECT 1", "DELETE FROM t; DELETE FROM u")
    assert changed.results == [{"last_insert_id": 2, "rows_affected": 2}, {"last_insert_id": 2}]


def test_errors_have_sqlites_codes(table: ApiClient) -> None:
    table.execute("INSERT INTO t VALUES (1,1)")
    message = "UNIQUE constraint failed: t.id"
    details = {"message": message, "sqlite": {"code": 19, "extended_code": 1555}}

    assert table("POST", "/db/execute", ["INSERT INTO t VALUES (1,1)"]).results == [
        {"error": message, "error_v2": details}
    ]
    assert table.request("INSERT INTO t VALUES (1,1)", "SELECT ?", q="errors=v2").results == [
        {"error_v2": details},
        {"error_v2": {"message": "not enough args to execute query: want 1 got 0"}},
    ]


@pytest.mark.parametrize(
    "returning", ["RETURNING id, a", "RETURNING\nid, a", "RETURNING(id), a", "RETURNING [id], a"]
)
def test_returning(table: ApiClient, returning: str) -> None:
    rows = {"columns": ["id", "a"], "types": ["integer", "text"], "values": [[1, "x"]]}
    for api in (table.execute, table.request):
        assert api(["INSERT INTO t(a) VALUES (?) " + returning, "x"]).results == [rows]
        assert api("UPDATE t SET a='y' WHERE 0 " + returning).results == [
            {"columns": ["id", "a"], "types": ["integer", ""]}
        ]
        assert api("DELETE FROM t " + returning, q="noparse").results == [rows]


def test_only_the_first_statement_decides_whether_a_write_returns_rows(table: ApiClient) -> None:
    later = table.execute("DELETE FROM t; INSERT INTO t VALUES (1,1), (2,2) RETURNING id")
    assert later.results == [{"last_insert_id": 2, "rows_affected": 2}]
    assert table.execute("DELETE FROM t RETURNING id; SELECT count(*) FROM t").values == [[0]]


def test_returning_in_a_later_statement_reports_a_failed_commit(table: ApiClient) -> None:
    table.execute(
        "PRAGMA foreign_keys=ON", "CREATE TABLE c (t REFERENCES t DEFERRABLE INITIALLY DEFERRED)"
    )
    orphan = table.execute("SELECT 1; INSERT INTO c VALUES (9) RETURNING t")
    assert orphan.results == [{"error": "FOREIGN KEY constraint failed"}]
    assert table.column("SELECT t FROM c") == []


def test_explain(table: ApiClient) -> None:
    missing = table.request("EXPLAIN SELECT * FROM nope", q="associative").results
    assert missing == [{"error": "no such table: nope"}]
    plan = "EXPLAIN QUERY PLAN DELETE FROM t"
    for reply in (table.query(plan), table.request(plan, q="noparse"), table.request(plan, TABLE)):
        assert "columns" in reply.results[0]
    assert table.execute(plan).results == [{}]


def test_disallowed_pragmas_refuse_the_whole_call(table: ApiClient) -> None:
    for pragma in (
        "PRAGMA journal_mode = delete",
        " pragma main.synchronous=off",
        "PRAGMA wal_checkpoint(TRUNCATE)",
        "PRAGMA wal_autocheckpoint=1",
        "PRAGMA query_only=0",
        "SELECT ';'; /* ; */ EXPLAIN PRAGMA [optimize]",
    ):
        for api in (table.execute, table.query, table.request):
            assert api("INSERT INTO t VALUES (1,1)", pragma).json == {
                "results": [],
                "error": "disallowed pragma",
            }
    assert table.column("SELECT a FROM t") == []
    assert table.query("PRAGMA journal_mode").values == [["wal"]]


def test_column_names_follow_schema_changes(table: ApiClient) -> None:
    """A read connection reports the new columns after DDL, even for an empty result."""
    assert table.query("SELECT * FROM t").results == [
        {"columns": ["id", "a"], "types": ["integer", ""]}
    ]
    table.execute("DROP TABLE t", "CREATE TABLE t (a TEXT, id REAL, b BLOB)")
    assert table.query("SELECT * FROM t").results == [
        {"columns": ["a", "id", "b"], "types": ["text", "real", "blob"]}
    ]


@pytest.mark.parametrize(
    "statement",
    [
        "PRAGMA cache_size=100",
        "PRAGMA case_sensitive_like=1",
        "ATTACH '{file}' AS other",
        "ATTACH '' AS other",
        "SELECT 1; ATTACH ':memory:' AS other",
        "VACUUM INTO '{file}'",
        "CREATE TEMP TABLE t (id)",
        "CREATE TABLE temp.t (id)",
        "CREATE TEMP TRIGGER r BEFORE INSERT ON t BEGIN SELECT raise(IGNORE); END",
    ],
)
def test_unsafe_statements_are_not_authorized(
    table: ApiClient, tmp_path: Path, statement: str
) -> None:
    file = tmp_path / "other.db"
    for api in (table.execute, table.request, table.query):
        (result,) = api(statement.format(file=file)).results
        assert "authoriz" in result["error"]  # "not authorized", "authorization denied"
    assert not file.exists()
    assert table.execute("INSERT INTO t VALUES (1,1)", "VACUUM").results[1:] == [{}]
    assert table.column("SELECT id FROM t") == [1]
    writer = table("GET", "/status?key=store.sqlite3.pragmas.rw").json
    assert (writer["synchronous"], writer["journal_mode"]) == ("0", "wal")


def test_each_connection_allows_only_its_pragmas(table: ApiClient) -> None:
    denied = [{"error": "not authorized"}]
    for name in "read_uncommitted", "checkpoint_fullfsync", "cache_spill", "recursive_triggers":
        assert table.execute(f"PRAGMA {name} = 1").results == denied
        assert "error" not in table.execute(f"PRAGMA {name}").results[0]
    for sql in "PRAGMA writable_schema", "PRAGMA unknown", "SELECT * FROM pragma_optimize":
        assert table.execute(sql).results == denied

    for sql in "PRAGMA USER_VERSION = 1", "PRAGMA cache_size", "SELECT * FROM pragma_quick_check":
        assert table.query(sql).results == denied
        assert "error" not in table.request(sql, "DELETE FROM t").results[0]


def test_only_triggers_of_the_driver_may_be_temporary(table: ApiClient) -> None:
    body = "AFTER INSERT ON t BEGIN SELECT 1; END"
    own = f"CREATE TEMP TRIGGER _pyrqlite_r {body}; DROP TRIGGER temp._pyrqlite_r"
    for other in (
        *("TEMP TABLE u (id)", "TABLE temp.u (id)", "VIRTUAL TABLE temp.u USING fts5(a)"),
        *("TEMP VIEW u AS SELECT 1", "VIEW temp.u AS SELECT 1"),
        *(f"TEMP TRIGGER r {body}", f"TRIGGER temp.r {body}"),
    ):
        allowed, refused = table.execute(own, f"CREATE {other}").results
        assert "error" not in allowed
        assert "authoriz" in refused["error"], other


def test_functions_that_the_real_server_lacks(table: ApiClient) -> None:
    for call in ("sqrt(4)", "LOG(2)", "log(2, 8)", "pi()", "median(id)", "sqrt()"):
        name = call.partition("(")[0]
        missing = {"error": f"no such function: {name}"}
        sql = f"SELECT {call} FROM t"
        assert table.query(sql).results == [missing]
        insert = "INSERT INTO t VALUES (1,1)"
        assert table.request(sql, insert).results[0] == missing
        assert table.column("SELECT count(*) FROM t") == [1]
        table.execute("DELETE FROM t")
    assert table.query("SELECT abs(1, 2)").results == [
        {"error": "wrong number of arguments to function abs()"}
    ]


def test_qualified_columns(table: ApiClient) -> None:
    table.execute("INSERT INTO t VALUES (1,2)")
    for api in (table.query, table.request):
        reply = api("SELECT x.id AS n, a, a+1 FROM t AS x", q="qualify_columns")
        assert reply.results[0]["columns"] == ["t.n", "t.a", "a+1"]


def test_response_formats(table: ApiClient) -> None:
    table.execute(["INSERT INTO t VALUES (1,?)", [0, 255]])
    assert table.query("SELECT a, 1 AS a, id FROM t", q="associative").body == (
        b'{"results":[{"types":{"a":"integer","id":"integer"},"rows":[{"a":1,"id":1}]}]}'
    )
    assert table.query("SELECT nope", q="associative").results == [
        {"rows": [], "error": "no such column: nope"}
    ]
    assert table.execute("DELETE FROM t WHERE 0", "SELECT nope", q="associative").results == [
        {"rows": None},
        {"error": "no such column: nope"},
    ]
    pretty = table.query("SELECT 1", q="pretty").body.decode()
    assert pretty.startswith('{\n    "results": [\n        {\n            "columns": [\n')
    timed = table.query("SELECT 1", q="timings").json
    assert timed["time"] > 0
    assert timed["results"][0]["time"] > 0


def test_raft_index_counts_writes_and_strong_reads(table: ApiClient) -> None:
    def index(reply: Any) -> int | None:
        return reply.json.get("raft_index")

    first = index(table.execute("SELECT 1", q="raft_index"))
    assert first is not None
    assert index(table.request("INSERT INTO t VALUES (1,1)", q="raft_index")) == first + 1
    assert index(table.query("SELECT 1", q="raft_index")) is None
    assert index(table.request("SELECT 1", q="raft_index")) is None
    assert index(table.query("SELECT 1", q="raft_index&level=strong")) == first + 2
    assert index(table.request("SELECT 1", q="raft_index&level=strong")) == first + 3
    table.execute("SELECT json('x')", "SELECT 1", q="transaction")
    assert table("GET", "/status?key=store.raft.applied_index").json == first + 4


def test_plain_text_is_one_statement(table: ApiClient) -> None:
    text = {"Content-Type": "text/plain; charset=utf-8"}
    assert table("POST", "/db/execute", b"INSERT INTO t VALUES (1,1)", text).results
    assert table("POST", "/db/query", b"SELECT a FROM t", text).values == [[1]]
    refused = table("POST", "/db/request", b"SELECT a FROM t", text)
    assert refused.refusal == (400, "invalid JSON body\n")


def test_long_script_binds_arguments_after_its_first_statement(local_api: ApiClient) -> None:
    script = f"CREATE TABLE note (a); INSERT INTO note /* {'x' * 70_000} */ VALUES (?)"
    local_api.execute([script, 7])
    assert local_api.column("SELECT a FROM note") == [7]


def test_long_script_that_begins_with_returning_reports_counts(local_api: ApiClient) -> None:
    local_api.execute("CREATE TABLE note (a)")
    script = f"INSERT INTO note VALUES (1) RETURNING a; INSERT INTO note VALUES ('{'x' * 70_000}')"
    assert local_api.execute(script).results == [{"last_insert_id": 2, "rows_affected": 1}]


def test_foreign_key_flag_of_another_process_lasts_for_its_requests(local_api: ApiClient) -> None:
    def setting(**headers: str) -> int:
        return local_api(
            "POST", "/db/request?level=strong", ["PRAGMA foreign_keys"], headers
        ).values[0][0]

    flagged = {"Embedded-Fk": "on"}
    assert [setting(**flagged), setting(**flagged), setting()] == [1, 1, 0]

    local_api.execute("PRAGMA foreign_keys = ON")
    assert setting() == 1


def test_temporary_table_of_the_driver_cannot_be_renamed_to_hide_another(table: ApiClient) -> None:
    rename = "CREATE TEMP TABLE _pyrqlite_t (id); ALTER TABLE _pyrqlite_t RENAME TO t"
    assert "authoriz" in table.execute(rename).results[0]["error"]


@pytest.mark.parametrize("padding", [0, 70_000])
def test_earlier_trigger_does_not_affect_a_temporary_table(table: ApiClient, padding: int) -> None:
    body = "AFTER INSERT ON t BEGIN SELECT 1; END"
    script = f"""
        SELECT 1; CREATE TRIGGER r {body};
        CREATE TEMP TABLE _pyrqlite_t AS SELECT '{"x" * padding}'; DROP TABLE _pyrqlite_t
    """
    assert "error" not in table.execute(script).results[0]


def test_queued_write_has_the_foreign_key_flag_of_its_process(local_api: ApiClient) -> None:
    local_api.execute("CREATE TABLE tree (id INTEGER PRIMARY KEY, parent REFERENCES tree)")
    orphan = ["INSERT INTO tree VALUES (1, 2)"]
    local_api("POST", "/db/execute?queue&wait", orphan, {"Embedded-Fk": "on"})
    assert local_api.column("SELECT id FROM tree") == []


@pytest.mark.parametrize(
    ("sql", "error"), [("SELECT 1", "context deadline exceeded"), ("DELETE FROM t", None)]
)
def test_db_timeout_of_a_mixed_request_applies_only_to_reads(
    table: ApiClient, sql: str, error: str | None
) -> None:
    assert table.request(sql, q="db_timeout=-1s").json.get("error") == error
