"""Schema introspection for `inspectdb` and migrations."""

import itertools
from collections.abc import Iterator
from typing import Any

from django.db.backends.base.introspection import TableInfo
from django.db.backends.sqlite3.introspection import DatabaseIntrospection as SQLiteIntrospection

from django_rqlite.let_expressions import TOKEN
from pyrqlite.hooks import INTERNAL_PREFIX


class DatabaseIntrospection(SQLiteIntrospection):
    """SQLite introspection that hides the driver's internal tables.

    Django parses DDL with sqlparse, which rejects very long statements, so the DDL is shortened
    first.
    """

    def get_table_list(self, cursor: Any) -> list[TableInfo]:
        """Return the tables and views."""
        return [
            table
            for table in super().get_table_list(cursor)
            if not table.name.startswith(INTERNAL_PREFIX)
        ]

    def _parse_table_constraints(self, sql: str, columns: Any) -> Any:
        return super()._parse_table_constraints(_outline(sql), columns)

    def _get_index_columns_orders(self, sql: str) -> Any:
        return super()._get_index_columns_orders(_outline(sql))

    def _get_column_collations(self, cursor: Any, table_name: str) -> dict[str, str]:
        query = "SELECT sql FROM sqlite_master WHERE type = 'table' AND name = %s"
        row = cursor.execute(query, [table_name]).fetchone()
        if not row:
            return {}

        (sql,) = row
        words = [word for word, depth in _tokens(sql) if depth == 1 and not word.isspace()]

        collations = {}
        column = ""
        for before, word in zip([",", *words], words, strict=False):
            if before == ",":
                column = word.strip('"`[]')
            elif before.upper() == "COLLATE":
                collations[column] = word
        return collations


def _tokens(sql: str) -> Iterator[tuple[str, int]]:
    """Yield each token with its parenthesis depth."""
    depth = 0
    for token in TOKEN.findall(sql):
        if token == ")":
            depth -= 1
        yield token, depth
        if token == "(":
            depth += 1


def _outline(sql: str) -> str:
    """Shorten DDL by replacing each deeply nested expression with the names that it contains."""
    tokens = [*_tokens(sql), ("", 0)]

    parts: list[str] = []
    names: dict[str, None] = {}  # an ordered set
    for (token, depth), (following, _) in itertools.pairwise(tokens):
        if depth <= 2:
            parts += (" ".join(names), token)
            names = {}
        elif token[0] == '"' or (token.isidentifier() and following != "("):
            names[token] = None

    return "".join(parts)
