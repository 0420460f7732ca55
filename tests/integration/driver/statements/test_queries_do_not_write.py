"""A query that writes raises an error, because rqlite would discard the write."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

import pyrqlite
import pyrqlite.sqlite3
from pyrqlite import NotSupportedError
from tests.support.extensions import build_extension
from tests.support.rqlited import NodeOptions, running_node
from tests.support.servers import RunningServer

SOURCE = r"""
#include "sqlite3ext.h"
SQLITE_EXTENSION_INIT1

static void eval(sqlite3_context *context, int count, sqlite3_value **values) {
    const char *sql = (const char *)sqlite3_value_text(values[0]);
    char *error = 0;
    sqlite3_exec(sqlite3_context_db_handle(context), sql, 0, 0, &error);
    if (error) sqlite3_result_error(context, error, -1); else sqlite3_result_int(context, 1);
    sqlite3_free(error);
}

int sqlite3_extension_init(sqlite3 *db, char **error, const sqlite3_api_routines *api) {
    SQLITE_EXTENSION_INIT2(api);
    return sqlite3_create_function(db, "eval", 1, SQLITE_UTF8 | SQLITE_DETERMINISTIC, 0, eval, 0, 0);
}
"""


@pytest.fixture
def extension_url(rqlited_binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The URL of a node with a function that runs any SQL."""
    folder = build_extension(SOURCE, tmp_path_factory.mktemp("extensions"))
    options = NodeOptions(extra=("-extensions-path", str(folder)))
    with running_node(rqlited_binary, tmp_path_factory.mktemp("node"), options) as node:
        yield node.url


@pytest.mark.rqlited
def test_extension_function_that_writes_is_rejected(extension_url: str) -> None:
    with closing(pyrqlite.connect(extension_url)) as connection:
        connection.executescript("CREATE TABLE t (a)")
        with pytest.raises(pyrqlite.DatabaseError):
            connection.execute("SELECT eval('INSERT INTO t VALUES (0)')")
        connection.rollback()
        connection.execute("INSERT INTO t VALUES (1)")
        for write in ("INSERT INTO t VALUES (2)", "CREATE TABLE u (a)"):
            with pytest.raises(NotSupportedError, match="executescript"):
                connection.execute("SELECT eval(?), (SELECT count(*) FROM t)", [write])
        assert connection.execute("SELECT a, eval('SELECT 1') FROM t").fetchall() == [(1, 1)]
        connection.executescript("SELECT eval('INSERT INTO t VALUES (3)')")
        assert connection.execute("SELECT a FROM t").fetchall() == [(1,), (3,)]


@pytest.mark.parametrize("autocommit", [True, False])
def test_spatialite_write_functions_are_rejected(autocommit: bool) -> None:
    with closing(pyrqlite.connect(":memory:", autocommit=autocommit)) as connection:
        for query in (
            "SELECT AddGeometryColumn('place', 'geom', 4326, 'POINT')",
            "VALUES (1 + CreateSpatialIndex ('place', 'geom'))",
            'SELECT "InitSpatialMetaData"()',
        ):
            with pytest.raises(NotSupportedError, match="executescript"):
                connection.execute(query)
            with pytest.raises(NotSupportedError, match="executescript"):
                list(connection.cursor().stream(query))
        table = "WITH DropTable(a) AS (SELECT 1) SELECT a FROM DropTable"
        assert connection.execute(table).fetchall() == [(1,)]


def test_user_function_may_share_name_with_writing_function() -> None:
    with closing(pyrqlite.sqlite3.connect(":memory:")) as connection:
        connection.create_function("RenameColumn", 1, str.upper)
        assert connection.execute("SELECT RenameColumn('a')").fetchall() == [("A",)]


@pytest.mark.parametrize("module", ["fts4", "fts5"])
def test_full_text_search_is_not_a_write(server: RunningServer, module: str) -> None:
    with closing(pyrqlite.connect(server.url)) as connection:
        connection.executescript(f"CREATE VIRTUAL TABLE t USING {module}(a)")
        connection.execute("INSERT INTO t VALUES ('one two')")
        call = "snippet(t)" if module == "fts4" else "highlight(t, 0, '<b>', '</b>')"
        found = connection.execute(f"SELECT {call} FROM t WHERE t MATCH 'tw*'").fetchall()
        assert found == [("one <b>two</b>",)]
        connection.commit()
