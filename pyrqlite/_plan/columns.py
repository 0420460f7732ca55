"""The columns of a query, as far as its text and the schema tell them: names, types, how to pack values."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from pyrqlite._sql.identifiers import ends_operand, fold, is_name, quote_name
from pyrqlite._sql.schema import Column, Schema, Table, cached_by_schema
from pyrqlite._sql.select import cores, split_commas
from pyrqlite._sql.statement import Statement, at_depth_zero, cached, closing
from pyrqlite._sql.tokens import Token, TokenKind

# SQL for a value inside a JSON array; `{0}` is the value.
#
# An integer or NULL.
PLAIN = "{0}"
# A stored value: no function has made it, so SQLite does not take a text for JSON. A list of one marks a blob.
STORED = "CASE typeof({0}) WHEN 'blob' THEN json_array(hex({0})) ELSE {0} END"
# Any value: `||''` removes the mark by which SQLite takes a text for JSON.
EXACT = (
    "CASE typeof({0}) WHEN 'text' THEN {0}||'' WHEN 'blob' THEN json_array(hex({0})) ELSE {0} END"
)
# Any value, for texts that may be invalid UTF-8: they travel as hex too, with a letter that shows the encoding.
HEX = (
    "CASE typeof({0}) WHEN 'text' THEN json_array(hex({0}),hex('a')) "
    "WHEN 'blob' THEN json_array(hex({0})) ELSE {0} END"
)

# A REAL, for a SQLite that writes only 15 digits into JSON. printf() writes enough of them, but beyond about 1e100
# and 1e-80 the last ones are wrong. Such a number is scaled by a power of two, which loses nothing, and travels
# as a list of its digits and the exponent.
_LONG_REAL = (
    "json(CASE"
    """ WHEN abs({0})>1e230 THEN printf('["%!0.20g",1024]',{0}/{k}/{k}/{k}/{k})"""
    """ WHEN abs({0})>1e76 THEN printf('["%!0.20g",512]',{0}/{k}/{k})"""
    """ WHEN abs({0})>1e-76 OR {0}=0 THEN printf('%!0.20g',{0})"""
    """ WHEN abs({0})>1e-230 THEN printf('["%!0.20g",-512]',{0}*{k}*{k})"""
    """ ELSE printf('["%!0.20g",-1024]',{0}*{k}*{k}*{k}*{k}) END)"""
).replace("{k}", f"{2**256:.18e}")

_VERSION_QUERY = "SELECT schema_version FROM pragma_schema_version"
SCHEMA_VERSION = f"({_VERSION_QUERY})"
# Of SQLite, in a result and as arguments of a function. The version of the schema is one more.
_MAX_COLUMNS, _MAX_ARGUMENTS = 2000, 100
_AFTER_FROM = frozenset({"WHERE", "GROUP", "HAVING", "WINDOW", "ORDER", "LIMIT"})


def with_long_reals(packing: str) -> str:
    """Return a packing that is exact even if the server's JSON functions round a REAL."""
    return packing.replace(" ELSE ", f" WHEN 'real' THEN {_LONG_REAL} ELSE ")


class ResultColumns(NamedTuple):
    """Names and declared types of a result's columns, and for each the SQL that packs its values.

    They are right as long as the schema has this version; None if they do not depend on it. `by_key` is the form of
    a query for a row by its key; None for other queries.
    """

    described: list[tuple[str, str]]
    packings: tuple[str, ...]
    schema_version: int | None
    by_key: ByKey | None


class ByKey(NamedTuple):
    """A query that returns the version of the schema, then a JSON array for each row.

    The server takes less time for it than for one array for each column, if there are only a few rows.
    `head` stands in place of the text before `start`, where the FROM clause begins.
    """

    head: str
    start: int
    tail: str = ""

    def query(self, text: str) -> str:
        """Return the form of a query with this text."""
        return f"{self.head}{text[self.start :]}{self.tail}"


class _Item(NamedTuple):
    """An item of a select list. `path` is the column that it shows, such as ("t", "a"); empty for an expression."""

    name: str
    path: tuple[str, ...]
    packing: str = EXACT


@cached
def count_columns(statement: Statement) -> int | None:
    """Return the number of columns of a query, or None if a `*` hides it."""
    tokens = statement.tokens
    if statement.verb == "VALUES":
        opening = statement.main + 1
        if opening >= len(tokens) or tokens[opening].text != "(":
            return None
        return len(split_commas(tokens, opening + 1, closing(tokens, opening)))
    items = _select_list(statement)
    return None if any(_is_star(tokens[start:end]) for start, end in items) else len(items)


def _select_list(statement: Statement) -> list[tuple[int, int]]:
    [core, *_] = cores(statement.tokens, statement.main, len(statement.tokens))
    return [] if core.items is None else split_commas(statement.tokens, *core.items)


def _is_star(item: Sequence[Token]) -> bool:
    return (
        len(item) in (1, 3, 5) and item[-1].text == "*" and (len(item) == 1 or item[-2].text == ".")
    )


@cached
def shows_columns(statement: Statement) -> bool:
    """Return whether `known_columns` needs the schema: an item of the select list is a column."""
    return any(item.path for item in _items(statement) or ())


@cached_by_schema
def known_columns(statement: Statement, schema: Schema) -> ResultColumns | None:
    """Return the columns of a SELECT, or None if only the server can tell them.

    That is so for `*`, compound queries, and columns of anything but tables.
    """
    items = _items(statement)
    if not items or len(items) >= _MAX_COLUMNS:
        return None
    tables = _tables_read(statement, schema) if shows_columns(statement) else {}
    described, packings = [], []
    for name, path, packing in items:
        declared_type = ""
        if path:
            columns = [
                column
                for alias, table in tables.items()
                if path[:-1] in ((), (alias,)) and (column := table.column(path[-1])) is not None
            ]
            if len(columns) != 1:
                return None
            [column] = columns
            name = name or column.name
            declared_type = column.declared_type.lower()
            packing = _packing(column, tables.values())
        described.append((name, declared_type))
        packings.append(packing)
    version = schema.version if tables else None
    by_key = _by_key(statement, items, packings, [*tables.values()])
    return ResultColumns(described, tuple(packings), version, by_key)


def _by_key(
    statement: Statement, items: Sequence[_Item], packings: Sequence[str], tables: Sequence[Table]
) -> ByKey | None:
    """Return the form of `SELECT columns FROM table WHERE key = value`, None for any other query."""
    # If the condition is another one in spite of the key, there may be many rows, which only takes longer.
    if len(tables) != 1 or not tables[0].is_found_by_key(statement):
        return None
    tokens = statement.tokens
    [core] = cores(tokens, statement.main, len(tokens))
    assert core.source is not None
    # The other form has no aliases.
    refused = {"group", "having", "window", "order", *(item.name.lower() for item in items)}
    if (
        core.items != (1, core.source)  # DISTINCT
        or len(items) >= _MAX_ARGUMENTS
        or not all(item.path for item in items)
        or any(token.name.lower() in refused for token in tokens[core.source :])
    ):
        return None
    values = [
        packing.format(quote_name(item.path[-1]))
        for item, packing in zip(items, packings, strict=True)
    ]
    # The version comes without a row, too: then the names may be old as well, and a column may be missing.
    head = f"{_VERSION_QUERY} UNION ALL "
    select, start = f"SELECT json_array({','.join(values)}) ", tokens[core.source].start
    if statement.find("LIMIT") is None:
        return ByKey(head + select, start)
    return ByKey(f"{head}SELECT * FROM ({select}", start, ")")  # LIMIT must not count the version


def _packing(column: Column, tables: Iterable[Table]) -> str:
    if any(column is table.rowid_column for table in tables):
        return PLAIN
    # A column of any type can hold blobs, and SQLite takes some of them for JSON: x'00' for null.
    return EXACT if column.generated else STORED


@cached
def _items(statement: Statement) -> list[_Item] | None:
    """Return the select list of a simple SELECT, or None if an item is not named by text and schema alone."""
    if statement.verb != "SELECT" or statement.is_compound:
        return None
    found = []
    for start, end in _select_list(statement):
        item = _item(statement, start, end) if start < end else None
        if item is None:
            return None
        found.append(item)
    return found


def _item(statement: Statement, start: int, end: int) -> _Item | None:
    tokens = statement.tokens
    alias, stop = split_alias(tokens, start, end)
    if _is_star(tokens[start:end]):
        return None
    if tokens[start].text == "(" and closing(tokens, start) == stop - 1:
        return None  # SQLite may look through the parentheses for a name and a type
    parts = tokens[start:stop:2]
    if all(map(is_name, parts)) and all(dot.text == "." for dot in tokens[start + 1 : stop : 2]):
        # Without an alias a column has the name that its table gives it.
        return _Item(alias, tuple(fold(part.name) for part in parts[-2:]))
    if stop > start + 1 and tokens[start + 1].text == ".":
        return None
    # SQLite names an expression by its text up to the next token, comments included.
    after = tokens[end].start if end < len(tokens) else len(statement.text)
    name = alias or statement.text[tokens[start].start : after].rstrip()
    is_number = stop == start + 1 and tokens[start].kind is TokenKind.NUMBER
    is_count = tokens[start].keyword == "COUNT" and closing(tokens, start) == stop - 1
    if is_count:
        return _Item(name, (), PLAIN)
    return _Item(name, (), STORED if is_number else EXACT)


def split_alias(tokens: Sequence[Token], start: int, end: int) -> tuple[str, int]:
    """Return the alias of an item, or an empty text, and the index after the expression that it names."""
    last = tokens[end - 1]
    if end - start > 2 and tokens[end - 2].keyword == "AS":
        return last.name, end - 2
    if (
        end - start > 1
        and (is_name(last) or last.kind is TokenKind.STRING)
        and tokens[end - 2].text != "."
        and ends_operand(tokens[end - 2])
    ):
        return last.name, end - 1
    return "", end


def _tables_read(statement: Statement, schema: Schema) -> dict[str, Table]:
    """Return the tables in the FROM clause by their aliases; nothing if there is anything but tables."""
    tokens = statement.tokens
    [core] = cores(tokens, statement.main, len(tokens))
    found: dict[str, Table] = {}
    if core.source is None or statement.main:  # a name may be one of the WITH clause
        return found
    for index, token in at_depth_zero(tokens, core.source):
        if token.keyword in _AFTER_FROM:
            break
        if token.text != "," and token.keyword not in ("FROM", "JOIN"):
            continue
        name = index + 1
        if name + 2 < len(tokens) and tokens[name + 1].text == ".":
            name += 2
        table = schema.table(tokens[name].name) if name < len(tokens) else None
        if table is None or table.kind != "table":
            return {}
        alias = name + 1
        if alias < len(tokens) and tokens[alias].keyword == "AS":
            alias += 1
        has_alias = alias < len(tokens) and is_name(tokens[alias])
        found[fold(tokens[alias if has_alias else name].name)] = table
    return found
