"""Move a Django site from a real PostgreSQL server, as the guide describes."""

import sqlite3
from contextlib import closing
from pathlib import Path
from urllib.parse import urlsplit

import pytest

import pyrqlite
from pyrqlite.admin import verify
from tests.support.pages import DOCS, commands, follow, paste

pytestmark = [pytest.mark.slow, pytest.mark.every_case]

MANAGE = """
import os
import sys

from django.core.management import execute_from_command_line

os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
sys.dont_write_bytecode = True
execute_from_command_line([*sys.argv, "-v0"])
"""
SETTINGS = """
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth", "shop"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
SECRET_KEY = "test"
"""
MODELS = """
import uuid
from django.db import models

class Visible(models.Manager):
    def get_queryset(self):
        return super().get_queryset().exclude(text="hidden")

class Note(models.Model):
    owner = models.ForeignKey("auth.User", models.CASCADE)
    kind = models.ForeignKey("contenttypes.ContentType", models.CASCADE)
    parent = models.ForeignKey("self", models.CASCADE, null=True)
    key = models.UUIDField(default=uuid.uuid4)
    text = models.TextField()
    changed = models.DateTimeField(auto_now=True)
    time = models.TimeField(auto_now_add=True)
    duration = models.DurationField()
    price = models.DecimalField(max_digits=15, decimal_places=6)
    ratio = models.FloatField()
    data = models.BinaryField()
    document = models.JSONField()

    objects = Visible()
    everything = models.Manager()

class Digest(models.TextField):
    def get_prep_value(self, value):
        return "hash of " + value

class Step(models.Model):
    owner = models.ForeignKey("auth.User", models.CASCADE)
    notes = models.ManyToManyField(Note)
    groups_whose_table_has_a_name_that_is_too_long_for_postgresql = models.ManyToManyField("auth.Group")
    digest = Digest(default="secret")
    options = models.JSONField(default=dict)
    day = models.DateField(auto_now_add=True)
    weight = models.FloatField(null=True)
    amount = models.DecimalField(max_digits=20, decimal_places=2, default=0)
    doubled = models.GeneratedField(
        expression=models.F("id") * 2, output_field=models.IntegerField(), db_persist=True
    )

    class Meta:
        order_with_respect_to = "owner"

class Unused(models.Model):
    pass
"""
DATA_MIGRATION = """
from django.db import migrations

def add_group(apps, schema_editor):
    apps.get_model("auth", "Group").objects.create(name="guests")
    if schema_editor.connection.vendor != "postgresql":
        schema_editor.execute(
            "CREATE TRIGGER mark AFTER INSERT ON shop_step BEGIN UPDATE shop_step SET digest = ''; END"
        )

class Migration(migrations.Migration):
    dependencies = [("shop", "0001_initial")]
    operations = [migrations.RunPython(add_group)]
"""
FILL = r"""
from datetime import timedelta
from django.core.management import call_command

# On an old site, content types and permissions have other IDs than after a fresh migration.
ContentType.objects.all().delete()
call_command("migrate")

Group.objects.all().delete()
ann = User.objects.create(username="ann")
ann.groups.create(name="editors").permissions.add(Permission.objects.get(codename="add_note"))
for text in ["    code\n", "from a\r\ntextarea", "", "\x0b\u2028\U0001f600", "hidden"]:
    note = Note.objects.create(
        owner=ann, kind=ContentType.objects.get(model="user"), text=text,
        duration=timedelta(days=-1, microseconds=1), price="123456789.929786", ratio=0.1 + 0.2,
        data=b"\x00\xff", document={"a": [None, 1.5, text]},
    )
Note.objects.update(parent=note)

from django.db.models import JSONField, Value
first, second, deleted = (Step.objects.create(owner=ann) for _ in range(3))
deleted.delete()
ann.set_step_order([second.id, first.id])
first.notes.add(note)
first.groups_whose_table_has_a_name_that_is_too_long_for_postgresql.add(Group.objects.get())
Step.objects.update(options=Value(None, JSONField()))
"""
SHOW = """
from django.apps import apps
from django.db.models import QuerySet

for model in apps.get_models(include_auto_created=True):
    print(model, ascii(list(QuerySet(model).order_by("pk").values())))

# A lookup compares the stored form of each value.
for note in Note.everything.values():
    assert Note.everything.get(**note)

print(Step.objects.create(owner_id=1).id, Unused.objects.create().id)
"""
EXAMPLE = DOCS.parent / "examples" / "from_postgresql" / "django_site"
DJANGO_PAGE = (EXAMPLE / "README.md").read_text(encoding="utf-8")
CHANGING_MODELS = """
from django.contrib.contenttypes.fields import GenericForeignKey, GenericRelation

class Comment(models.Model):
    content_type = models.ForeignKey("contenttypes.ContentType", models.CASCADE)
    object_id = models.TextField()
    about = GenericForeignKey()

class Photo(models.Model):
    content_type = models.ForeignKey("contenttypes.ContentType", models.CASCADE)
    object_id = models.UUIDField()
    about = GenericForeignKey()

class Place(models.Model):
    id = models.UUIDField(primary_key=True, default=uuid.uuid4)
    size = models.IntegerField()
    half = models.GeneratedField(
        expression=models.functions.Cast(models.F("size") / 2.0, models.IntegerField()),
        output_field=models.IntegerField(),
        db_persist=True,
    )
    comments = GenericRelation(Comment)
    photos = GenericRelation(Photo)

class Report(models.Model):
    class Meta:
        managed = False
"""


@pytest.fixture
def old_site(postgresql_url: str) -> dict[str, object]:
    """Create a Django site with data and the guide's script, and return its database settings."""
    database: dict[str, object] = {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": "127.0.0.1",
        "PORT": urlsplit(postgresql_url).port,
        "NAME": "postgres",
        "USER": "postgres",
    }
    use_databases(default=database)
    Path("manage.py").write_text(MANAGE)
    Path("shop").mkdir()
    Path("shop/models.py").write_text(MODELS)

    follow("python manage.py makemigrations shop", "")
    Path("shop/migrations/0002_group.py").write_text(DATA_MIGRATION)
    follow("python manage.py migrate", "")
    shell(FILL)

    Path("copy_rows.py").write_text((EXAMPLE / "copy_rows.py").read_text())
    return database


def use_databases(**databases: object) -> None:
    Path("settings.py").write_text(f"{SETTINGS}DATABASES = {databases}")


def shell(program: str) -> str:
    Path("program.py").write_text(program)
    return follow('python manage.py shell -c "$(cat program.py)"', "")


def table_names(url: str) -> list[object]:
    with closing(pyrqlite.connect(url)) as connection:
        return list(connection.execute("SELECT name FROM sqlite_schema"))


def test_django_site(old_site: dict[str, object], empty_nodes: list[str]) -> None:
    url = empty_nodes[0]
    move = commands(DJANGO_PAGE)[0]
    use_databases(default={"ENGINE": "django_rqlite", "NAME": "site.db"}, old=old_site)
    follow(move, url)

    use_databases(default=old_site)
    expected = shell(SHOW)
    use_databases(default={"ENGINE": "django_rqlite", "NAME": url})
    assert shell(SHOW) == expected
    assert "hidden" in expected
    assert expected.endswith("4 1\n")
    follow("python manage.py migrate --check", url)
    assert verify(url, watch=0).equal

    # Once the site is live, repeating the commands by mistake loses nothing.
    shell("Group.objects.create(name='live')")
    use_databases(default={"ENGINE": "django_rqlite", "NAME": "site.db"}, old=old_site)
    assert "The cluster has data" in paste(move, url).stdout
    use_databases(default={"ENGINE": "django_rqlite", "NAME": url})
    shell("Group.objects.get(name='live')")


@pytest.mark.parametrize("empty_nodes", ["embedded"], indirect=True)
def test_django_site_that_cannot_be_copied_exactly(
    old_site: dict[str, object], empty_nodes: list[str]
) -> None:
    url = empty_nodes[0]
    move = commands(DJANGO_PAGE)[0]
    shell("""
from django.db import connection
Step.objects.update(weight=float("nan"), amount="12345678901234.56")
connection.cursor().execute("CREATE TABLE legacy AS SELECT 1 AS id; ALTER TABLE shop_note ADD old int")
""")
    use_databases(default={"ENGINE": "django_rqlite", "NAME": "site.db"}, old=old_site)

    output = paste(move, url, answers="y").stdout
    problems = [
        line.partition(":")[0] for line in output.partition("exact copy:\n")[2].splitlines()
    ]
    assert problems == ["legacy", "shop_note.old", "shop_step.amount", "shop_step.weight"]
    assert table_names(url) == []

    # The guide's solutions.
    follow(
        'echo "CREATE TABLE legacy (id); ALTER TABLE shop_note ADD old;" | python manage.py dbshell',
        url,
    )
    shell("Step.objects.using('old').update(weight=None, amount=1)")
    follow(move, url)
    with closing(sqlite3.connect("site.db")) as file:
        assert file.execute("SELECT * FROM legacy").fetchall() == [(1,)]


@pytest.mark.parametrize("empty_nodes", ["embedded"], indirect=True)
def test_django_fields_that_would_be_read_differently(
    old_site: dict[str, object], empty_nodes: list[str]
) -> None:
    Path("shop/models.py").write_text(MODELS + CHANGING_MODELS)
    follow("python manage.py makemigrations shop && python manage.py migrate", "")
    shell("""
from django.db import connection
place = Place.objects.create(size=3)
place.comments.create()
place.photos.create()
connection.cursor().execute("CREATE VIEW shop_report AS SELECT 1 AS id")
""")
    use_databases(default={"ENGINE": "django_rqlite", "NAME": "site.db"}, old=old_site)

    output = paste(commands(DJANGO_PAGE)[0], empty_nodes[0], answers="y").stdout

    assert output.partition("exact copy:\n")[2].splitlines() == [
        "shop_place.comments: the model reads other values",
        "shop_place.half: the model reads other values",
        "shop_report: no migration creates this view",
    ]
    assert table_names(empty_nodes[0]) == []
