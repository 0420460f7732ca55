"""The schema editor: it rebuilds tables inside the transaction, also if foreign keys are enforced."""

from __future__ import annotations

import warnings
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from itertools import chain
from types import TracebackType
from typing import Any

from django.db import transaction
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.backends.sqlite3.schema import DatabaseSchemaEditor as SQLiteSchemaEditor
from django.db.backends.utils import strip_quotes
from django.db.utils import IntegrityError

from django_rqlite import rebuild
from django_rqlite.rebuild import DelayedCopy, SavedRows, Trigger
from pyrqlite import DeterminismWarning, fold, quote_name


class DatabaseSchemaEditor(SQLiteSchemaEditor):
    """SQLite's schema editor, for a server whose foreign keys cannot be turned off.

    It rebuilds a table under its own name: it saves the rows, drops the table, creates the new one, and restores
    the rows. So the foreign keys, views and triggers of other tables never refer to a renamed table.
    """

    deferred_sql: list[Any]
    _delayed_copy: DelayedCopy | None = None

    def __enter__(self) -> DatabaseSchemaEditor:
        BaseDatabaseSchemaEditor.__enter__(self)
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
        if not self.connection.server.foreign_keys:
            self.connection.check_constraints()
        with self._pipeline():
            for sql in self.deferred_sql:
                self.execute(sql, None)
        self.deferred_sql = []

    @contextmanager
    def _pipeline(self) -> Iterator[None]:
        """Return a block that sends its statements later, with the next one outside of it or with the commit.

        So hundreds of tables need few requests. Errors are raised later too.
        """
        if self.collect_sql or not self.connection.in_atomic_block:
            yield
        else:
            with self.connection.connection.pipeline():
                yield

    def create_model(self, model: Any) -> None:
        """Create a table. `alter_db_table` creates that of a rebuild, under its final name."""
        if self._delayed_copy is None or model._meta.db_table != self._delayed_copy.new:
            with self._pipeline():
                super().create_model(model)

    def delete_model(self, model: Any, handle_autom2m: bool = True) -> None:
        """Delete a table. Raises IntegrityError if this would delete or change rows of other tables."""
        if handle_autom2m and not self.collect_sql and self.connection.server.foreign_keys:
            self._check_no_rows_refer(strip_quotes(model._meta.db_table))
        super().delete_model(model, handle_autom2m)

    def execute(self, sql: Any, params: Any = ()) -> None:
        """Run a statement, or store the one that copies the rows into a rebuilt table."""
        if self._delayed_copy is None or not self._delayed_copy.capture(str(sql)):
            super().execute(sql, params)

    def alter_db_table(self, model: Any, old_db_table: str, new_db_table: str) -> None:
        """Rename a table; during a rebuild, create it."""
        if self._delayed_copy is None or old_db_table != self._delayed_copy.new:
            super().alter_db_table(model, old_db_table, new_db_table)
            return
        model._meta.db_table = new_db_table
        try:
            super().create_model(model)
        finally:
            model._meta.db_table = old_db_table

    def _remake_table(self, model: Any, *args: Any, **kwargs: Any) -> None:
        if self.collect_sql:
            super()._remake_table(model, *args, **kwargs)
            return
        table = strip_quotes(model._meta.db_table)
        fields = model._meta.local_concrete_fields
        columns = dict.fromkeys(field.column for field in fields if not field.generated)
        own = SavedRows(table, [*columns])
        others, triggers = self._affected_by(table)
        with transaction.atomic(using=self.connection.alias), warnings.catch_warnings():
            # If nodes differ in the original table, they differ in the copy. The rebuild is not the cause.
            warnings.simplefilter("ignore", DeterminismWarning)
            if self.connection.server.foreign_keys:
                self._run([rebuild.DEFER])
            self._run(f"DROP TRIGGER {quote_name(trigger.name)}" for trigger in triggers)
            self._run(chain.from_iterable(saved.save() for saved in (own, *others)))
            self._run(f"DELETE FROM {quote_name(other.table)}" for other in others)
            self._delayed_copy = delayed_copy = DelayedCopy(own)
            try:
                with self._pipeline():
                    super()._remake_table(model, *args, **kwargs)
            finally:
                self._delayed_copy = None
            # The rows may break a new constraint, so its error is raised here.
            self.execute(delayed_copy.statement)
            self._run(own.drop_copy())
            self._run(chain.from_iterable(other.restore() for other in others))
            # As on SQLite, the table loses its own triggers.
            self._run(trigger.sql for trigger in triggers if fold(trigger.table) != fold(table))

    def _check_no_rows_refer(self, table: str) -> None:
        with self.connection.cursor() as cursor:
            for key in rebuild.keys_of_others(table, rebuild.keys_with_actions(cursor)):
                child, column = quote_name(key.child), quote_name(key.column)
                cursor.execute(f"SELECT EXISTS (SELECT 1 FROM {child} WHERE {column} IS NOT NULL)")
                if cursor.fetchone()[0]:
                    raise IntegrityError(
                        f"the table {table!r} cannot be deleted: rows of {key.child!r} refer to it; "
                        "delete them first"
                    )

    def _run(self, statements: Iterable[str]) -> None:
        with self._pipeline():
            for sql in statements:
                self.execute(sql, None)

    def _affected_by(self, table: str) -> tuple[list[SavedRows], list[Trigger]]:
        """Return the other tables whose rows change if those of this one are deleted, and the triggers of all."""
        if not self.connection.server.foreign_keys:
            return [], []
        with self.connection.cursor() as cursor:
            names = rebuild.affected_tables(table, rebuild.keys_with_actions(cursor))
            others = [rebuild.saved_rows(cursor, name) for name in names]
            return others, rebuild.triggers(cursor, [table, *names])
