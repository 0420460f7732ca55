"""A user who may write, but cannot read the schema, gets SQLite's result or a clear error."""

from contextlib import ExitStack, closing

import pytest

import pyrqlite
from pyrqlite import AccessDeniedError, IntegrityError, NotSupportedError
from pyrqlite.hooks import sqlite3_hooks
from rqlite_embedded import EmbeddedServer, Options
from tests.support.clients import query
from tests.support.rqlited import NodeOptions, User, write_users

USERS = (User("owner", "o", ("all",)), User("sensor", "s", ("execute", "status")))
SCHEMA = """
    CREATE TABLE site (id INTEGER PRIMARY KEY);
    CREATE TABLE reading (site REFERENCES site);
    CREATE TABLE task (task);
"""


@pytest.fixture(params=["embedded", pytest.param("rqlited", marks=pytest.mark.rqlited)])
def url(request, tmp_path):
    with ExitStack() as stack:
        if request.param == "embedded":
            options = Options(auth=str(write_users(USERS, tmp_path)), fk=True)
            yield stack.enter_context(EmbeddedServer(None, options)).url
        else:
            options = NodeOptions(users=USERS, foreign_keys=True)
            yield request.getfixturevalue("rqlited_factory")(options).url


@pytest.fixture
def owner(url):
    with closing(pyrqlite.connect(url, user="owner", password="o", autocommit=True)) as opened:
        opened.executescript(SCHEMA)
        yield opened


@pytest.fixture
def sensor(url, owner):
    with closing(pyrqlite.connect(url, user="sensor", password="s", autocommit=True)) as opened:
        yield opened


def test_settings_that_depend_on_the_schema(owner, sensor):
    sensor.execute("PRAGMA trusted_schema = OFF")
    sensor.execute("INSERT INTO task VALUES ('sweep')")
    assert query(owner, "SELECT * FROM task") == [("sweep",)]

    sensor.execute("PRAGMA case_sensitive_like = ON")
    with pytest.raises(AccessDeniedError):
        sensor.execute("SELECT * FROM task")

    sensor.execute("PRAGMA foreign_keys = OFF")
    sensor.execute("PRAGMA legacy_alter_table = ON")
    with pytest.raises(NotSupportedError, match="permission to read the schema"):
        sensor.executescript("CREATE TABLE new (a); ALTER TABLE task RENAME TO chore")


def test_value_that_looks_like_a_full_text_command(owner, sensor):
    sensor.execute("INSERT INTO task (task) VALUES ('integrity-check')")
    sensor.executescript("INSERT INTO task (task) VALUES ('integrity-check')")

    assert query(owner, "SELECT * FROM task") == [("integrity-check",)] * 2


def test_orphan_in_a_script(sensor):
    with pytest.raises(IntegrityError, match="FOREIGN KEY"):
        sensor.executescript("INSERT INTO reading VALUES (9)")


def test_denied_lookup_keeps_the_earlier_rows_of_a_batch(owner, sensor):
    def rows():
        yield ("sweep",)
        yield sensor.execute("SELECT * FROM task").fetchone()

    sqlite3_hooks.keep_earlier_work(sensor)
    with pytest.raises(AccessDeniedError):
        sensor.executemany("INSERT INTO task VALUES (?)", rows())

    assert query(owner, "SELECT * FROM task") == [("sweep",)]
