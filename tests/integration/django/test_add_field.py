"""Adding a field without copying the table, compared with Django's SQLite backend."""

import math
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any
from uuid import UUID, uuid4

import pytest
from django.db import DatabaseError, connections, migrations, models
from django.db.backends.sqlite3.base import DatabaseWrapper
from django.db.migrations import AddField, AlterField, RemoveField, RemoveIndex, RenameField
from django.db.migrations.state import ProjectState
from django.db.models.functions import Now
from django.test.utils import CaptureQueriesContext

import pyrqlite
from tests.integration.django.migrating import apply, rows
from tests.support.limits import without_timeouts
from tests.support.replica_sites import wait_for_download

DEFAULTS: dict[Any, list[Any]] = {
    models.BooleanField: [False],
    models.BigIntegerField: [-(2**63), 2**63 - 1],
    models.PositiveIntegerField: [0],
    models.FloatField: [2, 0.0, 0.1 + 0.2, -1e-7, 1e18],
    models.TextField: ['it\'s 100% %s %% ? :a; -- "é"\n', "007", "CURRENT_TIME", "random()"],
    models.BinaryField: [b"\0\xff"],
    models.JSONField: [{"a": "5%'"}, 1.0],
    models.DecimalField: [Decimal("-1.10"), Decimal("2.00"), 0],
    models.DateField: [date(2026, 1, 2)],
    models.DateTimeField: [datetime(2026, 1, 2, microsecond=5, tzinfo=UTC)],
    models.TimeField: [time(3, 4)],
    models.DurationField: [timedelta(hours=-1)],
    models.UUIDField: [UUID(int=5)],
}
ADD_SOLD = AddField("Item", "sold", models.BooleanField(default=False))
ADD_TO_OLD = AddField("Old", "sold", models.BooleanField(default=False))
INSERT = "INSERT INTO store_item (code, note) VALUES (1, 'tea')"


@pytest.fixture
def sqlite(shop: Any) -> Iterator[Any]:
    settings = {**shop.settings_dict, "NAME": ":memory:", "OPTIONS": {}}
    connections["plain"] = plain = DatabaseWrapper(settings, "plain")
    plain.ensure_connection()
    yield plain
    plain.connection.close()
    del connections["plain"]


def create(**options: Any) -> Any:
    fields = [
        ("id", models.AutoField(primary_key=True)),
        ("code", models.IntegerField(db_index=True)),
        ("note", models.TextField()),
    ]
    return migrations.CreateModel("Item", fields, options)


def one_item(database: Any) -> Any:
    return apply(database.schema_editor(), ProjectState(), [create(), migrations.RunSQL(INSERT)])


@pytest.mark.parametrize("option", ["default", "db_default"])
def test_old_rows_get_the_default(
    shop: Any, sqlite: Any, url: str, tmp_path: Path, option: str
) -> None:
    fields = [
        models.TextField(blank=True),
        models.BinaryField(blank=True),
        models.JSONField(default=list),
    ]
    for kind, values in DEFAULTS.items():
        digits = {"max_digits": 6, "decimal_places": 2} if kind is models.DecimalField else {}
        fields += [kind(**{option: value}, **digits) for value in values]
    operations = [AddField("Item", f"f{n}", field) for n, field in enumerate(fields)]
    # The unary plus bypasses converters, and repr() distinguishes 2 from 2.0.
    query = f"SELECT {', '.join(f'+f{n}' for n in range(len(fields)))} FROM store_item WHERE id = 1"
    editor = sqlite.schema_editor()
    if option == "default":
        # Django's rebuild would treat a percent sign in the default as a placeholder.
        editor.prepare_default = lambda value: editor.quote_value(value).replace("%", "%%")
    apply(editor, one_item(sqlite), operations)
    expected = repr(rows(sqlite, query))

    def check(*_: object) -> None:
        assert repr(rows(shop, query)) == expected

    state = one_item(shop)
    shop.connection.admin.track()
    with (
        without_timeouts(),
        closing(pyrqlite.connect(url, replica=tmp_path / "replica.db")) as reader,
    ):
        assert reader.replica is not None
        assert reader.replica.wait(60)
        with CaptureQueriesContext(shop) as queries:
            apply(shop.schema_editor(), state, [*operations, migrations.RunPython(check)])
        assert "DROP TABLE" not in str(list(queries))
        check()
        reader.rollback()
        assert repr(rows(reader, query)) == expected
        wait_for_download(reader)
        reader.rollback()
        assert repr(rows(reader, query)) == expected
        reader.execute("UPDATE store_item SET code = 2 WHERE id = 1")
        assert repr(rows(reader, query)) == expected
        reader.commit()
    check()


def test_feed_reports_the_new_value(shop: Any) -> None:
    state = one_item(shop)
    shop.connection.admin.track()
    *_, last = shop.connection.changes(tables=["store_item"], follow=False)
    apply(shop.schema_editor(), state, [ADD_SOLD])
    feed = shop.connection.changes(after=last.position, tables=["store_item"], follow=False)
    assert [change.row["sold"] for change in feed if change.row] == [0]


@pytest.mark.parametrize("atomic", [True, False])
def test_default_stays_until_a_rebuild(shop: Any, atomic: bool) -> None:
    state = one_item(shop)
    shop.cursor().execute("CREATE INDEX by_hand ON store_item (note)")
    add = AddField("Item", "tax", models.TextField(default="5%"), preserve_default=False)
    editor = shop.schema_editor(collect_sql=True)
    apply(editor, state.clone(), [add])
    assert editor.collected_sql == [
        """ALTER TABLE "store_item" ADD COLUMN "tax" text DEFAULT '5%' NOT NULL;"""
    ]
    state = apply(shop.schema_editor(atomic=atomic), state, [ADD_SOLD, add])
    shop.cursor().execute(INSERT)
    shop.cursor().execute("DROP INDEX by_hand")
    later = [RemoveField("Item", "sold"), AlterField("Item", "tax", models.TextField(null=True))]
    apply(shop.schema_editor(atomic=atomic), state, later)
    shop.cursor().execute(INSERT)
    assert rows(shop, "SELECT tax FROM store_item ORDER BY id") == [("5%",), ("5%",), (None,)]


def test_renamed_index_is_built_only_once(shop: Any) -> None:
    state = ProjectState()
    for step in create(unique_together=[("code", "note")]), RenameField("Item", "code", "sku"):
        state = apply(shop.schema_editor(), state, [step])
    add_tax = AddField("Item", "tax", models.IntegerField(default=0))
    with CaptureQueriesContext(shop) as queries:
        apply(shop.schema_editor(), state, [ADD_SOLD, add_tax])
    assert "DROP TABLE" not in str(list(queries))
    assert str(list(queries)).count("CREATE UNIQUE INDEX") == 1


def test_name_of_a_leftover_index_is_freed(shop: Any) -> None:
    """Django keeps the index if a field loses `db_index` and changes its column at once."""
    state = one_item(shop)
    for operation in (
        AlterField("Item", "code", models.IntegerField(db_column="old")),
        RenameField("Item", "code", "old"),
        AddField("Item", "code", models.SlugField(default="")),
    ):
        state = apply(shop.schema_editor(), state, [operation])

    query = "SELECT c.name FROM pragma_index_list('store_item') i, pragma_index_info(i.name) c"
    assert sorted(rows(shop, query)) == [("code",), ("old",)]


def test_other_fields_rebuild_the_table(shop: Any) -> None:
    state = one_item(shop)
    for field in (
        models.FloatField(default=math.inf),
        models.FloatField(default=math.nan),
        models.FloatField(default=-0.0),
        models.FloatField(db_default=1e-300),
        models.UUIDField(default=uuid4),
        models.DateTimeField(auto_now_add=True),
        models.DateTimeField(db_default=Now()),
        models.IntegerField(default=None),
        models.IntegerField(default=1, unique=True),
        models.ForeignKey("store.Item", models.CASCADE, default=1, db_index=False),
    ):
        editor = shop.schema_editor(collect_sql=True)
        apply(editor, state.clone(), [AddField("Item", "new", field)])
        assert 'DROP TABLE "store_item";' in editor.collected_sql, field.deconstruct()


@pytest.mark.parametrize("before", [[], [AlterField("Item", "note", models.TextField(null=True))]])
def test_default_must_pass_the_check(shop: Any, before: list[Any]) -> None:
    state = one_item(shop)
    add = AddField("Item", "stock", models.PositiveIntegerField(default=-1))
    with pytest.raises(DatabaseError, match="CHECK constraint failed"):
        apply(shop.schema_editor(), state, [*before, add])
    assert rows(shop, "SELECT * FROM store_item") == [(1, 1, "tea")]


@pytest.mark.parametrize(
    "steps",
    [
        [
            [
                create(indexes=[models.Index(fields=["note"], name="by_note")]),
                ADD_SOLD,
                RemoveIndex("Item", "by_note"),
            ]
        ],
        [
            [
                create(unique_together=[("code", "note")]),
                RenameField("Item", "code", "sku"),
                ADD_SOLD,
            ]
        ],
        [
            [create()],
            [
                RenameField("Item", "code", "old"),
                AddField("Item", "code", models.SlugField(default="")),
            ],
        ],
        [
            [create()],
            [
                AddField("Item", "new", models.SlugField(default="")),
                RemoveField("Item", "note"),
                RenameField("Item", "new", "note"),
            ],
        ],
        [[create()], [migrations.RenameModel("Item", "Old")], [ADD_TO_OLD], [create()]],
        [
            [create(unique_together=[("code", "note")])],
            [
                RenameField("Item", "note", "old"),
                AddField("Item", "note", models.TextField(default="")),
                migrations.AlterUniqueTogether("Item", [("code", "old"), ("code", "note")]),
            ],
        ],
    ],
    ids=["pending", "pending and renamed", "name reused", "renamed", "model reused", "unique"],
)
def test_indexes_match_sqlite(shop: Any, sqlite: Any, steps: list[list[Any]]) -> None:
    for database in shop, sqlite:
        state = ProjectState()
        for operations in steps:
            state = apply(database.schema_editor(), state, operations)
    query = (
        "SELECT i.name, c.name FROM pragma_index_list('store_item') i, pragma_index_info(i.name) c"
    )
    assert set(rows(shop, query)) == set(rows(sqlite, query))
