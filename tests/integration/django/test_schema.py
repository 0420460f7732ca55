"""Table rebuilds in the schema editor, with and without foreign key enforcement."""

from collections.abc import Iterator
from typing import Any

import pytest
from django.apps.registry import Apps
from django.core import checks
from django.db import IntegrityError, connection, models, transaction
from django.db.migrations.recorder import MigrationRecorder
from django.db.models.functions import Upper
from django.utils import timezone

from tests.support.busy_writer import busy_writer
from tests.support.django_project.databases import django_at, make_tables
from tests.support.django_project.shop.models import Customer, Order
from tests.support.meter import measure
from tests.support.servers import empty_url

SERVERS = ["embedded_with_everything", "rqlited_with_keys", "embedded_server", "rqlited_node"]


@pytest.fixture(
    params=[
        pytest.param(name, marks=pytest.mark.rqlited) if name.startswith("rqlited") else name
        for name in SERVERS
    ]
)
def tables(request: pytest.FixtureRequest) -> Iterator[Any]:
    """The `shop` tables, on servers with and without -fk."""
    with django_at(empty_url(request, request.param)) as made:
        make_tables(made)
        yield made


def rows() -> list[tuple[Any, ...]]:
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT c.id, c.name, o.id FROM shop_customer c JOIN shop_order o ON o.customer_id = c.id ORDER BY o.id"
        )
        return [tuple(row) for row in cursor.fetchall()]


def bind_field(field: models.Field[Any, Any], name: str) -> models.Field[Any, Any]:
    field.set_attributes_from_name(name)
    field.model = Customer
    return field


def new_customers(monkeypatch: pytest.MonkeyPatch, autocommit: bool = True) -> Any:
    others = [field.column for field in Customer._meta.fields if field.name not in ("id", "name")]
    columns = ", ".join(map(connection.ops.quote_name, others))
    insert = f"INSERT INTO shop_customer (name, {columns}) "
    insert += f"SELECT ?, {columns} FROM shop_customer ORDER BY id LIMIT 1"
    return busy_writer(monkeypatch, connection.settings_dict["NAME"], insert, autocommit)


def test_tracked_tables_are_migrated(tables: Any) -> None:
    Customer.objects.create(name="ann")
    tables.connection.admin.track()
    *_, last = tables.connection.changes(tables=["shop_customer"], follow=False)
    extra = bind_field(models.IntegerField(null=True), "extra")
    wider = bind_field(models.CharField(max_length=90), "name")
    with connection.schema_editor() as editor:
        editor.add_field(Customer, extra)
        editor.execute("CREATE UNIQUE INDEX together ON shop_customer (name, extra)")
    with connection.schema_editor() as editor:
        editor.execute("DROP INDEX together")
        editor.remove_field(Customer, extra)
        editor.alter_field(Customer, Customer._meta.get_field("name"), wider)
    Customer.objects.create(name="bob")
    feed = tables.connection.changes(after=last.position, tables=["shop_customer"], follow=False)
    assert {change.row and change.row["name"] for change in feed} == {None, "ann", "bob"}


class TestRebuild:
    @pytest.fixture(autouse=True)
    def _rows(self, tables: Any) -> None:
        for name in ("ann", "bob"):
            customer = Customer.objects.create(name=name)
            Order.objects.create(customer=customer, at=timezone.now())

    def test_parent_keeps_its_children(self) -> None:
        before = rows()
        new = bind_field(models.CharField(max_length=90, unique=True, db_default="x"), "name")
        with connection.schema_editor() as editor:
            editor.alter_field(Customer, Customer._meta.get_field("name"), new)
        assert rows() == before
        with connection.cursor() as cursor:
            constraints = connection.introspection.get_constraints(cursor, "shop_customer")
            columns = connection.introspection.get_table_description(cursor, "shop_customer")
        assert any(
            found["unique"] and found["columns"] == ["name"] for found in constraints.values()
        )
        assert "limited_debt" in constraints
        assert [column.display_size for column in columns if column.name == "name"] == [90]
        assert Customer.objects.create(name="cy").pk == 3
        with pytest.raises(IntegrityError):  # it may use up a key
            Customer.objects.create(name="ann")

    @pytest.mark.parametrize("autocommit", [True, False])
    def test_table_is_copied_once_with_a_concurrent_writer(
        self, tables: Any, monkeypatch: pytest.MonkeyPatch, autocommit: bool
    ) -> None:
        recorder = MigrationRecorder(connection)
        recorder.ensure_schema()
        old = Customer._meta.get_field("name")
        collated = bind_field(models.CharField(max_length=90, db_collation="NOCASE"), "name")
        plain = bind_field(models.CharField(max_length=90), "name")
        with (
            new_customers(monkeypatch, autocommit) as traffic,
            connection.schema_editor() as editor,
        ):
            editor.alter_field(Customer, old, collated)
            editor._constraint_names(Customer)
            editor.alter_field(Customer, collated, plain)
            recorder.record_applied("shop", "0002")
        assert (traffic.count('INSERT INTO "new__'), traffic.locks) == (2, 0)
        assert Customer.objects.count() == 2 + traffic.inserts
        assert len(rows()) == 2

    @pytest.mark.parametrize("steps", ["all rebuild", "one rebuild", "rebuild all", "all"])
    def test_data_migration_locks_out_other_writers(
        self, monkeypatch: pytest.MonkeyPatch, steps: str
    ) -> None:
        wider = bind_field(models.CharField(max_length=90), "name")
        with new_customers(monkeypatch) as traffic, connection.schema_editor() as editor:
            for step in steps.split():
                if step == "rebuild":
                    editor.alter_field(Customer, Customer._meta.get_field("name"), wider)
                else:
                    customers = Customer.objects.filter(**({"pk": 1} if step == "one" else {}))
                    customers.update(name=Upper("name"))
        assert traffic.locks == 1
        if steps.endswith("rebuild"):
            assert traffic.count('INSERT INTO "new__') == 1
        assert Customer.objects.count() == 2 + traffic.inserts
        assert rows()[0][1] == "ANN"

    def test_failed_migration_releases_the_lock(self, monkeypatch: pytest.MonkeyPatch) -> None:
        with (
            new_customers(monkeypatch) as traffic,
            pytest.raises(IntegrityError),
            connection.schema_editor(),
        ):
            Customer.objects.update(name="twice")
        assert (traffic.locks, traffic.is_locked) == (1, False)

    def test_is_undone_with_its_transaction(self) -> None:
        before = rows()
        new = bind_field(models.CharField(max_length=90), "name")
        with pytest.raises(ZeroDivisionError), connection.schema_editor() as editor:
            editor.alter_field(Customer, Customer._meta.get_field("name"), new)
            raise ZeroDivisionError
        assert rows() == before
        with pytest.raises(IntegrityError):
            Customer.objects.create(name="ann")

    def test_works_inside_of_atomic(self) -> None:
        before = rows()
        new = bind_field(models.CharField(max_length=90), "name")
        with transaction.atomic():
            with connection.schema_editor() as editor:
                editor.alter_field(Customer, Customer._meta.get_field("name"), new)
            assert rows() == before
        assert rows() == before

    def test_referenced_table_cannot_be_dropped(self) -> None:
        with pytest.raises(IntegrityError), connection.schema_editor() as editor:
            editor.delete_model(Customer)
        assert len(rows()) == 2

    def test_unreferenced_table_can_be_dropped(self) -> None:
        with connection.schema_editor() as editor:
            editor.delete_model(Order)
            editor.delete_model(Customer)
        assert connection.introspection.table_names() == []


class Node(models.Model):
    """A self-referencing model. The tests add ON DELETE actions in raw SQL."""

    name = models.CharField(max_length=10)
    parent = models.ForeignKey("self", models.DO_NOTHING, null=True)

    class Meta:
        apps = Apps()
        app_label = "shop"
        db_table = "node"


LATE = "DEFERRABLE INITIALLY DEFERRED"
TREE = f"""
CREATE TABLE node (id INTEGER PRIMARY KEY AUTOINCREMENT, name, parent_id REFERENCES node ON DELETE CASCADE {LATE});
CREATE TABLE twig (id INTEGER PRIMARY KEY, n REFERENCES node ON DELETE CASCADE {LATE}, x AS (n + 1));
CREATE TABLE leaf (id INTEGER PRIMARY KEY AUTOINCREMENT, t REFERENCES TWIG ON DELETE CASCADE {LATE});
CREATE TABLE nest (id INTEGER PRIMARY KEY, n REFERENCES node ON DELETE SET NULL {LATE});
CREATE TABLE bird (id INTEGER PRIMARY KEY, n DEFAULT 1 REFERENCES node ON DELETE SET DEFAULT {LATE});
CREATE TABLE moss (n REFERENCES node ON DELETE RESTRICT, l REFERENCES leaf);
CREATE TABLE bark (n REFERENCES node {LATE});
CREATE TABLE noted (what);
CREATE INDEX twigs ON twig (n);
CREATE VIEW seen AS SELECT * FROM node;
CREATE TRIGGER lost AFTER DELETE ON twig BEGIN INSERT INTO noted VALUES (old.id); END;
CREATE TRIGGER "the new" AFTER INSERT ON leaf BEGIN INSERT INTO noted VALUES (new.id); END;
INSERT INTO node VALUES (1, 'a', NULL), (2, 'b', 1), (3, 'c', 2);
INSERT INTO twig (id, n) VALUES (1, 1), (2, 3), (3, 3);
INSERT INTO leaf VALUES (1, 2), (2, 3), (9, 3);
DELETE FROM leaf WHERE id = 9;
INSERT INTO nest VALUES (1, 2);
INSERT INTO bird VALUES (1, 3);
INSERT INTO moss VALUES (1, 2);
INSERT INTO bark VALUES (2);
DELETE FROM noted;
"""
OTHERS = ("twig", "leaf", "nest", "bird", "moss", "bark", "noted", "sqlite_sequence")


def preserved_state() -> list[Any]:
    """Return the rows and schema objects that a rebuild of `node` must preserve."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT id, name, parent_id FROM node")
        found = [cursor.fetchall()]
        for table in OTHERS:
            cursor.execute(f"SELECT * FROM {table} ORDER BY 1")
            found.append(cursor.fetchall())
        cursor.execute("SELECT name, sql FROM sqlite_master WHERE tbl_name <> 'node' ORDER BY name")
        return [*found, cursor.fetchall()]


class TestActions:
    """Foreign key actions, which DROP TABLE would trigger."""

    @pytest.fixture(autouse=True)
    def _tree(self, tables: Any) -> None:
        tables.ensure_connection()
        tables.connection.executescript(TREE)

    @pytest.mark.parametrize("atomic", [True, False])
    def test_rebuild_triggers_no_actions(self, atomic: bool) -> None:
        before = preserved_state()
        new = bind_field(models.CharField(max_length=90, null=True), "name")
        with connection.schema_editor(atomic=atomic) as editor:
            editor.alter_field(Node, Node._meta.get_field("name"), new)
        assert preserved_state() == before

    def test_failed_rebuild_triggers_no_actions(self) -> None:
        before = preserved_state()
        with connection.cursor() as cursor:
            cursor.execute("UPDATE node SET name = 'b'")
        new = bind_field(models.CharField(max_length=90, unique=True), "name")
        with pytest.raises(IntegrityError, match="UNIQUE"), connection.schema_editor() as editor:
            editor.alter_field(Node, Node._meta.get_field("name"), new)
        assert preserved_state()[1:] == before[1:]

    def test_table_with_referencing_rows_cannot_be_dropped(self, tables: Any) -> None:
        before = preserved_state()
        with pytest.raises(IntegrityError), connection.schema_editor() as editor:
            editor.delete_model(Node)
        assert preserved_state() == before

    def test_table_without_referencing_rows_can_be_dropped(self, tables: Any) -> None:
        with connection.cursor() as cursor:
            for table in ("moss", "leaf", "twig", "bark"):
                cursor.execute(f"DELETE FROM {table}")
            cursor.execute("UPDATE nest SET n = NULL")
            cursor.execute("UPDATE bird SET n = NULL")
        with connection.schema_editor() as editor:
            editor.delete_model(Node)
        assert "node" not in connection.introspection.table_names()


def test_a_view_outlives_the_rebuild_of_a_table_with_a_quote_in_its_name(tables: Any) -> None:
    class Quoted(models.Model):
        name = models.CharField(max_length=9)

        class Meta:
            apps = Apps()
            app_label = "shop"
            db_table = "a`b"

    with connection.schema_editor() as editor:
        editor.create_model(Quoted)
    with connection.cursor() as cursor:
        cursor.execute("CREATE VIEW names AS SELECT name FROM `a``b`")
        cursor.execute("INSERT INTO `a``b` VALUES (1, 'kept')")
        new = bind_field(models.CharField(max_length=90, null=True), "name")
        with connection.schema_editor() as editor:
            editor.alter_field(Quoted, Quoted._meta.get_field("name"), new)
        assert cursor.execute("SELECT name FROM names").fetchall() == [("kept",)]


def test_check_does_not_ask_for_the_flag(tables: Any) -> None:
    found = checks.run_checks(databases=["default"], tags=[checks.Tags.database])
    assert {warning.id for warning in found} <= {"rqlite.voters"}


def test_an_added_foreign_key_gets_a_references_clause(tables: Any) -> None:
    was_enforced = tables.features.supports_foreign_keys
    key = bind_field(
        models.ForeignKey(Order, models.DO_NOTHING, null=True, related_name="+"), "last"
    )
    key.remote_field.field_name = "id"
    with connection.schema_editor() as editor:
        editor.add_field(Customer, key)
    with connection.cursor() as cursor:
        assert "last_id" in connection.introspection.get_relations(cursor, "shop_customer")
    assert tables.features.supports_foreign_keys == was_enforced


def test_saves_after_a_rebuild_do_not_repeat_it(tables: Any) -> None:
    Customer.objects.bulk_create(Customer(name=f"old {number}") for number in range(40))
    wider = bind_field(models.CharField(max_length=90), "name")

    def migrate() -> None:
        with connection.schema_editor() as editor:
            editor.alter_field(Customer, Customer._meta.get_field("name"), wider)
            for customer in Customer.objects.all():
                customer.name = f"new {customer.pk}"
                customer.save()
                Customer.objects.create(name=f"new friend of {customer.pk}")

    assert measure(migrate).entries < 20
    assert Customer.objects.filter(name__startswith="new").count() == 80
