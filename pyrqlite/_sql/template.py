"""Convert template strings to parameterized SQL.

The format specifiers follow psycopg. To prevent SQL injection, values are never interpolated into
the SQL text, and a name is inserted only as a complete quoted identifier.

>>> table, ids = "my star", [7, 8]
>>> bind_template(t"SELECT * FROM {table:i} WHERE id IN {ids} LIMIT {1}")
('SELECT * FROM `my star` WHERE id IN (?, ?) LIMIT ?', [7, 8, 1])
"""

import json
import re
from collections.abc import Iterable, Iterator, Mapping, Sized
from itertools import pairwise
from string.templatelib import Interpolation, Template
from typing import Any, NamedTuple

from pyrqlite import types
from pyrqlite._runtime.cache import sized_cache
from pyrqlite._sql.parameters import Adapt, checked, int_too_large
from pyrqlite._sql.template_parts import SQL, Identifier
from pyrqlite._sql.tokenizer import TokenKind, significant
from pyrqlite.errors import ProgrammingError

# Placeholders let a transaction read only the listed rows. A list that would take the statement
# past this many is sent as JSON instead, because SQLite accepts at most 32,766.
_MAX_LISTED = 10_000
# Like a placeholder, CASE has no affinity. A bare `value` would keep 1 from matching '1' in a TEXT
# column. With `temp.`, no table can shadow json_each.
_JSON_LIST = (
    "(SELECT CASE type WHEN 'array' THEN unhex(value->>0) ELSE value END FROM temp.json_each(?))"
)
_WORD_CHARACTER = re.compile(r"[\w$\x80-\U0010ffff]")


class _Field(NamedTuple):
    """A value or a name from the braces of a template."""

    start: int  # the offset of `token` in the SQL
    token: str  # a placeholder or a quoted name
    source: Interpolation[object]


class _Layout(NamedTuple):
    """The result of comparing a template's fields with the tokens of its SQL."""

    misplaced: int | None = None  # the index of the first field that is not exactly one token
    has_own_placeholders: bool = False
    lists: frozenset[int] = frozenset()  # the offsets of the placeholders that follow IN


class _Json(str):
    """An encoded list. Its type keeps an application's adapter for `str` from changing it."""

    __slots__ = ()


def bind_template(
    template: Template, parameters: object = None, adapt: Adapt = types.adapt
) -> tuple[str, list[object]]:
    """Convert a template string to SQL with `?` placeholders and a list of parameter values.

    `{value}` binds a value, `{name:i}` inserts an identifier, and `{part:q}` nests a template.
    `IN {values}` binds each item of a collection. `adapt` converts the items that are sent as JSON.

    Raises:
        ProgrammingError: A field has an unknown format or is inside quotes or a comment, or
            `parameters` is not None.
    """
    sql, fields, layout = _render(template)
    if parameters is not None:
        raise ProgrammingError(
            "a template string takes no parameters: put the values in braces instead"
        )
    if layout.has_own_placeholders:
        raise ProgrammingError(
            "a template string cannot contain SQL placeholders: put the values in braces"
        )

    fragments: list[str] = []
    values: list[object] = []
    end = 0
    for start, token, source in fields:
        if start not in layout.lists:
            if token == "?":
                values.append(source.value)
            continue

        items = _items(source)
        fragments.append(sql[end:start])
        end = start + len(token)
        if len(values) + len(items) <= _MAX_LISTED:
            fragments.append(f"({', '.join('?' * len(items))})")
            values += items
        else:
            fragments.append(_JSON_LIST)
            values.append(_to_json(items, adapt))

    return "".join(fragments) + sql[end:], values


def with_names(operation: str | Template, method: str) -> str:
    """Return the SQL for `executemany` or `executescript`, whose templates can hold only names.

    >>> with_names(t"INSERT INTO {'my star':i} VALUES (?)", "executemany")
    'INSERT INTO `my star` VALUES (?)'
    """
    if not isinstance(operation, Template):
        return operation

    sql, fields, _ = _render(operation)
    for _, token, source in fields:
        if token == "?":
            raise ProgrammingError(
                f"{{{source.expression}}}: a template string for {method}() can contain names, as "
                "in {table:i}, but no values: bind values with execute(), or with the "
                "placeholders of executemany()"
            )
    return sql


def _render(template: Template) -> tuple[str, list[_Field], _Layout]:
    """Return a template's SQL, in which each value is one placeholder, and its checked fields."""
    if not isinstance(template, Template):
        raise TypeError(f"the statement must be a str, not {type(template).__name__}")

    fragments: list[str] = []
    fields: list[_Field] = []
    length = 0
    for text, source in _fragments(template):
        if source is not None:
            fields.append(_Field(length, text, source))
        fragments.append(text)
        length += len(text)
    sql = "".join(fragments)

    layout = _layout(sql, tuple([field[:2] for field in fields]))
    if layout.misplaced is not None:
        raise ProgrammingError(
            f"{{{fields[layout.misplaced].source.expression}}} cannot appear in quotes, in a "
            "comment, or as part of a longer word: write it on its own, without quotes. Build a "
            "longer name in Python, as in {table + '_old':i}"
        )
    return sql, fields, layout


def _fragments(template: Template) -> Iterator[tuple[str, Interpolation[object] | None]]:
    """Yield the pieces of a template's SQL. A placeholder or a name comes with its source."""
    for part in template:
        if isinstance(part, str):
            yield part, None
            continue

        if part.conversion is not None:
            raise ProgrammingError(
                f"{{{part.expression}!{part.conversion}}}: conversions are not supported in SQL "
                "templates; convert the value first"
            )

        match part.format_spec, part.value:
            case "" | "s", value if not isinstance(value, (Template, SQL, Identifier)):
                yield "?", part
            case "q", Template() as nested:
                yield from _fragments(nested)
            case "q", SQL(text):
                yield text, None
            case "i", str(name):
                yield _quoted(name), part
            case "i", Identifier(parts=(*qualifiers, name)):
                for qualifier in qualifiers:
                    yield _quoted(qualifier), part
                    yield ".", None
                yield _quoted(name), part
            case _:
                raise _wrong_format(part)


def _wrong_format(field: Interpolation[object]) -> ProgrammingError:
    if field.format_spec == "q" or isinstance(field.value, Template | SQL):
        advice = (
            "a nested template string or SQL object requires the format q, and q cannot be used "
            "for other values"
        )
    elif isinstance(field.value, Identifier):
        advice = "an Identifier requires the format i"
    elif field.format_spec == "i":
        advice = f"an identifier must be a str, not {type(field.value).__name__}"
    else:
        advice = (
            "unknown format; use i for an identifier, q for a nested template, or no format for a "
            "value"
        )
    return ProgrammingError(f"{{{field.expression}:{field.format_spec}}}: {advice}")


def _quoted(name: str) -> str:
    if "\0" in name:
        raise ProgrammingError("a name in SQL cannot contain a NUL character")
    # Use backticks: SQLite treats an unknown double-quoted column name as a string.
    return "`" + name.replace("`", "``") + "`"


@sized_cache
def _layout(sql: str, fields: tuple[tuple[int, str], ...]) -> _Layout:
    """Locate each field, given as its offset and text, among the tokens of `sql`."""
    tokens = significant(sql)
    after_in = {token.start for before, token in pairwise(tokens) if before.keyword == "IN"}

    unclaimed = {token.start: token for token in tokens}
    for index, (start, text) in enumerate(fields):
        token = unclaimed.pop(start, None)
        if token is None or token.text != text:
            return _Layout(misplaced=index)

        # SQLite would read the word beside a quoted name as another name, usually an alias.
        neighbors = sql[start - 1 : start] + sql[token.end : token.end + 1]
        if text != "?" and _WORD_CHARACTER.search(neighbors):
            return _Layout(misplaced=index)

    return _Layout(
        has_own_placeholders=any(token.kind is TokenKind.PARAMETER for token in unclaimed.values()),
        lists=frozenset(start for start, text in fields if text == "?" and start in after_in),
    )


def _items(field: Interpolation[object]) -> list[object]:
    """Return the values for IN. An iterator is refused, because a retry would find it empty."""
    items = field.value
    is_one_value = isinstance(items, str | bytes | bytearray | memoryview | Mapping)
    shape = getattr(items, "shape", None)
    is_table = isinstance(shape, tuple) and len(shape) != 1  # it might yield its column names
    if is_one_value or is_table or not (isinstance(items, Sized) and isinstance(items, Iterable)):
        raise ProgrammingError(
            f"IN {{{field.expression}}} needs a list, tuple or set, not {type(items).__name__}"
        )
    return [item if type(item) in types.NATIVE_TYPES else _python_value(item) for item in items]


def _python_value(item: Any) -> object:
    """Unwrap a scalar of NumPy or Arrow, which would be bound as a blob, unless it has an adapter."""
    if type(item) in types.adapters or types.fallback_adapter(item):
        return item
    if hasattr(item, "as_py"):
        return item.as_py()
    if isinstance(item, str | bytes) or not (hasattr(item, "dtype") and hasattr(item, "tolist")):
        return item

    # A time may become a count of nanoseconds, and a `longdouble` remains a NumPy value.
    value = item.tolist()
    if item.dtype.kind in "mM" or type(value) is type(item):
        raise ProgrammingError(
            f"a list after IN cannot hold {type(item).__name__} values: convert them to the type "
            "that the column stores"
        )
    return value


def _to_json(items: list[object], adapt: Adapt) -> _Json:
    """Encode values for `_JSON_LIST`. Invalid values raise the same errors as parameters do."""
    encoded: list[object] = []
    for item in items:
        value = checked(adapt(item), types.to_sqlite_type)
        if type(value) is int and not -(2**63) <= value < 2**63:
            raise int_too_large()
        encoded.append([value.hex()] if type(value) is bytes else value)
    return _Json(json.dumps(encoded, ensure_ascii=False, separators=(",", ":")))
