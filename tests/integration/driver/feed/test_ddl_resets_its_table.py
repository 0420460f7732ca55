"""DDL sent by the driver logs a table reset, even if the definition ends up unchanged."""

import pytest

from pyrqlite import Connection, NotSupportedError
from tests.integration.driver.feed.consumer import Consumer, begin, catch_up, resets_in
from tests.support.clients import query
from tests.support.plain_http import execute_over_http

TABLE = "CREATE TABLE Item (id INTEGER PRIMARY KEY, a)"
SETUP = (TABLE, "INSERT INTO item VALUES (1, 'x')", "CREATE TABLE other (id INTEGER PRIMARY KEY)")
INDEX = "CREATE UNIQUE INDEX IF NOT EXISTS i ON item (a)"
TRIGGER = "CREATE TRIGGER IF NOT EXISTS g AFTER INSERT ON item BEGIN SELECT RAISE(IGNORE); END"
WRITE = "REPLACE INTO item VALUES (2, 'x')"


@pytest.mark.parametrize("is_script", [False, True])
@pytest.mark.parametrize(
    "statements",
    [
        ["ALTER TABLE main.ITEM DROP COLUMN a", "ALTER TABLE [item] ADD COLUMN a"],
        [INDEX, WRITE, "DROP INDEX i"],
        [TRIGGER, WRITE, "DROP TRIGGER g"],
    ],
)
def test_reverted_ddl_resets_table(
    url: str, consumer: Consumer, statements: list[str], is_script: bool
) -> None:
    begin(url, consumer, *SETUP)
    if is_script:
        consumer.connection.executescript(";".join(statements))
    else:
        with consumer.connection.transaction():
            for statement in statements:
                consumer.connection.execute(statement)
    assert resets_in(catch_up(url, consumer)) == ["Item"]


def test_a_rebuild_that_copies_the_triggers(url: str, consumer: Consumer) -> None:
    begin(url, consumer, *SETUP)
    texts = query(consumer.connection, "SELECT sql FROM sqlite_schema WHERE tbl_name = 'Item'")
    consumer.connection.executescript(";".join(["DROP TABLE item", *(sql for (sql,) in texts)]))
    assert resets_in(catch_up(url, consumer)) == ["Item"]


def test_harmless_ddl_resets_nothing(url: str, consumer: Consumer) -> None:
    begin(url, consumer, *SETUP, INDEX, TRIGGER)
    consumer.connection.executescript(f"{INDEX}; {TRIGGER}; CREATE INDEX plain ON item (a)")
    for statement in ("BEGIN", "ALTER TABLE item ADD COLUMN b", "ROLLBACK"):
        consumer.connection.execute(statement)
    assert catch_up(url, consumer) == []


def test_changes_function_after_ddl_in_script_is_rejected(connection: Connection) -> None:
    connection.execute(TABLE)
    with pytest.raises(NotSupportedError, match="changes"):
        connection.executescript(f"{WRITE}; {INDEX}; INSERT INTO item VALUES (3, changes())")
    assert query(connection, "SELECT * FROM item") == []


@pytest.mark.parametrize("way", ["autocommit", "transaction", "script"])
def test_ddl_works_before_version_table_exists(url: str, connection: Connection, way: str) -> None:
    execute_over_http(url, *SETUP, "DROP TABLE IF EXISTS _pyrqlite_versions")
    alter = "ALTER TABLE item ADD COLUMN b"
    if way == "script":
        connection.executescript(f"{alter}; UPDATE item SET b = (SELECT b FROM item LIMIT 1)")
    else:
        for statement in [alter] if way == "autocommit" else ["BEGIN", alter, "COMMIT"]:
            connection.execute(statement)
    assert query(connection, "SELECT b FROM item") == [(None,)]
