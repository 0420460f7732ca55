"""Servers with an extension that overrides built-in functions and NOCASE, e.g. for Unicode."""

from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

import pyrqlite
from pyrqlite import IntegrityError
from tests.support.clients import Connect, connection_factory, query
from tests.support.extensions import build_extension
from tests.support.meter import count_requests
from tests.support.rqlited import NodeOptions, running_node

pytestmark = pytest.mark.rqlited

# In UTF-8, most uppercase and lowercase Latin letters differ in one bit of the last byte.
SOURCE = r"""
#include "sqlite3ext.h"
SQLITE_EXTENSION_INIT1

static void upper(sqlite3_context *context, int count, sqlite3_value **values) {
    char *text = sqlite3_mprintf("%s", sqlite3_value_text(values[0]));
    for (char *each = text; *each; each++) *each &= ~32;
    sqlite3_result_text(context, text, -1, sqlite3_free);
}

static int nocase(void *unused, int n, const void *a, int m, const void *b) {
    for (int i = 0; i < n && i < m; i++) {
        int difference = (((unsigned char *)a)[i] | 32) - (((unsigned char *)b)[i] | 32);
        if (difference) return difference;
    }
    return n - m;
}

static void like(sqlite3_context *context, int count, sqlite3_value **values) {
    const void *a = sqlite3_value_text(values[0]), *b = sqlite3_value_text(values[1]);
    int n = sqlite3_value_bytes(values[0]), m = sqlite3_value_bytes(values[1]);
    sqlite3_result_int(context, !nocase(0, n, a, m, b));
}

int sqlite3_extension_init(sqlite3 *db, char **error, const sqlite3_api_routines *api) {
    SQLITE_EXTENSION_INIT2(api);
    int flags = SQLITE_UTF8 | SQLITE_DETERMINISTIC;
    sqlite3_create_function(db, "upper", 1, flags, 0, upper, 0, 0);
    sqlite3_create_function(db, "like", 2, flags, 0, like, 0, 0);
    return sqlite3_create_collation(db, "NOCASE", SQLITE_UTF8, 0, nocase);
}
"""
TABLES = """
CREATE TABLE plain (id INTEGER PRIMARY KEY, name TEXT);
CREATE TABLE computed (id INTEGER PRIMARY KEY, name TEXT, big TEXT AS (upper(name)));
CREATE TABLE folded (id INTEGER, name TEXT COLLATE NOCASE PRIMARY KEY);
CREATE TABLE copied (id INTEGER PRIMARY KEY, name TEXT);
CREATE TRIGGER copy AFTER INSERT ON copied BEGIN INSERT INTO plain VALUES (1, upper(new.name)); END;
CREATE VIEW big AS SELECT upper(name) AS name FROM plain;
INSERT INTO computed VALUES (9, 'ö');
INSERT INTO folded VALUES (9, 'Ö');
"""


@pytest.fixture(scope="module")
def url(rqlited_binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    folder = build_extension(SOURCE, tmp_path_factory.mktemp("extensions"))
    options = NodeOptions(foreign_keys=True, extra=("-extensions-path", str(folder)))
    with running_node(rqlited_binary, tmp_path_factory.mktemp("node"), options) as node:
        with closing(pyrqlite.connect(node.url, autocommit=True)) as connection:
            connection.executescript(TABLES)
        yield node.url


@pytest.fixture
def connect_with_extension(url: str) -> Iterator[Connect]:
    with ExitStack() as stack:

        def open_connection(**options: object) -> pyrqlite.Connection:
            connection = connection_factory(url, [])(**options)
            stack.callback(connection.close)
            stack.callback(connection.rollback)
            return connection

        yield open_connection


@pytest.mark.parametrize(
    ("table", "read"),
    [
        ("plain", "SELECT upper(name) FROM plain"),
        ("plain", "UPDATE plain SET name = upper(name) RETURNING name"),
        ("plain", "SELECT 'Ä' FROM plain WHERE name LIKE 'Ä'"),
        ("plain", "SELECT 'Ä' FROM plain WHERE name = 'Ä' COLLATE NOCASE"),
        ("plain", "SELECT name FROM big"),
        ("copied", "SELECT name FROM plain"),
        ("computed", "SELECT big FROM computed WHERE id = 1"),
        ("folded", "SELECT 'Ä' FROM folded WHERE name = 'Ä'"),
    ],
)
def test_a_transaction_has_the_servers_result(
    connect_with_extension: Connect, table: str, read: str
) -> None:
    connection = connect_with_extension()
    connection.execute(f"INSERT INTO {table} VALUES (1, 'ä')")
    assert query(connection, read) == [("Ä",)]


def test_an_index_of_a_new_table_has_the_servers_error(connect_with_extension: Connect) -> None:
    connection = connect_with_extension()
    connection.execute("CREATE TABLE new (name)")
    connection.execute("INSERT INTO new VALUES ('ä'), ('Ä')")
    with pytest.raises(IntegrityError):
        connection.execute("CREATE UNIQUE INDEX by_name ON new (upper(name))")


def test_other_functions_stay_in_the_sandbox(connect_with_extension: Connect) -> None:
    connection = connect_with_extension()
    connection.execute("INSERT INTO plain VALUES (1, 'A')")
    sent = count_requests(connection)
    assert query(connection, "SELECT lower(name) FROM plain WHERE id = 1") == [("a",)]
    assert sent.paths == []


@pytest.mark.parametrize(
    "read", ["SELECT big FROM computed WHERE id = 9", "SELECT name FROM folded WHERE name = 'ö'"]
)
def test_a_replica_has_the_servers_result(
    connect_with_extension: Connect, read: str, tmp_path: Path
) -> None:
    connection = connect_with_extension(autocommit=True, replica=tmp_path / "app.db")
    assert [query(connection, read) for _ in range(3)] == [[("Ö",)]] * 3
