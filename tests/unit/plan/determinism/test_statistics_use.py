"""Only a write that lists its rows, or finds one by key, needs no statistics."""

import apsw
import pytest

from pyrqlite._plan.determinism.row_order.statistics_use import statistics_use
from pyrqlite._sql.statement import parse
from tests.support.sqlite_oracle import schema_of

pytestmark = pytest.mark.every_case

TABLES = """
    CREATE TABLE job (id INTEGER PRIMARY KEY, n);
    CREATE TABLE uuid (id TEXT PRIMARY KEY, n);
    CREATE TABLE caseless (id TEXT COLLATE NOCASE, n, PRIMARY KEY (id COLLATE BINARY));
    CREATE TABLE email (id TEXT, n, PRIMARY KEY (id COLLATE NOCASE));
    CREATE TABLE watched (n);
    CREATE TABLE audit (n);
    CREATE VIRTUAL TABLE search USING fts5(body);
    ANALYZE;
    CREATE TRIGGER counted AFTER INSERT ON watched BEGIN
        INSERT INTO audit SELECT count(*) FROM sqlite_stat1;
    END;
"""


@pytest.mark.parametrize(
    ("sql", "use"),
    [
        ("INSERT INTO job VALUES (1, 2)", "NONE"),
        ("UPDATE job SET n = 1 WHERE id = ?", "NONE"),
        ("DELETE FROM uuid WHERE id = ? AND n = 1", "NONE"),
        ("DROP INDEX old", "NONE"),
        ("DROP TABLE job", "PLAN"),
        ("INSERT INTO job SELECT * FROM uuid", "PLAN"),
        ("INSERT INTO job VALUES (1, (SELECT n FROM uuid))", "PLAN"),
        ("INSERT INTO search VALUES ('a')", "PLAN"),
        ("UPDATE job SET n = 1 WHERE id > ?", "PLAN"),
        ("UPDATE job SET n = 1 WHERE id = job.n", "PLAN"),
        ("UPDATE job SET n = audit.n FROM audit WHERE id = ?", "PLAN"),
        ("DELETE FROM job WHERE id = ? AND n ->> 'a' = 1", "PLAN"),
        ("UPDATE job SET n = 1 WHERE id = n", "PLAN"),
        ("DELETE FROM email WHERE id = ?", "PLAN"),
        ("DELETE FROM caseless WHERE id = ?", "PLAN"),
        ("INSERT INTO audit SELECT name FROM sqlite_schema", "CATALOG"),
        ("INSERT INTO watched VALUES (1)", "TABLE"),
    ],
)
def test_with_a_schema(sql: str, use: str) -> None:
    database = apsw.Connection(":memory:")
    database.execute(TABLES)

    assert statistics_use(parse(sql), schema_of(database)).name == use


@pytest.mark.parametrize(
    ("sql", "use"),
    [
        ("INSERT INTO job VALUES (1, 2)", "NONE"),
        ("INSERT INTO job SELECT * FROM uuid", "PLAN"),
        ("INSERT INTO job VALUES (1, (SELECT n FROM uuid))", "PLAN"),
        ("UPDATE job SET n = 1 WHERE id = ?", "PLAN"),
        ("INSERT INTO sqlite_stat1 VALUES ('job', NULL, '9')", "TABLE"),
    ],
)
def test_user_who_cannot_read_the_schema(sql: str, use: str) -> None:
    assert statistics_use(parse(sql), None).name == use
