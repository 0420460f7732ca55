"""Run migrations without the server: a local SQLite knows the tables that a transaction has created.

It holds an empty copy of the schema. No other client can write to a table that is not committed yet, so the copy
has all rows of such tables. A statement that uses no other table has the same result there.
"""

from __future__ import annotations

import json
import sqlite3
import weakref
from collections.abc import Sequence
from typing import Any, Self

from pyrqlite._plan.access import DEFINITION, Access
from pyrqlite._plan.footprint import hides_reads
from pyrqlite._plan.regions import EVERYTHING
from pyrqlite._protocol.messages import Item, Result
from pyrqlite._sql.identifiers import fold, quote_text
from pyrqlite._sql.schema import SCHEMA_QUERIES, Schema, schema_from_rows
from pyrqlite._sql.statement import Statement, StatementKind
from pyrqlite.types import Value

# IF NOT EXISTS may name a table that is there.
_NEED_NO_ROWS = (sqlite3.SQLITE_CREATE_TABLE, sqlite3.SQLITE_CREATE_VIEW)
_ERRORS = (sqlite3.Error, sqlite3.Warning, OverflowError, ValueError)


def access_in_copy(statement: Statement) -> Access:
    """Return the names of what the copy has run. A write relies on no other client creating its tables."""
    if statement.kind is not StatementKind.WRITE:
        return DEFINITION
    return DEFINITION._replace(tables=DEFINITION.tables | _words(statement))


def _words(statement: Statement) -> set[str]:
    return {fold(token.name) for token in statement.tokens}


class LocalCopy:
    """The schema after the DDL of a transaction, with the rows of the tables that it has created.

    The rows of all other tables, `_unknown`, are not here.
    """

    def __init__(self, schema: Schema, encoding: str = "UTF-8") -> None:
        """Copy a schema. Raises sqlite3.Error if this SQLite does not understand it."""
        self._copy = sqlite3.connect(
            ":memory:", isolation_level=None, cached_statements=0, check_same_thread=False
        )
        weakref.finalize(self, self._copy.close)
        self._copy.execute(f"PRAGMA encoding = {quote_text(encoding)}")
        objects: list[Sequence[Any]] = json.loads(schema.answers[0])
        for _, name, _, sql in sorted(objects, key=lambda found: found[0] != "table"):
            if sql is not None and not name.startswith("sqlite_"):
                self._copy.execute(sql)
        self._copy.execute(f"PRAGMA foreign_keys = {int(schema.enforces_foreign_keys)}")
        self._unknown = self._names()

    @classmethod
    def of(cls, schema: Schema, encoding: str) -> Self | None:
        """Return a copy of the schema; None if this SQLite does not understand it."""
        try:
            return cls(schema, encoding)
        except _ERRORS:
            return None

    def _names(self) -> set[str]:
        return {fold(name) for (name,) in self._copy.execute("SELECT name FROM sqlite_schema")}

    def knows(self, statement: Statement) -> bool:
        """Return whether the statement is an UPDATE or DELETE that uses nothing else than what is here."""
        if statement.verb not in ("UPDATE", "DELETE"):
            return False
        try:
            self._execute(statement, f"EXPLAIN {statement.text}")
        except sqlite3.ProgrammingError:
            return True  # the values of its parameters are missing: it was compiled before that
        except _ERRORS:
            return False
        return True

    def run(self, statement: Statement, values: Sequence[Value]) -> Result | None:
        """Run a write, and return its counts; None if it depends on what is not here, or fails."""
        names = statement.placeholders.names
        given: Any = dict(zip(names, values, strict=True)) if any(names) else values
        try:
            cursor = self._execute(statement, statement.text, given)
        except _ERRORS:
            return None
        return Result(None, [], [], cursor.lastrowid, max(cursor.rowcount, 0), None)

    def _execute(self, statement: Statement, text: str, values: Any = ()) -> sqlite3.Cursor:
        """Run the text of a statement. Raises sqlite3.Error if it uses what is not here."""
        if statement.returning is not None:
            raise sqlite3.NotSupportedError
        unknown = self._unknown
        if statement.kind is StatementKind.WRITE:
            unknown = unknown | {"sqlite_master", "sqlite_sequence"}
        if hides_reads(text) and not unknown.isdisjoint(_words(statement)):
            raise sqlite3.NotSupportedError

        def authorize(action: int, *names: str | None) -> int:
            if names[3] is not None:  # a trigger or view, of which SQLite may not report all reads
                return sqlite3.SQLITE_DENY
            # The names of columns are among them: then the server is asked once too often.
            is_known = unknown.isdisjoint(fold(name) for name in names[:2] if name)
            return sqlite3.SQLITE_OK if is_known or action in _NEED_NO_ROWS else sqlite3.SQLITE_DENY

        self._copy.set_authorizer(authorize)
        try:
            return self._copy.execute(text, values)
        finally:
            self._copy.set_authorizer(None)

    def follow(self, definitions: Sequence[Item], written: frozenset[str]) -> None:
        """Note a write that only the server has run: its DDL, if it is any, and the tables whose rows it changes.

        Raises sqlite3.Error if this SQLite does not understand it.
        """
        before = self._names()
        for definition in definitions:
            self._copy.execute(str(definition))
        changed = self._names() if EVERYTHING in written and not definitions else written
        self._unknown |= changed | (self._names() - before)

    def schema(self) -> Schema | None:
        """Return the schema; None if this SQLite is too old to describe it."""
        try:
            answers = [self._copy.execute(query).fetchone()[0] for query in SCHEMA_QUERIES]
        except sqlite3.Error:
            return None
        return schema_from_rows(answers)
