#!/bin/sh
# Django 5.2.20 on SQLite: if a migration adds a field whose default contains "%s", existing rows get "?" instead.
# The default is inlined in the statement that copies the table, and the cursor mistakes "%s" for a placeholder.
# Output seen: old row: 'Hello ?' new row: 'Hello %s'
set -eu
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder"
"$folder/bin/pip" install -q django==5.2.20
"$folder/bin/python" -I - <<'PYTHON'
import django
from django.conf import settings
from django.db import connection, migrations, models
from django.db.migrations.state import ProjectState

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})
django.setup()


def apply(state, operation):
    migration = migrations.Migration("step", "app")
    migration.operations = [operation]
    with connection.schema_editor() as editor:
        state = migration.apply(state, editor)
    state.apps.get_model("app", "Mail").objects.create()
    return state


state = apply(ProjectState(), migrations.CreateModel("Mail", [("id", models.AutoField(primary_key=True))]))
state = apply(state, migrations.AddField("Mail", "greeting", models.TextField(default="Hello %s")))
old, new = state.apps.get_model("app", "Mail").objects.order_by("id").values_list("greeting", flat=True)
print("old row:", repr(old), "new row:", repr(new))
assert (old, new) == ("Hello ?", "Hello %s")
PYTHON
