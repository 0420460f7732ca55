"""Migrations that change a table in place, compared with Django's SQLite backend."""

import re
from collections.abc import Iterator
from contextlib import closing
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from django.db import DatabaseError, IntegrityError, connections, models, transaction
from django.db.backends.sqlite3.base import DatabaseWrapper
from django.db.migrations import (
    AddConstraint,
    AddField,
    AlterField,
    AlterModelTable,
    CreateModel,
    RemoveField,
    RenameField,
    RenameModel,
    RunPython,
    RunSQL,
    SeparateDatabaseAndState,
)
from django.db.models import F, Q, Value
from django.db.models.functions import Now

import pyrqlite
from tests.integration.django.migrating import Project, rows
from tests.support.django_project.databases import django_at
from tests.support.limits import without_timeouts
from tests.support.meter import measure
from tests.support.replica_sites import wait_for_download
from tests.support.servers import empty_url


def start() -> list[Any]:
    maker = [("id", models.AutoField(primary_key=True)), ("name", models.CharField(max_length=9))]
    item = [
        ("id", models.AutoField(primary_key=True)),
        ("maker", models.ForeignKey("store.Maker", models.CASCADE, null=True)),
        ("sku", models.CharField(max_length=9, unique=True)),
        ("ean", models.CharField(max_length=9, unique=True)),
        ("code", models.CharField(max_length=9, db_index=True)),
        ("size", models.PositiveIntegerField(null=True)),
        ("stock", models.IntegerField()),
        ("made", models.DateTimeField(null=True)),
    ]
    inserts = [
        "INSERT INTO store_maker VALUES (1, 'Acme')",
        "INSERT INTO store_item (id, maker_id, sku, ean, code, size, stock, made) VALUES"
        " (1, 1, 'a', 'y', '07', NULL, 5, '2020-01-01 00:00:00'),"
        " (900, 1, 'b', 'z', '8', 3, -1, '2020-01-02 00:00:00')",
    ]
    return [CreateModel("Maker", maker), CreateModel("Item", item), RunSQL(inserts)]


@pytest.fixture(
    params=[
        "embedded_with_everything",
        pytest.param("rqlited_with_keys", marks=pytest.mark.rqlited),
        pytest.param("rqlited_node", marks=pytest.mark.rqlited),
    ]
)
def project(request: pytest.FixtureRequest) -> Iterator[Project]:
    """Makers and items on the embedded server, and on rqlited with and without `-fk`."""
    with django_at(empty_url(request, request.param)) as database:
        project = Project(database)
        project.migrate(*start())
        yield project


@pytest.fixture
def oracle(project: Project) -> Iterator[Project]:
    """The same project on Django's SQLite backend."""
    settings = {**project.database.settings_dict, "NAME": ":memory:", "OPTIONS": {}}
    connections["plain"] = database = DatabaseWrapper(settings, "plain")
    oracle = Project(database)
    oracle.migrate(*start())
    yield oracle
    database.connection.close()
    del connections["plain"]


def alter(name: str, field: Any) -> Any:
    return AlterField("Item", name, field)


def add(name: str, field: Any) -> Any:
    return AddField("Item", name, field)


def check(name: str, condition: Any) -> Any:
    return AddConstraint("Item", models.CheckConstraint(condition=condition, name=name))


LONGER_CODE = alter("code", models.CharField(max_length=50, db_index=True))
UNIQUE_CODE = alter("code", models.CharField(max_length=9, unique=True))
ADD_SOLD = add("sold", models.BooleanField(default=False))
INSERT = "INSERT INTO store_item (sku, ean, code, stock) VALUES ('c', 'x', 'new', 1)"
TRIGGER = "CREATE TRIGGER audit AFTER DELETE ON store_item BEGIN SELECT 1; END"
BY_HAND = RunSQL(["CREATE INDEX by_stock ON store_item (stock)", TRIGGER])

# Each history is a list of migrations. Some of them fail.
HISTORIES = {
    "new constraints check old rows": [
        [alter("size", models.PositiveIntegerField())],
        [alter("stock", models.PositiveIntegerField())],
        [check("big", Q(size__gt=3))],
        [check("positive", Q(size__gt=0))],
        [RunSQL("UPDATE store_item SET size = 0")],
    ],
    "check cannot use the time": [[check("past", Q(made__lte=Now()))], [RunSQL(INSERT)]],
    "fill need not pass the old check": [[alter("size", models.IntegerField(default=-1))]],
    "old rows keep their default": [
        [add("a", models.CharField(max_length=5, default="old"))],
        [alter("a", models.CharField(max_length=9, default="old"))],
        [alter("a", models.CharField(max_length=9, null=True))],
        [add("b", models.IntegerField(null=True))],
        [alter("b", models.IntegerField(null=True, db_default=5))],
        [add("c", models.IntegerField(db_default=1))],
        [alter("c", models.IntegerField(db_default=2))],
        [RunSQL(INSERT)],
    ],
    "outdated default is not used": [
        [add("role", models.CharField(max_length=9, default="admin"))],
        [alter("role", models.CharField(max_length=9, default="guest"))],
        [RunSQL(INSERT)],
    ],
    "stored rows suit the definition": [
        [alter("code", models.IntegerField(db_index=True))],
        [alter("stock", models.TextField())],
        [RunSQL("UPDATE store_item SET ean = 'Z' WHERE id = 900")],
        [alter("ean", models.CharField(max_length=9, unique=True, db_collation="NOCASE"))],
        [alter("sku", models.CharField(max_length=30, unique=True))],
    ],
    "trigger is created again": [
        [BY_HAND],
        [alter("stock", models.IntegerField(default=1)), BY_HAND],
    ],
    "removed key forgets its orphans": [
        [RunSQL("DELETE FROM store_maker"), RemoveField("Item", "maker")]
    ],
}


@pytest.mark.parametrize("history", HISTORIES)
def test_history_matches_sqlite(project: Project, oracle: Project, history: str) -> None:
    for operations in HISTORIES[history]:
        assert project.outcome(*operations) == oracle.outcome(*operations), operations
        assert project.describe() == oracle.describe(), operations


@pytest.mark.parametrize("atomic", [True, False])
def test_routine_changes_need_no_copy(project: Project, oracle: Project, atomic: bool) -> None:
    in_place = [
        alter("stock", models.IntegerField(default=1)),
        alter("stock", models.IntegerField(db_index=True)),
        RenameField("Item", "maker", "brand"),
        RemoveField("Item", "brand"),
        add("slug", models.SlugField(default="none")),
        alter("stock", models.IntegerField(db_index=True, null=True)),
        alter("made", models.DateTimeField()),
        alter("size", models.PositiveIntegerField(default=7)),
    ]
    copied = [
        LONGER_CODE,
        alter("stock", models.BigIntegerField(null=True)),
        check("small", Q(size__lt=9) & ~Q(code="5%")),
    ]
    for operation in in_place + copied:
        project.migrate(operation, atomic=atomic)
        oracle.migrate(operation)

        assert project.copies == int(operation in copied), operation
        assert project.describe() == oracle.describe(), operation


def test_replacing_an_altered_parents_rows_keeps_the_children(project: Project) -> None:
    project.migrate(
        RunSQL(
            [
                "CREATE TABLE child (maker_id REFERENCES store_maker (id) ON DELETE CASCADE)",
                "INSERT INTO child VALUES (1)",
            ]
        )
    )
    replace = RunSQL(["DELETE FROM store_maker", "INSERT INTO store_maker VALUES (1, 'New')"])
    for field in models.CharField(max_length=9, default=""), models.CharField(max_length=50):
        project.migrate(AlterField("Maker", "name", field), replace)
        assert project.rows("SELECT * FROM child") == [(1,)]

    with pytest.raises(IntegrityError):
        project.migrate(
            AlterField("Maker", "name", models.TextField()), RunSQL("DELETE FROM store_maker")
        )
    assert project.rows("SELECT * FROM child") == [(1,)]


# Other clients


def test_late_row_must_pass_the_new_constraint(project: Project) -> None:
    for operation in alter("made", models.DateTimeField()), check("old", ~Q(code="new")):
        with pytest.raises(IntegrityError):
            project.migrate(operation, RunPython(lambda *_: project.http(INSERT)))

        assert project.rows("PRAGMA integrity_check") == [("ok",)]
        assert project.http("DELETE FROM store_item WHERE code = 'new' RETURNING sku") == [["c"]]


def test_late_type_change_is_not_overwritten(project: Project) -> None:
    def change(*_: object) -> None:
        project.http("ALTER TABLE store_item DROP COLUMN made")
        project.http("ALTER TABLE store_item ADD COLUMN made text")

    with pytest.raises(DatabaseError):
        project.migrate(LONGER_CODE, RunPython(change))
    query = "SELECT type FROM pragma_table_info('store_item') WHERE name = 'made'"
    assert project.http(query) == [["TEXT"]]


def test_replica_and_feed_follow_a_change_in_place(project: Project, tmp_path: Path) -> None:
    connection = project.database.connection
    connection.admin.track()
    *_, last = connection.changes(tables=["store_item"], follow=False)
    url = project.database.settings_dict["NAME"]
    query = "SELECT id, size FROM store_item ORDER BY id"

    with (
        without_timeouts(),
        closing(pyrqlite.connect(url, replica=tmp_path / "replica.db")) as reader,
    ):
        assert reader.replica is not None
        assert reader.replica.wait(60)
        project.migrate(
            alter("size", models.PositiveIntegerField(default=7)),
            alter("stock", models.IntegerField(null=True)),
        )
        assert project.copies == 0

        # Only the tracking triggers report this write, which the old definition would refuse.
        assert project.http("UPDATE store_item SET stock = NULL, size = 4 WHERE id = 900") == []
        wait_for_download(reader)
        reader.rollback()
        assert rows(reader, query) == [(1, 7), (900, 4)]
        with pytest.raises(pyrqlite.IntegrityError, match="NOT NULL"):
            reader.execute("UPDATE store_item SET size = NULL WHERE id = 1")

    feed = connection.changes(after=last.position, tables=["store_item"], follow=False)
    latest = {change.row["id"]: change.row["size"] for change in feed if change.row}
    assert latest == {1: 7, 900: 4}


FILL_SIZE = alter("size", models.PositiveIntegerField(default=7))
RENAME_TABLE = AlterModelTable("Item", "store_article")
BACKFILLS = {
    "default": [FILL_SIZE],
    "after a rename": [RENAME_TABLE, FILL_SIZE],
    "before a rename": [FILL_SIZE, RENAME_TABLE],
    "by hand": [RemoveField("Item", "code"), RunSQL("UPDATE store_item SET size = 7")],
}


@pytest.mark.parametrize("case", BACKFILLS)
def test_backfill_logs_a_reset_instead_of_rows(project: Project, case: str) -> None:
    connection = project.database.connection
    connection.admin.track("store_item")
    [[before]] = project.http("SELECT max(seq) FROM _pyrqlite_changes")

    project.migrate(*BACKFILLS[case])

    table = project.state.apps.get_model("store", "Item")._meta.db_table
    entries = f"FROM _pyrqlite_changes WHERE seq > {before}"
    logged_keys = f"SELECT k0 {entries} AND k0 IS NOT NULL"
    assert project.http(logged_keys) == []

    # A table that is both rebuilt and renamed is tracked only under its old name.
    if table == "store_item" or not project.copies:
        assert [table] in project.http(f"SELECT reset {entries}")
        assert project.http(f"UPDATE {table} SET size = 4 WHERE id = 900") == []
        assert project.http(logged_keys) == [[900]]


# Adding a field


def test_new_field_keeps_what_the_model_lacks(project: Project) -> None:
    twice = models.GeneratedField(
        expression=F("stock") * 2, output_field=models.IntegerField(), db_persist=True
    )
    project.migrate(add("twice", twice))
    project.migrate(
        BY_HAND,
        # These look like the names that Django generates.
        RunSQL('CREATE INDEX "x_20240101" ON "store_item" ("code")'),
        RunSQL('CREATE INDEX "y_20240101" ON "store_item" ("made")'),
        SeparateDatabaseAndState(state_operations=[RemoveField("Item", "size")]),
    )
    objects = "SELECT name FROM sqlite_master WHERE tbl_name = 'store_item' ORDER BY name"
    before = project.rows(objects)

    project.migrate(ADD_SOLD)
    assert project.copies == 0
    assert project.rows(objects) == before
    assert project.rows("SELECT size FROM store_item ORDER BY id") == [(None,), (3,)]


def test_hand_made_index_is_not_taken_for_a_missing_one(project: Project) -> None:
    project.migrate(
        # Django creates this field's own index at the end of the migration.
        add("day", models.IntegerField(null=True, db_index=True)),
        RunSQL('CREATE UNIQUE INDEX "one_day_20240101" ON "store_item" ("day")'),
        ADD_SOLD,
    )
    assert "UNIQUE constraint failed" in project.http("UPDATE store_item SET day = 1")


def test_nullable_fields_with_a_check_do_not_repeat_earlier_steps(
    project: Project, oracle: Project
) -> None:
    operations = [
        RemoveField("Item", "maker"),
        add("rank", models.PositiveIntegerField(null=True)),
        add("votes", models.PositiveIntegerField(null=True)),
        add("extra", models.JSONField(null=True)),
    ]
    project.migrate(ADD_SOLD)
    alone = measure(lambda: project.migrate(RemoveField("Item", "code")))
    assert measure(lambda: project.migrate(*operations)).entries <= alone.entries

    oracle.migrate(ADD_SOLD, RemoveField("Item", "code"), *operations)
    assert project.describe() == oracle.describe()


def test_later_indexes_do_not_repeat_a_change_in_place(project: Project, oracle: Project) -> None:
    operations = [RemoveField("Item", "maker")]
    for number in range(3):
        constraint = models.UniqueConstraint(
            fields=["id"], condition=models.Q(id__gt=number), name=f"partial_{number}"
        )
        operations.append(AddConstraint("Maker", constraint))

    project.migrate(ADD_SOLD)
    alone = measure(lambda: project.migrate(RemoveField("Item", "code")))
    assert measure(lambda: project.migrate(*operations)).entries <= alone.entries

    oracle.migrate(ADD_SOLD, RemoveField("Item", "code"), *operations)
    assert project.describe() == oracle.describe()


@pytest.mark.parametrize("options", [{"default": 0}, {"null": True}], ids=str)
def test_duplicate_column_raises_at_once(project: Project, options: dict[str, Any]) -> None:
    def add_again(apps: Any, editor: Any) -> None:
        field = models.PositiveIntegerField(**options)
        field.set_attributes_from_name("stock")
        with pytest.raises(DatabaseError, match="duplicate column"), transaction.atomic():
            editor.add_field(apps.get_model("store", "Item"), field)

    project.migrate(ADD_SOLD, RunPython(add_again))
    assert project.rows("SELECT stock, +sold FROM store_item ORDER BY id") == [(5, 0), (-1, 0)]


@pytest.mark.parametrize(
    "options",
    [
        {"default": Decimal("0.00")},
        {"default": 1e20},
        {"db_default": Decimal("0.00")},
        {"db_default": 1e20},
        {"db_default": Value(1e20)},
        {"db_default": Value(1e20), "null": True},
    ],
    ids=str,
)
def test_number_is_quoted_as_a_text_default(project: Project, options: dict[str, Any]) -> None:
    # SQLite versions disagree on the text that older rows get from an unquoted number.
    operation = add("fee", models.CharField(max_length=9, **options))
    [sql] = project.sqlmigrate(operation)
    assert re.search(r"ADD COLUMN .* DEFAULT '(0\.00|1e\+20)'", sql)

    project.migrate(operation, RunSQL(INSERT))
    assert len(project.rows("SELECT DISTINCT fee FROM store_item")) == 1


# What the user is told


def test_sqlmigrate_says_that_a_rebuild_may_be_avoided(project: Project) -> None:
    comment, create, *_ = project.sqlmigrate(LONGER_CODE)
    assert comment.startswith("-- migrate avoids this rebuild")
    assert create.startswith('CREATE TABLE "new__store_item"')

    always_copied = add("created", models.DateTimeField(auto_now_add=True))
    assert project.sqlmigrate(always_copied)[0].startswith("CREATE TABLE")


@pytest.mark.parametrize(
    ("threshold", "operations", "table"),
    [
        (2, [UNIQUE_CODE], "store_item"),
        (3, [UNIQUE_CODE], None),
        (2, [alter("stock", models.IntegerField(default=1))], None),
        (
            2,
            [RenameModel("Item", "Part"), AlterField("Part", "code", UNIQUE_CODE.field)],
            "store_part",
        ),
    ],
    ids=["large", "small with gaps in its keys", "not copied", "renamed"],
)
def test_large_copy_is_announced(
    project: Project,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    threshold: int,
    operations: list[Any],
    table: str | None,
) -> None:
    monkeypatch.setattr("pyrqlite._engine.table_change._LARGE_TABLE_ROWS", threshold)
    project.migrate(*operations)

    announced = re.findall(r"copies the table (\w+), which has about (\d+) rows", caplog.text)
    assert announced == ([(table, "2")] if table else [])
