"""FOR UPDATE takes its locks, whatever else makes the driver rewrite or reroute the statement."""

import warnings
from contextlib import closing

import pytest

import pyrqlite
import pyrqlite.sqlite3
from pyrqlite import OperationalError

SCHEMA = """
    CREATE TABLE job (id INTEGER PRIMARY KEY, name TEXT);
    CREATE TABLE done (id INTEGER PRIMARY KEY, job INT, at DEFAULT CURRENT_TIMESTAMP);
    CREATE VIEW today AS SELECT date('now') AS day;
    INSERT INTO job VALUES (1, 'mail'), (2, 'print');
"""
# Each condition is true, and causes one rewrite.
CONDITIONS = {
    "none": "1",
    "pragma table": "(SELECT count(*) FROM pragma_foreign_keys)",
    "case-sensitive LIKE": "'a' LIKE 'a%'",
    "catalog": "(SELECT count(*) FROM sqlite_master)",
    "length guard": "length(hex('a') || 'b')",
    "constant call": "one(1)",
    "call on rows": "(SELECT max(one(id)) FROM job)",
    "TEMP table": "1 IN (SELECT id FROM wanted)",
    "clock": "date('now') > '2000'",
    "local time": "date('now', 'localtime') > '2000'",
    "view with a clock": "(SELECT count(day) FROM today)",
    "random value": "random() NOT NULL",
    "counter": "last_insert_rowid() >= 0",
    "encoded value": ":infinity > 0",
    "list": "1 IN (:one, :one, :one)",
}
VALUES = {"infinity": float("inf"), "one": 1}
LOCKED = "SELECT id FROM job WHERE id = 1 FOR UPDATE"
FORMS = {
    "query": "SELECT id FROM job WHERE {} AND id = 1 FOR UPDATE",
    "subquery": f"SELECT id FROM job WHERE {{}} AND id IN (SELECT 1) AND id IN ({LOCKED})",
    "insert": f"INSERT INTO done (job) SELECT 1 WHERE {{}} AND 1 IN ({LOCKED})",
    "returning": f"INSERT INTO done (job) SELECT 1 WHERE {{}} AND 1 IN ({LOCKED}) RETURNING id",
    "one row": f"INSERT INTO done (job) VALUES ({{}} AND 1 IN ({LOCKED})) RETURNING id",
    "update": f"UPDATE job SET name = 'sent' WHERE {{}} AND id IN ({LOCKED})",
    "insert into TEMP": f"INSERT INTO wanted SELECT 1 WHERE {{}} AND 1 IN ({LOCKED})",
    "update of TEMP": f"UPDATE wanted SET id = 1 WHERE {{}} AND id IN ({LOCKED})",
}


def execute(connection, sql):
    connection.execute(sql, VALUES)


def in_autocommit_mode(connection, sql):
    connection.autocommit = True
    connection.execute(sql, VALUES)


def executemany(connection, sql):
    connection.executemany(sql, [VALUES, VALUES])


def with_result_sets(connection, sql):
    connection.executemany(sql, [VALUES, VALUES], returning=True)


def in_pipeline(connection, sql):
    with connection.pipeline():
        connection.execute(sql, VALUES)


def stream(connection, sql):
    list(connection.cursor().stream(sql, VALUES))


def in_script(connection, sql):
    with connection.transaction():
        connection.executescript(sql.replace(":infinity", "1").replace(":one", "1"))


CALLS = [
    *((execute, form) for form in FORMS),
    *((executemany, form) for form in ("returning", "insert into TEMP")),
    *((in_autocommit_mode, form) for form in ("one row", "insert into TEMP")),
    (with_result_sets, "returning"),
    (in_pipeline, "returning"),
    (stream, "query"),
    (in_script, "update"),
]


@pytest.mark.every_case
@pytest.mark.parametrize(("call", "form"), CALLS)
def test_row_is_locked(server, call, form):
    unlocked = []
    with closing(pyrqlite.connect(server.url, lock_timeout=0)) as rival:
        rival.executescript(SCHEMA)
        for cause, condition in CONDITIONS.items():
            is_sqlite3 = cause in ("catalog", "length guard") and call is not with_result_sets
            connect = pyrqlite.sqlite3.connect if is_sqlite3 else pyrqlite.connect
            with closing(connect(server.url, lock_timeout=0, autocommit=False)) as worker:
                prepare(worker, cause, needs_temp="TEMP" in cause + form)

                # The rival goes first, because the worker's write may lock the whole database.
                rival.execute(LOCKED)
                try:
                    with warnings.catch_warnings(action="ignore"):
                        call(worker, FORMS[form].format(condition))
                except OperationalError as error:
                    if "database is locked" not in str(error):
                        raise
                else:
                    unlocked.append(cause)
                worker.rollback()
                rival.rollback()

    assert unlocked == []


def prepare(worker, cause, *, needs_temp):
    if needs_temp:
        worker.executescript("CREATE TEMP TABLE wanted (id); INSERT INTO wanted VALUES (1)")
    if "call" in cause:
        worker.create_function("one", 1, lambda _: 1, deterministic=True)
    if cause == "case-sensitive LIKE":
        worker.execute("PRAGMA case_sensitive_like = ON")
    if cause == "length guard" and hasattr(worker, "setlimit"):
        worker.setlimit(pyrqlite.sqlite3.SQLITE_LIMIT_LENGTH, 1000)
    worker.commit()


@pytest.mark.parametrize("source", ["job", "(SELECT * FROM job JOIN wanted USING (id))"])
def test_copy_into_a_temporary_table_keeps_its_lock(server, source):
    with (
        closing(pyrqlite.connect(server.url, lock_timeout=0)) as rival,
        closing(pyrqlite.connect(server.url)) as worker,
    ):
        rival.executescript(SCHEMA)
        prepare(worker, "none", needs_temp=True)
        copy = f"INSERT INTO wanted SELECT * FROM (SELECT id FROM {source} WHERE id = 1 FOR UPDATE)"
        assert worker.execute(copy).rowcount == 1

        with pytest.raises(OperationalError, match="database is locked"):
            rival.execute(LOCKED)
        worker.commit()
        assert rival.execute(LOCKED).fetchall() == [(1,)]

        rival.rollback()
        worker.autocommit = True
        assert worker.execute(f"{copy} RETURNING id").fetchall() != []
        assert not worker.in_transaction
        assert rival.execute(LOCKED).fetchall() == [(1,)]
