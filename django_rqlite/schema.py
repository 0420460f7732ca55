"""The schema editor: it rebuilds tables inside the transaction, also if foreign keys are enforced."""

from __future__ import annotations

import warnings
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from types import TracebackType
from typing import Any

from django.db import transaction
from django.db.backends.base.schema import BaseDatabaseSchemaEditor, _related_non_m2m_objects
from django.db.backends.ddl_references import Statement
from django.db.backends.sqlite3.schema import DatabaseSchemaEditor as SQLiteSchemaEditor
from django.db.backends.utils import strip_quotes
from django.db.models import Value
from django.db.models.sql import Query

from django_rqlite.field_conversion import conversion_update
from pyrqlite import INTERNAL_PREFIX, DeterminismWarning, quote_name


class DatabaseSchemaEditor(SQLiteSchemaEditor):
    """SQLite's schema editor. The driver's `migration` block turns foreign keys off, and checks them."""

    deferred_sql: list[Any]
    _is_rebuilding = False

    def __enter__(self) -> DatabaseSchemaEditor:
        BaseDatabaseSchemaEditor.__enter__(self)
        with self._migration():  # from now on the driver makes others wait for a RunPython
            return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc_value: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if exc_type is None:
            try:
                self._finish()
            except BaseException as error:
                BaseDatabaseSchemaEditor.__exit__(self, type(error), error, error.__traceback__)
                raise
        BaseDatabaseSchemaEditor.__exit__(self, exc_type, exc_value, traceback)

    def _finish(self) -> None:
        with self._migration():
            for sql in self.deferred_sql:
                self.execute(sql, None)
        self.deferred_sql = []
        # Where no commit follows, the errors must not wait for one.
        commits = (
            self.atomic_migration
            and self.connection.commit_on_exit
            and not self.connection.savepoint_ids
        )
        if not commits and (
            self.connection.in_atomic_block or not self.connection.server.foreign_keys
        ):
            self.connection.check_constraints()

    @contextmanager
    def _migration(self) -> Iterator[None]:
        """Return a block whose statements wait for the commit, and their errors too.

        So hundreds of tables need few requests, and rows are copied once.
        """
        if self.collect_sql or not self.connection.in_atomic_block:
            yield
        else:
            is_enforced = self.connection.server.foreign_keys
            with self.connection.connection.migration(check_foreign_keys=not is_enforced):
                yield

    def execute(self, sql: Any, params: Any = ()) -> None:
        """Run a statement. An index and the steps of a rebuild have their values, so `%` means itself there."""
        is_complete = isinstance(sql, Statement) or self._is_rebuilding
        super().execute(sql, None if is_complete and not params else params)

    def db_default_sql(self, field: Any) -> Any:
        """Return the SQL of a DEFAULT, and no parameters. Like all of the schema, it has no subquery."""
        expression = field._db_default_expression
        if isinstance(expression, Value):
            return super().db_default_sql(field)
        query = Query(field.model, alias_cols=False)
        compiler = query.get_compiler(connection=self.connection)
        compiler.is_for_default = True
        # Django does not resolve it. Then `Now() + timedelta(...)` would add microseconds to the year.
        sql, params = compiler.compile(expression.resolve_expression(query))
        return f"({sql % tuple(map(self.prepare_default, params))})", []

    def create_model(self, model: Any) -> None:
        """Create a table."""
        with self._migration():
            super().create_model(model)

    def add_field(self, model: Any, field: Any) -> None:
        """Add a column. It gets its REFERENCES also without `-fk`, so that a later `-fk` enforces it."""
        features = self.connection.features
        is_enforced, features.supports_foreign_keys = features.supports_foreign_keys, True
        try:
            super().add_field(model, field)
        finally:
            features.supports_foreign_keys = is_enforced

    def delete_model(self, model: Any, handle_autom2m: bool = True) -> None:
        """Delete a table. The commit raises IntegrityError if rows of other tables still refer to it."""
        with transaction.atomic(self.connection.alias, savepoint=False), self._migration():
            super().delete_model(model, handle_autom2m)

    def _alter_field(
        self, model: Any, old_field: Any, new_field: Any, *args: Any, **kwargs: Any
    ) -> None:
        """Alter a column, and convert its values and the foreign keys that refer to it."""
        update = conversion_update(strip_quotes(model._meta.db_table), old_field, new_field)
        if update is None:
            super()._alter_field(model, old_field, new_field, *args, **kwargs)
            return
        updates = [update]
        for old, new in _related_non_m2m_objects(old_field, new_field) if new_field.unique else ():
            table = strip_quotes(new.related_model._meta.db_table)
            if update := conversion_update(table, old.field, new.field):
                updates.append(update)
        with nullcontext() if self.collect_sql else transaction.atomic(self.connection.alias):
            super()._alter_field(model, old_field, new_field, *args, **kwargs)
            with self._migration():
                for update in updates:
                    self.execute(update, None)

    def _remake_table(self, model: Any, *args: Any, **kwargs: Any) -> None:
        was_rebuilding, self._is_rebuilding = self._is_rebuilding, True
        try:
            with nullcontext() if self.collect_sql else self._rebuild(model):
                super()._remake_table(model, *args, **kwargs)
        finally:
            self._is_rebuilding = was_rebuilding

    @contextmanager
    def _rebuild(self, model: Any) -> Iterator[None]:
        """Return the block of a rebuild: it is atomic, and views and other tables' triggers outlive it."""
        with (
            transaction.atomic(self.connection.alias),
            self._migration(),
            warnings.catch_warnings(),
        ):
            # If nodes differ in the original table, they differ in the copy. The rebuild is not the cause.
            warnings.simplefilter("ignore", DeterminismWarning)
            dependents = self._dependents(strip_quotes(model._meta.db_table))
            for kind, name, _ in reversed(dependents):
                self.execute(f"DROP {kind} {quote_name(name)}", None)
            yield
            for _, _, sql in dependents:
                self.execute(sql, None)

    def _dependents(self, table: str) -> list[tuple[str, str, str]]:
        """Return the kind, name and SQL of all views and other tables' triggers. Each may use this table.

        SQLite renames no table while one of them names a table that is missing.
        """
        with self.connection.cursor() as cursor:
            cursor.execute(
                "SELECT type, name, sql FROM sqlite_master WHERE type IN ('view', 'trigger') "
                "AND tbl_name <> %s COLLATE NOCASE AND name NOT GLOB %s ORDER BY rowid",
                [table, f"{INTERNAL_PREFIX}*"],
            )
            return list(cursor.fetchall())
