"""TEMP tables, views, indexes and triggers behave as they do in SQLite."""

import pytest

from pyrqlite import sqlite3
from pyrqlite._plan.conflicts.predicate import FetchLimits
from tests.integration.driver.client_objects.steps import run_all
from tests.support.meter import count_requests
from tests.support.sqlite_oracle import Compare

# A split write finds the rows of a table without a key by their rowids.
pytestmark = pytest.mark.filterwarnings("ignore:a write uses the rowid")

PICKED = """
CREATE TEMP TABLE picked (id TEXT PRIMARY KEY, n INT CHECK (n > 0), note DEFAULT 'none');
INSERT INTO picked (id, n) VALUES ('6f1e', 1), ('gone', 2);
"""


@pytest.mark.parametrize(
    "script",
    [
        """
        SELECT name, n FROM customer JOIN picked ON picked.id = customer.id
        SELECT p.id, number FROM picked p LEFT JOIN sale ON customer = p.id ORDER BY 1, 2
        SELECT c.id, n FROM customer c LEFT JOIN temp.picked p ON p.id = c.id ORDER BY 1
        SELECT id FROM customer WHERE id NOT IN (SELECT id FROM picked) ORDER BY 1
        SELECT id FROM customer WHERE EXISTS (SELECT 1 FROM picked WHERE id = 'gone') ORDER BY 1
        SELECT id FROM customer WHERE id IN (SELECT name FROM picked)
        SELECT * FROM named, picked WHERE n = 2 ORDER BY price
        WITH picked AS (SELECT '9d' AS id) SELECT name FROM customer JOIN picked ON picked.id = customer.id
        SELECT missing FROM picked, log
        SELECT * FROM picked, missing
        """,
        """
        INSERT INTO picked (id, n) VALUES ('6f1e', 1)
        INSERT INTO picked (id, n) VALUES ('new', 0)
        INSERT INTO picked (id, n) SELECT customer, sum(number) FROM sale GROUP BY 1 ON CONFLICT DO UPDATE SET n = 9
        INSERT INTO picked (id, n) SELECT name, 5 FROM search WHERE search MATCH 'ann' RETURNING note
        SELECT last_insert_rowid(), changes()
        INSERT INTO picked (id, n) VALUES ('next', last_insert_rowid())
        UPDATE picked SET note = (SELECT name FROM customer WHERE customer.id = picked.id)
        UPDATE picked SET n = n + s.number FROM sale AS s WHERE s.customer = id AND s.number = 2
        DELETE FROM picked WHERE id NOT IN (SELECT id FROM customer) AND n < 5
        SELECT * FROM picked ORDER BY id
        ROLLBACK
        SELECT * FROM picked ORDER BY id
        """,
        """
        UPDATE customer SET secret = (SELECT n FROM picked WHERE picked.id = customer.id)
        INSERT INTO customer (id, name) SELECT id, note FROM picked WHERE id NOT IN (SELECT id FROM customer)
        UPDATE sale SET price = n FROM picked WHERE picked.id = customer
        DELETE FROM log WHERE what IN (SELECT id FROM picked)
        COMMIT
        SELECT c.*, price, what FROM customer c, sale, log ORDER BY id, customer, number, what
        """,
        """
        CREATE TEMP TABLE old AS SELECT * FROM sale
        SELECT sql FROM sqlite_temp_master WHERE name = 'old'
        CREATE TEMP TABLE IF NOT EXISTS old AS SELECT * FROM log
        DROP VIEW named
        DROP TABLE sale
        CREATE TABLE sale AS SELECT customer, price + n AS price, photo FROM old JOIN picked ON id = customer
        SELECT *, typeof(price) FROM sale
        SELECT sql FROM sqlite_master WHERE name = 'sale'
        DROP TABLE old
        SELECT * FROM old
        """,
        """
        CREATE TEMP TABLE log (what)
        CREATE INDEX by_what ON log (what)
        INSERT INTO log SELECT what || '!' FROM main.log
        INSERT INTO customer (id) VALUES ('aa')
        SELECT * FROM log ORDER BY 1
        SELECT * FROM main.log, temp.log ORDER BY 1, 2
        SELECT name FROM sqlite_temp_master ORDER BY 1
        PRAGMA index_list(log)
        PRAGMA main.index_list(log)
        DROP TABLE log
        SELECT * FROM log ORDER BY 1
        """,
        """
        CREATE TEMP VIEW rich AS SELECT name, price FROM named WHERE price > 1
        CREATE VIEW temp.both AS SELECT name, n FROM rich, picked
        SELECT * FROM both ORDER BY 1, 2
        PRAGMA table_info(both)
        ALTER TABLE picked RENAME COLUMN note TO remark
        SELECT name FROM pragma_table_info('picked') UNION ALL SELECT name FROM pragma_table_info('log')
        SELECT m.name, count(*) FROM sqlite_temp_master m, pragma_table_info(m.name) GROUP BY 1
        SELECT name FROM (SELECT * FROM sqlite_master UNION ALL SELECT * FROM sqlite_temp_master) ORDER BY 1
        CREATE VIEW wrong AS SELECT * FROM temp.picked
        """,
        """
        CREATE TEMP TABLE gone (id)
        CREATE TRIGGER keep AFTER DELETE ON picked BEGIN INSERT INTO gone VALUES (old.id); END
        SAVEPOINT a
        DELETE FROM picked WHERE n = 1
        SAVEPOINT b
        SAVEPOINT c
        CREATE TEMP TABLE log (other)
        DELETE FROM picked
        RELEASE c
        SAVEPOINT d
        ROLLBACK TO d
        SELECT * FROM gone
        ROLLBACK TO b
        SELECT * FROM gone, log ORDER BY 1, 2
        RELEASE a
        SELECT * FROM gone
        """,
        """
        INSERT INTO log VALUES ('lost')
        INSERT INTO picked VALUES ('lost', 1, 1)
        INSERT OR ROLLBACK INTO picked VALUES ('lost', 1, 1)
        SELECT * FROM picked, log ORDER BY id, what
        """,
        """
        PRAGMA case_sensitive_like = ON
        SELECT name FROM customer, picked WHERE name LIKE 'a%' OR note LIKE 'N%'
        BEGIN
        PRAGMA query_only = ON
        DELETE FROM picked
        PRAGMA query_only = OFF
        """,
    ],
    ids=[
        "queries",
        "writes",
        "split",
        "copies",
        "hides",
        "views",
        "savepoints",
        "rollback",
        "settings",
    ],
)
def test_statements_have_the_results_of_sqlite(compare: Compare, script: str) -> None:
    compare(lambda connection: connection.executescript(PICKED) and None)
    run_all(compare, script)


def test_executemany_keeps_the_rows_before_an_error(connection: sqlite3.Connection) -> None:
    connection.executescript(PICKED)
    sql = "INSERT INTO picked (id, n) VALUES (?, ?)"
    assert connection.executemany(sql, [("a", 1), ("b", 2)]).rowcount == 2
    with pytest.raises(sqlite3.IntegrityError):
        connection.executemany(sql, [("c", 1), ("d", 0)])
    assert connection.execute("SELECT count(*) FROM picked").fetchone() == (5,)


def test_temp_only_statements_send_no_requests(connection: sqlite3.Connection) -> None:
    sent = count_requests(connection)
    connection.executescript(PICKED)
    with connection:
        connection.execute("UPDATE picked SET n = n + value FROM json_each('[1]')")
    assert connection.execute("SELECT sum(n) FROM picked").fetchone() == (5,)
    assert sent.paths == []


@pytest.mark.parametrize("others", [0, 2000])
def test_join_fetches_only_matching_server_rows(
    connection: sqlite3.Connection, monkeypatch: pytest.MonkeyPatch, others: int
) -> None:
    monkeypatch.setattr(
        "pyrqlite._transaction.workspace.predicate_queries.MAX_LIMITS", FetchLimits(2, 1000)
    )
    connection.executescript(PICKED)
    connection.executemany(
        "INSERT INTO picked (id) VALUES (?)", [(f"k{n}",) for n in range(others)]
    )
    joined = "SELECT name FROM customer JOIN picked ON picked.id = customer.id"
    assert connection.execute(joined).fetchall() == [("Ann Lee",)]
    connection.execute("CREATE TEMP TABLE copied AS SELECT * FROM customer")
    with pytest.raises(
        sqlite3.NotSupportedError, match=r"cannot see temp\.picked.*rows.* of customer"
    ):
        connection.execute("DELETE FROM customer WHERE id NOT IN (SELECT rowid FROM picked)")
    assert (
        connection.execute("DELETE FROM customer WHERE id IN (SELECT id FROM picked)").rowcount == 1
    )


@pytest.mark.parametrize(
    "sql",
    [
        "CREATE TEMP TRIGGER t AFTER INSERT ON log BEGIN INSERT INTO picked (id) VALUES (1); END",
        "CREATE TRIGGER t AFTER INSERT ON picked BEGIN INSERT INTO log VALUES (1); END",
        "SELECT picked.rowid FROM search, picked WHERE search MATCH note",
    ],
)
def test_unsupported_mix_of_temp_and_server_objects_is_refused(
    connection: sqlite3.Connection, sql: str
) -> None:
    connection.executescript(PICKED)
    with pytest.raises(sqlite3.NotSupportedError, match="only this connection has"):
        connection.execute(sql)
    assert connection.execute("SELECT count(*) FROM sqlite_temp_master").fetchone() == (2,)
