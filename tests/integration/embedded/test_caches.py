"""Cached statements are compiled once, stay within their budget, and never change a response."""

import tracemalloc
from contextlib import ExitStack, closing
from pathlib import Path

import apsw
import pytest

from rqlite_embedded import open_database
from rqlite_embedded._store.database import EmbeddedDatabase
from rqlite_embedded._store.session import SqliteSession, StatementError
from rqlite_embedded._wire.body import RequestStatement
from tests.integration.embedded.api_client import ApiClient, in_process

TABLE = "CREATE TABLE pet (id INTEGER PRIMARY KEY, name TEXT)"
RENAME = "ALTER TABLE pet RENAME name TO title"
QUERIES = ["SELECT * FROM pet", "SELECT * FROM pet WHERE 0", "UPDATE pet SET id = id RETURNING *"]


def test_a_recurring_statement_is_compiled_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rqlite_embedded._store.caches._compiled_bytes", {})
    with closing(SqliteSession(apsw.Connection(":memory:"))) as session:
        for _ in range(10):
            session.query(RequestStatement("SELECT 1"))
            session.trim_cache()
        assert session.connection.cache_stats()["hits"] == 9


@pytest.mark.parametrize("sql", QUERIES)
def test_columns_follow_ddl_and_its_rollback(local_api: ApiClient, sql: str) -> None:
    local_api.execute(TABLE, "INSERT INTO pet VALUES (1, 'Rex')")
    results = local_api.request(sql).results
    results += local_api.request(sql, "BEGIN", RENAME, sql, "ROLLBACK", sql, RENAME).results
    results += local_api.request(sql).results
    names = [result["columns"][1] for result in results if "columns" in result]
    assert names == ["name", "name", "title", "name", "title"]


@pytest.mark.parametrize("sql", QUERIES)
def test_columns_follow_concurrent_ddl(tmp_path: Path, sql: str) -> None:
    path = str(tmp_path / "pets.db")
    with (
        closing(apsw.Connection(path)) as other,
        closing(SqliteSession(apsw.Connection(path))) as session,
    ):
        other.execute(f"PRAGMA synchronous = OFF; {TABLE}; INSERT INTO pet VALUES (1, 'Rex')")
        assert session.query(RequestStatement(sql)).columns == ["id", "name"]
        other.execute(f"{RENAME}; ALTER TABLE pet ADD born")
        assert session.query(RequestStatement(sql)).columns == ["id", "title", "born"]
        other.execute("DROP TABLE pet")
        with pytest.raises(StatementError, match="no such table"):
            session.query(RequestStatement(sql))


def test_columns_follow_a_view_without_tables(local_api: ApiClient) -> None:
    sql = "SELECT * FROM v"
    for name in "abc":
        reply = local_api.request(
            "DROP VIEW IF EXISTS v", f"CREATE VIEW v AS SELECT 1 AS {name}", sql
        )
        assert reply.results[-1]["columns"] == local_api.query(sql).results[0]["columns"] == [name]


@pytest.mark.own_process
@pytest.mark.slow
def test_all_databases_share_the_budget_for_compiled_statements() -> None:
    with ExitStack() as stack:
        databases = [in_process(stack.enter_context(open_database())) for _ in range(6)]
        for api in databases:
            api.execute(f"CREATE VIEW big AS SELECT '{'x' * 100_000}' AS body")
            api.query("SELECT 1 FROM big")
        before = apsw.memory_used()
        for number in range(20):
            for api in databases:
                for send in (api.query, api.execute):
                    [result] = send(f"SELECT length(body) + {number} FROM big").results
                    assert "error" not in result
            assert apsw.memory_used() - before < 3_500_000


@pytest.mark.own_process
@pytest.mark.slow
def test_plans_are_bounded_and_parameters_are_not_kept(local_api: ApiClient) -> None:
    before = apsw.memory_used()
    tracemalloc.start()
    try:
        for number in range(600):
            local_api.request(f"SELECT {number} WHERE '{'x' * 8000}'")
        assert local_api.query(["SELECT length(?)", "x" * 5_000_000]).values == [[5_000_000]]
        assert tracemalloc.get_traced_memory()[0] + apsw.memory_used() - before < 3_500_000
    finally:
        tracemalloc.stop()


def test_replaced_sessions_are_not_kept() -> None:
    database = EmbeddedDatabase(None)
    for _ in range(5):
        database.reopen()

    assert len(database._sessions) == 1  # the writer
    database.close()
