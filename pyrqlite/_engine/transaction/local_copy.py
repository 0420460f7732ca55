"""Run migrations without the server: a local SQLite knows the tables that a transaction has created.

It holds an empty copy of the schema. No other client can write to a table that is not committed yet, so the copy
has all rows of such tables. A statement that uses no other table has the same result there.
"""

from __future__ import annotations

import weakref
from collections.abc import Sequence
from dataclasses import replace
from typing import Self

from pyrqlite._plan.access import DEFINITION, Access
from pyrqlite._plan.clauses import names_in
from pyrqlite._plan.footprint import hides_reads
from pyrqlite._plan.regions import EVERYTHING
from pyrqlite._plan.schema_copy import copy_schema
from pyrqlite._protocol.messages import Item, Result
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import SCHEMA_QUERIES, Schema, schema_from_rows
from pyrqlite._sql.statement import Statement, StatementKind
from pyrqlite.types import Value

# The server has another version of SQLite. Other functions may be missing there, or give other results.
_STABLE_FUNCTIONS = frozenset({"coalesce", "count", "ifnull", "max", "min", "nullif"})
# Only the latest versions know the other forms of ALTER TABLE.
_STABLE_ALTERATIONS = ("RENAME TO", "RENAME COLUMN", "ADD COLUMN", "DROP COLUMN")


def access_in_copy(statement: Statement) -> Access:
    """Return the names of what the copy has run. A write relies on no other client creating its tables."""
    if statement.kind is not StatementKind.WRITE:
        return DEFINITION
    return DEFINITION._replace(tables=DEFINITION.tables | names_in(statement.tree))


def _needs_server(node: tree.Node) -> bool:
    """Return whether the result of a statement may depend on the version of SQLite, or has rows."""
    if isinstance(node, tree.AlterTable):
        return node.action not in _STABLE_ALTERATIONS
    if isinstance(node, tree.Write | tree.CreateTableAs):
        functions = {call.function for call in node.walk(tree.Call)}
        return node.has(tree.Returning) or node.has(tree.Like) or not functions <= _STABLE_FUNCTIONS
    return isinstance(node, tree.Unknown)


class LocalCopy:
    """The schema after the DDL of a transaction, with the rows of the tables that it has created.

    The rows of all other tables, `_unknown`, are not here.
    """

    def __init__(self, schema: Schema, encoding: str = "UTF-8") -> None:
        copy = copy_schema(schema, encoding)
        self._copy, self._is_complete = copy.connection, copy.is_complete
        self._tracked = schema.tracked  # the copy lacks their triggers
        weakref.finalize(self, self._copy.close)
        self._unknown = self._names()

    @classmethod
    def of(cls, schema: Schema, encoding: str) -> Self | None:
        """Return a copy of the schema; None if this SQLite does not understand it."""
        copy = cls(schema, encoding)
        return copy if copy._is_complete else None

    def _names(self) -> set[str]:
        return {fold(name) for (name,) in self._copy.execute("SELECT name FROM sqlite_schema")}

    def knows(self, statement: Statement) -> bool:
        """Return whether the statement is an UPDATE or DELETE that uses nothing else than what is here."""
        if statement.verb not in ("UPDATE", "DELETE"):
            return False
        nulls = [None] * statement.placeholders.count
        return self._execute(statement, f"EXPLAIN {statement.text}", nulls)

    def run(self, statement: Statement, values: Sequence[Value]) -> Result | None:
        """Run a write, and return its counts; None if it depends on what is not here, or fails."""
        if not self._execute(statement, statement.text, values):
            return None
        count = self._copy.changes() if statement.kind is StatementKind.WRITE else 0
        return Result(None, [], [], self._copy.last_insert_rowid(), count, None)

    def _execute(self, statement: Statement, text: str, values: Sequence[Value]) -> bool:
        """Run the text of a statement. Return False if it uses what is not here, or fails."""
        import apsw

        if _needs_server(statement.tree):
            return False
        unknown = self._unknown
        if statement.kind is StatementKind.WRITE:
            unknown = unknown | {"sqlite_master", "sqlite_sequence"}
        if hides_reads(statement.tree) and not unknown.isdisjoint(names_in(statement.tree)):
            return False

        def authorize(action: int, *names: str | None) -> int:
            if names[3] is not None:  # a trigger or view, of which SQLite may not report all reads
                return apsw.SQLITE_DENY
            if action in (apsw.SQLITE_CREATE_TABLE, apsw.SQLITE_CREATE_VIEW):
                return apsw.SQLITE_OK  # IF NOT EXISTS may name a table that is there
            # The names of columns are among them: then the server is asked once too often.
            is_known = unknown.isdisjoint(fold(name) for name in names[:2] if name)
            return apsw.SQLITE_OK if is_known else apsw.SQLITE_DENY

        self._copy.authorizer = authorize
        try:
            self._copy.execute(text, tuple(values)).close()
        except (apsw.Error, OverflowError, ValueError):
            return False
        finally:
            self._copy.authorizer = None
        return True

    def follow(self, definitions: Sequence[Item], written: frozenset[str]) -> bool:
        """Note a write that only the server has run: its DDL, if it is any, and the tables whose rows it changes.

        Return False if this SQLite does not understand it. Then the copy is of no more use.
        """
        import apsw

        before = self._names()
        try:
            for definition in definitions:
                self._copy.execute(str(definition)).fetchall()
        except apsw.Error:
            return False
        changed = self._names() if EVERYTHING in written and not definitions else written
        self._unknown |= changed | (self._names() - before)
        return True

    def schema(self) -> Schema | None:
        """Return the schema; None if this SQLite cannot describe it."""
        import apsw

        try:
            answers = [self._copy.execute(query).get for query in SCHEMA_QUERIES]
        except apsw.Error:
            return None
        return replace(schema_from_rows(answers), tracked=self._tracked)
