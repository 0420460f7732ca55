"""As on SQLite, raw SQL in a migration runs no foreign key actions."""

from collections.abc import Iterator
from typing import Any

import pytest
from django.apps.registry import Apps
from django.db import IntegrityError, connection, migrations, models, transaction
from django.db.migrations.state import ProjectState
from django.test.utils import CaptureQueriesContext

from tests.support.django_project.databases import django_at

OFF = "PRAGMA foreign_keys = OFF"
ON = "PRAGMA foreign_keys = ON"
SCHEMA = """
    CREATE TABLE author (id INTEGER PRIMARY KEY);
    CREATE TABLE book (id INTEGER PRIMARY KEY, author REFERENCES author ON DELETE CASCADE);
    INSERT INTO author VALUES (1), (2);
    INSERT INTO book (author) VALUES (1), (2)
"""
COPY = "CREATE TABLE next (id INTEGER PRIMARY KEY); INSERT INTO next SELECT * FROM author"
REBUILD = f"{COPY}; DROP TABLE author; ALTER TABLE next RENAME TO author"
REFILL = f"{COPY}; DELETE FROM author; INSERT INTO author SELECT * FROM next; DROP TABLE next"
DELETE = "DELETE FROM author WHERE id = 1"

each_atomicity = pytest.mark.parametrize("atomic", [True, False], ids=["atomic", "not atomic"])


@pytest.fixture(autouse=True)
def _database(fk_server: str) -> Iterator[None]:
    with django_at(fk_server):
        run(SCHEMA)
        yield


def run(script: str) -> None:
    with connection.cursor() as cursor:
        for sql in script.split(";"):
            cursor.execute(sql)


def migrate(operation: Any, *, atomic: bool) -> None:
    migration = migrations.Migration("change", "library")
    migration.operations = [operation]
    migration.atomic = atomic

    with connection.schema_editor(atomic=atomic) as editor:
        migration.apply(ProjectState(), editor)


def books() -> list[int]:
    with connection.cursor() as cursor:
        return [author for (author,) in cursor.execute("SELECT author FROM book")]


def assert_enforced() -> None:
    with pytest.raises(IntegrityError, match="FOREIGN KEY"):
        run("INSERT INTO book (author) VALUES (9)")


@each_atomicity
@pytest.mark.parametrize("has_run_on", [False, True])
@pytest.mark.parametrize(
    "script",
    [REBUILD, REFILL, f"{OFF}; {REBUILD}", f"{OFF}; {REFILL}; {ON}"],
    ids=["rebuild", "refill", "only OFF", "OFF and ON"],
)
def test_children_are_kept(script: str, has_run_on: bool, atomic: bool) -> None:
    if has_run_on:
        run(ON)

    migrate(migrations.RunSQL(script), atomic=atomic)
    migrate(migrations.RunPython(lambda *_: run(script)), atomic=atomic)

    assert books() == [1, 2]
    assert_enforced()


@each_atomicity
def test_enforcement_returns_after_a_failure(atomic: bool) -> None:
    with pytest.raises(IntegrityError, match="UNIQUE"):
        migrate(migrations.RunSQL(f"{OFF}; INSERT INTO author VALUES (1); {ON}"), atomic=atomic)

    assert_enforced()


@each_atomicity
def test_orphans_are_reported(atomic: bool) -> None:
    with pytest.raises(IntegrityError):
        migrate(migrations.RunSQL(DELETE), atomic=atomic)
    assert books() == [1, 2]

    migrate(migrations.RunSQL(f"DELETE FROM book WHERE author = 1; {DELETE}"), atomic=atomic)
    assert books() == [2]


@pytest.mark.every_case
@each_atomicity
@pytest.mark.parametrize("sql", [DELETE, "INSERT INTO book (author) VALUES (9)"])
def test_orphans_are_reported_after_off(sql: str, atomic: bool) -> None:
    with pytest.raises(IntegrityError):
        migrate(migrations.RunSQL(f"{OFF}; {sql}; {ON}"), atomic=atomic)


def test_orphans_are_reported_inside_an_outer_block() -> None:
    with transaction.atomic(), pytest.raises(IntegrityError, match="invalid foreign key"):
        migrate(migrations.RunSQL(DELETE), atomic=True)

    assert books() == [1, 2]


def test_atomic_migration_leaves_the_check_to_its_commit() -> None:
    """A check before the commit would run the whole migration once more, in a dry run."""
    with CaptureQueriesContext(connection) as queries:
        migrate(migrations.RunSQL(REBUILD), atomic=True)

    assert not any("foreign_key_check" in query["sql"] for query in queries)


def test_collecting_sql_changes_nothing() -> None:
    with connection.schema_editor(collect_sql=True) as editor:
        editor.execute(DELETE)

    assert editor.collected_sql == [f"{DELETE};"]
    assert books() == [1, 2]


def test_pragma_outside_a_transaction_enables_actions() -> None:
    migrate(migrations.RunSQL(f"{ON}; {DELETE}"), atomic=False)
    assert books() == [2]


def delete_with_orm() -> None:
    class Author(models.Model):
        class Meta:
            apps = Apps()
            app_label = "library"
            db_table = "author"

    Author.objects.filter(id=1).delete()


@each_atomicity
def test_orm_runs_actions(atomic: bool) -> None:
    migrate(migrations.RunPython(lambda *_: delete_with_orm()), atomic=atomic)
    assert books() == [2]


@each_atomicity
def test_orphans_of_the_orm_are_reported_after_off(atomic: bool) -> None:
    def delete(*_: object) -> None:
        run(OFF)
        delete_with_orm()

    with pytest.raises(IntegrityError):
        migrate(migrations.RunPython(delete), atomic=atomic)


@each_atomicity
def test_orphans_of_a_script_are_reported(atomic: bool) -> None:
    def delete(*_: object) -> None:
        connection.connection.executescript(f"{OFF}; {DELETE}; {ON}")

    with pytest.raises(IntegrityError):
        migrate(migrations.RunPython(delete), atomic=atomic)


def test_actions_return_after_the_migration() -> None:
    migrate(migrations.RunSQL(REBUILD), atomic=True)
    run(DELETE)
    assert books() == [2]
