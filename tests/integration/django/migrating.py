"""Define models for one test, apply migration operations to a database, and inspect the result."""

import re
from typing import Any

from django.apps.registry import Apps
from django.db import DatabaseError, migrations, models
from django.db.migrations.state import ProjectState
from django.test.utils import CaptureQueriesContext

from pyrqlite import quote_name
from tests.support.plain_http import post


def model(apps: Apps, name: str, /, **fields: Any) -> Any:
    meta = type("Meta", (), {"app_label": "shop", "apps": apps})
    return type(name, (models.Model,), {"__module__": "shop", "Meta": meta, **fields})


def apply(editor: Any, state: Any, operations: list[Any]) -> Any:
    migration = migrations.Migration("step", "store")
    migration.operations = operations
    with editor:
        return migration.apply(state, editor)


def rows(database: Any, sql: str) -> list[Any]:
    return list(database.cursor().execute(sql).fetchall())


class Project:
    """A database, and the state of the migrations that have been applied to it."""

    def __init__(self, database: Any) -> None:
        self.database = database
        self.state = ProjectState()
        self.copies = 0  # in the last migration

        # Earlier tests share this log, and Django warns once it is full.
        database.queries_log.clear()

    def migrate(self, *operations: Any, atomic: bool = True) -> None:
        with CaptureQueriesContext(self.database) as queries:
            editor = self.database.schema_editor(atomic=atomic)
            self.state = apply(editor, self.state.clone(), list(operations))
        self.copies = sum(query["sql"].startswith('ALTER TABLE "new__') for query in queries)

    def outcome(self, *operations: Any) -> str:
        """Migrate, and return the name of the error's class, or "applied"."""
        try:
            self.migrate(*operations)
        except DatabaseError as error:
            return type(error).__name__
        return "applied"

    def sqlmigrate(self, *operations: Any) -> list[str]:
        editor = self.database.schema_editor(collect_sql=True)
        apply(editor, self.state.clone(), list(operations))
        return list(editor.collected_sql)

    def rows(self, sql: str) -> list[Any]:
        return rows(self.database, sql)

    def http(self, sql: str) -> Any:
        """Run a statement without the driver, and return its rows or its error message."""
        [result] = post(self.database.settings_dict["NAME"], "/db/request", [sql])["results"]
        return result.get("error") or result.get("values", [])

    def describe(self) -> dict[str, Any]:
        """Return the rows and schema, without column order or a NOT NULL column's DEFAULT."""
        assert self.rows("PRAGMA integrity_check") == [("ok",)]

        result = {}
        tables = "SELECT name, sql FROM sqlite_master WHERE type = 'table' AND name GLOB '*store_*'"
        for table, sql in self.rows(tables):
            columns = self.rows(
                """SELECT name, lower(type), "notnull", pk, iif("notnull", NULL, dflt_value)"""
                f" FROM pragma_table_xinfo('{table}') ORDER BY name"
            )
            values = ", ".join(f"quote({quote_name(column[0])})" for column in columns)
            indexes = (
                """SELECT iif(origin = 'c', i.name, origin), "unique", c.name, coll"""
                f" FROM pragma_index_list('{table}') AS i, pragma_index_xinfo(i.name) AS c"
                ' WHERE c."key"'
            )
            keys = f"""SELECT "from", "table", "to" FROM pragma_foreign_key_list('{table}')"""

            result[f"columns of {table}"] = columns
            result[f"rows of {table}"] = sorted(self.rows(f'SELECT {values} FROM "{table}"'))
            result[f"indexes of {table}"] = sorted(self.rows(indexes))
            result[f"keys of {table}"] = sorted(self.rows(keys))
            result[f"clauses of {table}"] = sorted(re.findall(r"CHECK \([^)]*|COLLATE \w+", sql))
        return result
