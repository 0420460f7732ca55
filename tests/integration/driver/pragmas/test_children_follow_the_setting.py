"""Child rows are kept or deleted as in SQLite, however the foreign key setting comes about."""

import sqlite3
from contextlib import closing
from typing import Any

import pytest
import requests

import pyrqlite
from pyrqlite import IntegrityError, NotSupportedError
from pyrqlite._engine.pragmas.foreign_keys_pragma import configure_foreign_keys
from tests.support.meter import Counting, count_requests
from tests.support.plain_http import post
from tests.support.servers import RunningServer

EMPTY = "DROP TABLE IF EXISTS child; DROP TABLE IF EXISTS parent; DROP TABLE IF EXISTS other;"
PARENT = ["CREATE TABLE parent (id INTEGER PRIMARY KEY)", "INSERT INTO parent VALUES (1), (2)"]
CHILD = [
    "CREATE TABLE child (id REFERENCES parent ON DELETE CASCADE)",
    "INSERT INTO child VALUES (1), (2)",
]
ON = "PRAGMA foreign_keys = ON"
OFF = "PRAGMA foreign_keys = OFF"
ADD = "INSERT INTO parent VALUES (3)"
DELETE = "DELETE FROM parent WHERE id = 1"
DROP = "DROP TABLE parent"
CHILDREN = "SELECT id FROM child"
IMITATION = (
    "CREATE TRIGGER keep BEFORE DELETE ON parent "
    "BEGIN SELECT RAISE(ABORT, 'FOREIGN KEY constraint failed'); END"
)


def script(*statements: str) -> str:
    return ";".join(statements) + ";"


FAMILY = script(*PARENT, *CHILD)
PROGRAMS = {
    "off in a transaction": [FAMILY, "BEGIN", OFF, DELETE, "COMMIT"],
    "off in a script's transaction": [FAMILY, script("BEGIN", OFF, DELETE, "COMMIT")],
    "too late in a script": [FAMILY, ON, script("BEGIN", OFF, DELETE, "COMMIT")],
    "script turns them on": [FAMILY, OFF, script(DELETE, ON, "DELETE FROM parent")],
    "script turns them off": [FAMILY, ON, script(DELETE, OFF, "DELETE FROM parent")],
    "script drops, then turns them on": [FAMILY, script(DROP, *PARENT, ON, DELETE)],
    "script drops its own parent": [script(*PARENT, *CHILD, DROP)],
    "script drops a renamed parent": [
        FAMILY,
        script("ALTER TABLE parent RENAME TO other", "DROP TABLE other"),
    ],
    "transaction drops a new child's parent": [*PARENT, "BEGIN", *CHILD, DROP, "COMMIT"],
    "transaction adds a child": [*PARENT, OFF, "BEGIN", *CHILD, DELETE, "COMMIT"],
}


def children_after(connection: Any, steps: list[str]) -> list[Any]:
    for sql in steps:
        if ";" in sql:
            connection.executescript(sql)
        else:
            connection.execute(sql)

    connection.commit()
    return list(connection.execute(CHILDREN).fetchall())


def times_sent(sent: Counting, sql: str) -> int:
    writes = [request for request in sent.requests if request.path != "/db/query"]
    return sum(sql.encode() in (request.body or b"") for request in writes)


def test_children_are_as_in_sqlite(fk_server: str) -> None:
    for name, steps in PROGRAMS.items():
        with closing(sqlite3.connect(":memory:", isolation_level=None)) as oracle:
            expected = children_after(oracle, steps)
        with closing(pyrqlite.connect(fk_server, isolation_level=None)) as ours:
            assert children_after(ours, [EMPTY, *steps]) == expected, name


def test_pragma_is_ignored_after_an_implicit_begin(fk_server: str) -> None:
    steps = [FAMILY, OFF, ADD, ON, DELETE]
    with (
        closing(sqlite3.connect(":memory:")) as oracle,
        closing(pyrqlite.connect(fk_server)) as ours,
    ):
        assert children_after(ours, steps) == children_after(oracle, steps)


def test_drop_keeps_children_that_another_client_has_just_added(fk_server: str) -> None:
    with closing(pyrqlite.connect(fk_server, isolation_level=None)) as connection:
        for sql in PARENT:
            connection.execute(sql)
        requests.post(f"{fk_server}/db/execute", json=CHILD, timeout=10).raise_for_status()

        assert children_after(connection, [DROP]) == [(1,), (2,)]


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("method", "sql"),
    [
        ("execute", DELETE),
        ("executescript", DELETE),
        # The driver cannot tell which tables this statement uses.
        ("execute", f"{DELETE} AND EXISTS (SELECT 1 FROM sqlite_stat1)"),
    ],
)
@pytest.mark.filterwarnings("ignore::pyrqlite.DeterminismWarning")
@pytest.mark.parametrize("key", ["ON DELETE CASCADE", "", "DEFERRABLE INITIALLY DEFERRED"])
def test_delete_keeps_children_that_another_client_has_just_added(
    fk_server: str, key: str, method: str, sql: str
) -> None:
    child = [f"CREATE TABLE child (id REFERENCES parent {key})", CHILD[1]]
    with closing(pyrqlite.connect(fk_server, autocommit=True, foreign_keys=False)) as connection:
        for step in (*PARENT, "ANALYZE", "DELETE FROM parent WHERE id = 3"):
            connection.execute(step)
        requests.post(f"{fk_server}/db/execute", json=child, timeout=10).raise_for_status()

        getattr(connection, method)(sql)

        assert connection.execute("SELECT id FROM parent").fetchall() == [(2,)]
        assert connection.execute(CHILDREN).fetchall() == [(1,), (2,)]


@pytest.mark.every_case
@pytest.mark.parametrize("method", ["execute", "executescript"])
def test_update_keeps_children_that_another_client_has_just_added(
    fk_server: str, method: str
) -> None:
    child = ["CREATE TABLE child (id REFERENCES parent ON UPDATE CASCADE)", CHILD[1]]
    with closing(pyrqlite.connect(fk_server, autocommit=True, foreign_keys=False)) as connection:
        for step in (*PARENT, "DELETE FROM parent WHERE id = 3"):
            connection.execute(step)
        post(fk_server, "/db/execute", child)

        getattr(connection, method)("UPDATE parent SET id = 9 WHERE id = 1")

        assert connection.execute(CHILDREN).fetchall() == [(1,), (2,)]


def test_delete_bypasses_a_new_key_that_names_a_missing_column(fk_server: str) -> None:
    with closing(pyrqlite.connect(fk_server, autocommit=True, foreign_keys=False)) as connection:
        for step in (*PARENT, "DELETE FROM parent WHERE id = 3"):
            connection.execute(step)
        post(fk_server, "/db/execute", ["CREATE TABLE child (id REFERENCES parent (missing))"])

        assert connection.execute(DELETE).rowcount == 1


def test_script_renames_a_parent_whose_child_is_new(fk_server: str) -> None:
    with closing(pyrqlite.connect(fk_server, autocommit=True, foreign_keys=False)) as connection:
        for step in (*PARENT, "DELETE FROM parent WHERE id = 3"):
            connection.execute(step)
        requests.post(f"{fk_server}/db/execute", json=CHILD, timeout=10).raise_for_status()

        connection.executescript(script("ALTER TABLE parent RENAME TO other", "DELETE FROM other"))

        assert connection.execute(CHILDREN).fetchall() == [(1,), (2,)]


@pytest.mark.every_case
@pytest.mark.parametrize("begin", ["BEGIN", "BEGIN IMMEDIATE"])
@pytest.mark.parametrize("key", ["", "DEFERRABLE INITIALLY DEFERRED"])
def test_commit_bypasses_a_key_that_another_client_has_just_added(
    fk_server: str, key: str, begin: str
) -> None:
    child = [f"CREATE TABLE child (id REFERENCES parent {key})", CHILD[1]]
    with closing(pyrqlite.connect(fk_server, autocommit=True, foreign_keys=False)) as connection:
        for step in (*PARENT, begin, DELETE):
            connection.execute(step)
        requests.post(f"{fk_server}/db/execute", json=child, timeout=10).raise_for_status()

        connection.commit()

        assert connection.execute("SELECT id FROM parent").fetchall() == [(2,)]
        assert connection.execute(CHILDREN).fetchall() == [(1,), (2,)]


@pytest.mark.every_case
@pytest.mark.parametrize("method", ["execute", "executescript"])
def test_trigger_that_imitates_a_foreign_key_raises_its_error(fk_server: str, method: str) -> None:
    with closing(pyrqlite.connect(fk_server, autocommit=True, foreign_keys=False)) as connection:
        for step in (*PARENT, IMITATION):
            connection.execute(step)

        with pytest.raises(IntegrityError, match="FOREIGN KEY"):
            getattr(connection, method)(DELETE)


@pytest.mark.every_case
@pytest.mark.parametrize(("child", "attempts"), [([], 2), (CHILD, 1)], ids=["no key", "bypassed"])
def test_commit_raises_the_error_of_a_trigger_that_imitates_a_foreign_key(
    fk_server: str, child: list[str], attempts: int
) -> None:
    with closing(pyrqlite.connect(fk_server, foreign_keys=False)) as connection:
        connection.executescript(script(*PARENT, *child, IMITATION))
        with connection.migration():  # defers the error until the commit
            connection.execute(DELETE)
        sent = count_requests(connection)

        with pytest.raises(IntegrityError, match="FOREIGN KEY"):
            connection.commit()
        assert times_sent(sent, DELETE) == attempts


@pytest.mark.every_case
@pytest.mark.parametrize("method", ["execute", "executescript"])
@pytest.mark.parametrize(
    ("foreign_keys", "sql"),
    [(True, "INSERT INTO child VALUES (9)"), (False, "INSERT INTO parent VALUES (1)")],
    ids=["enforced key", "other constraint"],
)
def test_ordinary_violation_is_not_retried(
    fk_server: str, foreign_keys: bool, sql: str, method: str
) -> None:
    connection = pyrqlite.connect(fk_server, autocommit=True, foreign_keys=foreign_keys)
    with closing(connection):
        connection.executescript(FAMILY)
        sent = count_requests(connection)

        with pytest.raises(IntegrityError):
            getattr(connection, method)(sql)
        assert times_sent(sent, sql) == 1


@pytest.mark.every_case
@pytest.mark.parametrize("method", ["execute", "executescript"])
def test_insert_does_not_depend_on_new_children(fk_server: str, method: str) -> None:
    """Otherwise, a node whose file alone has the child table would skip the write."""
    with closing(pyrqlite.connect(fk_server, autocommit=True)) as connection:
        for step in PARENT:
            connection.execute(step)
        post(fk_server, "/db/execute", CHILD)
        sent = count_requests(connection)

        getattr(connection, method)(ADD)
        assert times_sent(sent, ADD) == 1


@pytest.mark.filterwarnings("ignore::pyrqlite.DeterminismWarning")
def test_query_does_not_depend_on_new_children(fk_server: str) -> None:
    with closing(pyrqlite.connect(fk_server)) as connection:
        connection.executescript(script(*PARENT, "ANALYZE"))
        # The driver cannot tell which tables this statement uses.
        connection.execute("SELECT id FROM parent WHERE EXISTS (SELECT 1 FROM sqlite_stat1)")
        connection.execute(ADD)
        post(fk_server, "/db/execute", CHILD)

        connection.commit()
        assert connection.execute("SELECT id FROM parent").fetchall() == [(1,), (2,), (3,)]


@pytest.mark.every_case
@pytest.mark.parametrize("method", ["execute", "executescript"])
def test_children_do_not_matter_to_a_server_without_foreign_keys(
    server: RunningServer, method: str
) -> None:
    with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
        for step in PARENT:
            connection.execute(step)
        post(server.url, "/db/execute", CHILD)
        sent = count_requests(connection)

        getattr(connection, method)(DELETE)
        assert times_sent(sent, DELETE) == 1


def test_script_notices_a_changed_view(fk_server: str) -> None:
    """A script depends on the definitions that it reads, not only on those that it writes."""
    with closing(pyrqlite.connect(fk_server, autocommit=True)) as connection:
        for step in ("CREATE VIEW next AS SELECT 3", *PARENT):
            connection.execute(step)
        change = ["DROP VIEW next", "CREATE VIEW next AS SELECT random()"]
        post(fk_server, "/db/execute?norwrandom", change)

        with pytest.raises(NotSupportedError, match="random"):
            connection.executescript("INSERT INTO parent SELECT * FROM next")


@pytest.mark.every_case
@pytest.mark.parametrize("is_new", [False, True])
def test_cascade_of_an_earlier_drop_is_not_undone(fk_server: str, is_new: bool) -> None:
    others = "CREATE TABLE other (id PRIMARY KEY); CREATE TABLE leaf (id REFERENCES other)"
    steps = ["BEGIN", *PARENT, *CHILD] if is_new else [*PARENT, *CHILD, "BEGIN"]

    with closing(pyrqlite.connect(fk_server, autocommit=True)) as connection:
        connection.executescript(others)
        for sql in (*steps, DROP):
            connection.execute(sql)

        with pytest.raises(NotSupportedError, match=DROP), connection.migration():
            connection.execute("DROP TABLE other")
        assert children_after(connection, ["COMMIT"]) == []


def test_migration_that_drops_a_parent_commits_no_orphans(fk_server: str) -> None:
    with closing(pyrqlite.connect(fk_server)) as connection:
        connection.executescript(FAMILY)
        with connection.migration():
            connection.execute(DROP)
            connection.execute(PARENT[0])

        with pytest.raises(IntegrityError, match="a row of child"):
            connection.commit()


def test_migration_may_leave_orphans_if_the_connection_has_foreign_keys_off(fk_server: str) -> None:
    with closing(pyrqlite.connect(fk_server, foreign_keys=False)) as connection:
        connection.executescript(FAMILY)
        with connection.migration():
            connection.execute(DELETE)

        assert children_after(connection, []) == [(1,), (2,)]


@pytest.mark.every_case
@pytest.mark.parametrize(
    "steps", [[ON, "BEGIN", DELETE], [OFF, "SAVEPOINT early", DELETE, "ROLLBACK TO early"]]
)
def test_setconfig_is_refused_after_a_write(fk_server: str, steps: list[str]) -> None:
    with closing(pyrqlite.connect(fk_server, isolation_level=None)) as connection:
        connection.executescript(FAMILY)
        for sql in steps:
            connection.execute(sql)

        with pytest.raises(NotSupportedError, match="commit or roll back"):
            configure_foreign_keys(connection._session, OFF in steps)
        connection.rollback()
