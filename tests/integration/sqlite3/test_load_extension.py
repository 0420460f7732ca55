"""`load_extension` raises if the nodes would compute other results than the extension."""

from pathlib import Path

import pytest

from pyrqlite import sqlite3
from tests.support.extensions import build_extension
from tests.support.meter import count_requests

SOURCE = """
#include <sqlite3ext.h>
SQLITE_EXTENSION_INIT1
static void one(sqlite3_context *context, int count, sqlite3_value **values) {
    sqlite3_result_int(context, 1);
}
int sqlite3_extension_init(sqlite3 *db, char **error, const sqlite3_api_routines *api) {
    SQLITE_EXTENSION_INIT2(api);
    return sqlite3_create_function(db, "NAME", 1, SQLITE_UTF8, 0, one, 0, 0);
}
"""


def extension_with(function: str, tmp_path: Path) -> str:
    folder = tmp_path / "extension"
    folder.mkdir()
    return str(build_extension(SOURCE.replace("NAME", function), folder) / "some.so")


def test_a_replaced_function_is_refused(connection: sqlite3.Connection, tmp_path: Path) -> None:
    connection.enable_load_extension(True)
    with pytest.raises(sqlite3.NotSupportedError, match=r"replaces upper\(\)"):
        connection.load_extension(extension_with("upper", tmp_path))


def test_a_new_function_fails_at_its_use(connection: sqlite3.Connection, tmp_path: Path) -> None:
    connection.enable_load_extension(True)
    connection.load_extension(extension_with("shout", tmp_path))
    connection.load_extension("only_on_the_nodes")
    with pytest.raises(sqlite3.OperationalError, match="no such function"):
        connection.execute("SELECT shout('a')")


def test_loading_must_be_enabled(connection: sqlite3.Connection) -> None:
    with pytest.raises(sqlite3.OperationalError, match="not authorized"):
        connection.load_extension("any")


def test_a_file_that_only_the_nodes_have_needs_no_request(connection: sqlite3.Connection) -> None:
    connection.enable_load_extension(True)
    sent = count_requests(connection)

    connection.load_extension("only_on_the_nodes")

    assert sent.paths == []
