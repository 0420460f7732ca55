"""Pack the rows of a query: SQLite itself writes them as JSON, one text for each column.

That keeps every value exact, and is several times faster than rqlite's own encoding of rows. For a query Q of n
columns, the request holds

    WITH _pyrqlite_q(c1, ..., cn) AS (SELECT * FROM (Q) WHERE 1 OR changes() LIMIT -1)
      SELECT json_group_array(e(c1)), ..., json_group_array(e(cn)) FROM _pyrqlite_q

where e() is one of the expressions in `_plan/binding/result_columns.py`. If Q has ORDER BY or LIMIT, the
common table is Q itself.

This hides the names and declared types of Q's columns. If the driver takes them from its cached schema, the query
also returns the schema version, to detect a stale cache. If it cannot derive them, two statements precede the
query in the same snapshot:

    SELECT 1 FROM sqlite_schema LIMIT 0     a pooled connection with an old schema reloads it here
    Q LIMIT 0                               names and declared types

SQLite passes the LIMIT of a simple query to a virtual table, which may give it a meaning: for sqlite-vec it is the
number of neighbors. It does not if it has a condition left to test itself. So wherever the driver adds a LIMIT, it
also adds a condition that is always true.
"""

from __future__ import annotations

import math
import re
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice, repeat
from typing import Any

from pyrqlite._fork_safety import cached_property
from pyrqlite._plan.binding.result_columns import (
    EXACT,
    HEX,
    SCHEMA_VERSION,
    ResultColumns,
    with_long_reals,
)
from pyrqlite._protocol.error_mapping import statement_error
from pyrqlite._protocol.messages import Rows, WireResult, WireStatement, loads, wire_statement
from pyrqlite._protocol.spool import LongString
from pyrqlite._sql import tree
from pyrqlite._sql.statement import ParameterizedStatement, Statement
from pyrqlite._sql.text_edits import Edit, splice
from pyrqlite.errors import DataError, NotSupportedError, OperationalError
from pyrqlite.types import Value

RELOAD_SCHEMA = "SELECT 1 FROM sqlite_schema LIMIT 0"
# SQLite pushes a plain 1 down into an aggregate, which then scans for min(), max() and count(*). It pushes no
# condition with a volatile function. This one is never called, so it costs nothing and is the same on all nodes.
_OUTER_TRUE = "1 OR changes()"
# By the bytes of the letter "a".
_ENCODINGS = {"61": "utf-8", "6100": "utf-16-le", "0061": "utf-16-be"}
# A result with more rows stays packed, and is decoded in chunks of `_CHUNK_LENGTH` characters per column.
_MAX_EAGER_ROWS = 20_000
_CHUNK_LENGTH = 1 << 15
_OF_COMPOUNDS = frozenset({"UNION", "EXCEPT", "INTERSECT", "VALUES"})
_WRONG_WIDTH = re.compile(r"has \d+ values for \d+ columns|table _pyrqlite_q has")


class WrongForm(Exception):
    """The query must be sent again with this `width` (number of columns) and `packing` (SQL for each value).

    The packing HEX is needed if a text holds U+FFFD. Only the bytes show whether that character is in the data, or
    the server has put it in place of invalid UTF-8.
    """

    def __init__(self, width: int, packing: str) -> None:
        super().__init__(width, packing)
        self.width = width
        self.packing = packing


class OldSchema(Exception):
    """The cached schema, from which the columns were derived, is not the one of the node."""


class PackedRead:
    """The form in which a query of `width` columns travels; if `width` is None, only their names are asked for.

    If `columns` is None, the server tells them, and `packing` is the SQL that packs the values of each.
    `long_reals` is for servers whose JSON functions round a REAL.
    """

    def __init__(
        self,
        query: ParameterizedStatement,
        columns: ResultColumns | None,
        width: int | None,
        packing: str = EXACT,
        *,
        long_reals: bool = False,
    ) -> None:
        self.columns, self.width, self.packing = columns, width, packing
        self.long_reals = long_reals
        by_key = None if columns is None or long_reals else columns.by_key
        self.is_by_key = by_key is not None
        self._names = names_query(query.original, width) if columns is None else None
        packings = (packing,) * (width or 0) if columns is None else columns.packings
        if long_reals:
            packings = tuple(map(with_long_reals, packings))
        self.is_by_column = by_key is None and bool(packings)
        self.described = [] if columns is None else columns.described
        self._version = None if columns is None else columns.schema_version
        # The form that merges concurrent lookups by key. It fits only if binding has not rewritten the text.
        self.many = by_key.many if by_key and query.statement is query.original else None
        # The query for the rows.
        self.text = ""
        if by_key is not None:
            self.text = by_key.query(query.statement.text)
        elif packings:
            with_version = columns is not None and columns.schema_version is not None
            self.text = columns_query(query.statement, packings, with_version=with_version)

    def wire_statements(self, values: Sequence[Value]) -> list[WireStatement]:
        """Return the statements to send, in one snapshot."""
        wire_statements = (
            [] if self._names is None else [RELOAD_SCHEMA, wire_statement(self._names, values)]
        )
        if self.text:
            wire_statements.append(wire_statement(self.text, values))
        return wire_statements

    def unpack_results(
        self, results: Sequence[WireResult], errors: str = "strict"
    ) -> tuple[list[tuple[str, str]], Sequence[tuple[Any, ...]]]:
        """Return names and declared types, and the rows, from the results of `wire_statements`.

        `errors` is for invalid UTF-8, as in `bytes.decode`. Raises the query's error, WrongForm and OldSchema.
        """
        packed = results[-1]
        if self.columns is not None:
            described = self.columns.described
        else:
            names = results[1].check()
            described = list(zip(names.columns or (), names.types, strict=True))
            if self.width is None or (
                self.width != len(described) and _WRONG_WIDTH.search(packed.error or "")
            ):
                raise WrongForm(len(described), self.packing)
        if packed.error is not None:
            raise self._error(packed.error)
        if self.is_by_key:
            return described, self.rows_by_key(packed)
        texts = packed.values[0]
        if self._version is not None:
            *texts, found = texts
            if found != self._version:
                raise OldSchema
        rows = unpack_spooled(texts, described, errors)
        if type(rows) is SpooledRows:
            if self.packing == HEX:
                deque(rows, 0)  # invalid UTF-8 fails the statement, as it does for few rows
            elif rows.may_have_replacement:
                raise WrongForm(len(described), HEX)
        return described, rows

    def rows_by_key(self, result: WireResult) -> Rows:
        """Return the rows of the form `ByKey`. Raises as `unpack_results` does."""
        if result.error is not None:
            raise self._error(result.error)
        arrays = iter(result.values)
        if next(arrays)[0] != self._version:
            raise OldSchema
        rows = []
        for [text] in arrays:
            if "\ufffd" in text:
                raise WrongForm(len(self.described), HEX)
            row = loads(text)
            for value in row:
                if type(value) is list:
                    row = [_decode_marked(each, "", "strict") for each in row]
                    break
            rows.append(tuple(row))
        return rows

    def _error(self, text: str) -> Exception:
        if self.columns is not None and "JSON cannot hold BLOB" in text:
            return OldSchema()  # the rowid is not a number any more
        if "too many terms in compound SELECT" in text:
            return NotSupportedError(
                "too many terms in compound SELECT: the driver adds one to read exact values, so use at most 499"
            )
        if "string or blob too big" in text:
            return DataError(
                "the rows of this query are larger than SQLite's longest string (1e9 bytes): read them in parts, "
                "with LIMIT"
            )
        return statement_error(text)


def names_query(statement: Statement, width: int | None) -> str:
    """Return a query with the same names and declared types; if its syntax is known, one without rows."""
    query, text = statement.tree, statement.text
    if not isinstance(query, tree.Query):
        return text  # so an error is about what the user wrote
    if query.limit is not None:
        return f"{text[: query.limit.start]}LIMIT 0"
    text = splice(text, _true_conditions(query))
    if isinstance(query.cores[-1], tree.Select):
        return f"{text} LIMIT 0"
    # VALUES takes no LIMIT. A subquery changes names that occur twice, so another SELECT is better.
    if isinstance(query.cores[0], tree.Values) or width is None:
        return f"SELECT * FROM ({text}) LIMIT 0"
    return f"{text} UNION ALL SELECT {','.join(['NULL'] * width)} WHERE 0 LIMIT 0"


def _true_conditions(query: tree.Query) -> Iterator[Edit]:
    """Yield edits that add the condition 1 to each SELECT, which keeps a LIMIT from virtual tables."""
    for core in query.cores:
        match core:
            case tree.Select(where=tree.Expression() as where):
                yield Edit(where.stop, where.stop, " AND 1")
            case tree.Select(from_=tree.From() as sources):
                yield Edit(sources.stop, sources.stop, " WHERE 1")


def columns_query(
    statement: Statement, packings: tuple[str, ...], *, with_version: bool = False
) -> str:
    """Return a query of one row: for each column of `statement` the JSON array of its values.

    `packings` holds for each column the SQL that packs a value. The version of the schema may follow.
    """
    names = [f"c{number}" for number in range(1, len(packings) + 1)]
    # The server sends the names back, so they are short.
    arrays = [
        f"json_group_array({packing.format(name)}) AS p"
        for packing, name in zip(packings, names, strict=True)
    ]
    if with_version:
        arrays.append(f"{SCHEMA_VERSION} AS v")
    query = _co_routine(statement, len(packings))
    if any(map(_is_collated_set, statement.tree.walk(tree.Query))):
        # Inside of a common table, SQLite 3.53 and older lose rows of it. So an empty SELECT names the columns.
        empty = ",".join(f"CAST(NULL AS TEXT) AS {name}" for name in names)
        return f"SELECT {','.join(arrays)} FROM (SELECT {empty} WHERE 0 UNION ALL SELECT * FROM ({query}))"
    return f"WITH _pyrqlite_q({','.join(names)}) AS ({query}) SELECT {','.join(arrays)} FROM _pyrqlite_q"


def _co_routine(statement: Statement, width: int) -> str:
    """Return the query in a form that SQLite runs as it is: not flattened, with no affinity of columns."""
    query, text = statement.tree, _without_affinity(statement, width)
    # Either clause keeps SQLite from flattening it into an aggregate. Flattened into the SELECT below, it would
    # compute a column once more to sort by it.
    if isinstance(query, tree.Query) and (query.order or query.limit is not None):
        return text
    # Without a LIMIT, SQLite would compute a value anew for each use in its packing.
    return f"SELECT * FROM ({text}) WHERE {_OUTER_TRUE} LIMIT -1"


def _is_collated_set(query: tree.Query) -> bool:
    """Return whether it is a UNION, EXCEPT or INTERSECT whose ORDER BY has a COLLATE."""
    is_set = any(operator != "UNION ALL" for operator in query.operators)
    return is_set and any(term.has(tree.Collate) for term in query.order)


def _selects_constants(query: tree.Query) -> bool:
    """Return whether all parts of a query select only literals and parameters, which have no affinity."""
    return all(
        isinstance(core, tree.Select)
        and all(
            isinstance(column, tree.ResultColumn)
            and isinstance(column.value, (tree.Literal, tree.Parameter))
            for column in core.columns
        )
        for core in query.cores
    )


def _without_affinity(statement: Statement, width: int) -> str:
    """Add an empty SELECT of texts to a compound query or a VALUES.

    As a subquery, it would else have the affinity of its first part, and turn the integers of others into REALs.
    """
    text = statement.text
    empty = f"SELECT {','.join(['CAST(NULL AS TEXT)'] * width)} WHERE 0"
    match statement.tree:
        case tree.Query() as query if _is_collated_set(query):
            return text  # SQLite itself runs it as a subquery
        case tree.Query(select=None) as query if not _selects_constants(query):
            if any(isinstance(core, tree.Values) for core in query.cores):
                # Each row of a leading VALUES may count as a part of the compound, and only 500 are allowed.
                start = query.cores[0].start
                return f"{text[:start]}{empty} UNION ALL {text[start:]}"
            # At the start, it would cost steps for each row that UNION, EXCEPT or INTERSECT drops.
            end = query.cores[-1].stop
            # SQLite has a shortcut for LIMIT 1 after a UNION.
            is_cut = query.operators[-1:] == ("UNION",) and query.limit and not query.order
            return f"{text[:end]} {'UNION' if is_cut else 'UNION ALL'} {empty} {text[end:]}"
        case tree.Unknown(keywords=words) if words.keys() & _OF_COMPOUNDS:
            start = min((words[word] for word in ("SELECT", "VALUES") if word in words), default=0)
            return f"{text[:start]}{empty} UNION ALL {text[start:]}"
    return text


def unpack_columns(
    texts: Sequence[str], columns: Sequence[tuple[str, str]], errors: str = "strict"
) -> Rows:
    """Return the rows, given a JSON array for each of the `columns` (names and declared types).

    Raises WrongForm if only HEX can tell what a text is, and OperationalError for invalid UTF-8 in HEX.
    """
    packed = f"[{','.join(texts)}]"
    if "\ufffd" in packed:
        raise WrongForm(len(columns), HEX)
    values: list[list[Any]] = loads(packed)
    for index, text in enumerate(texts):
        if _has_marks(text):
            name = columns[index][0]
            values[index] = [_decode_marked(value, name, errors) for value in values[index]]
    return list(zip(*values, strict=True))


def _has_marks(array: str) -> bool:
    # JSON escapes quotes inside strings, so these can only begin a list, which marks a value.
    return ',["' in array or array.startswith('[["')


def unpack_spooled(
    texts: Sequence[Any], columns: Sequence[tuple[str, str]], errors: str = "strict"
) -> Sequence[tuple[Any, ...]]:
    """Return the rows, given a JSON array for each column. Decode lazily if they are many or in a file.

    Otherwise this is `unpack_columns`, and raises its errors.
    """
    if LongString in map(type, texts) or (
        len(texts[0]) > _MAX_EAGER_ROWS and _has_many_rows(texts)
    ):
        return SpooledRows(texts, [name for name, _ in columns], errors)
    return unpack_columns(texts, columns, errors)


def _count_without_decoding(texts: Iterable[str | LongString]) -> int | None:
    """Return the number of rows if a column has only numbers and NULLs, so that every comma is a separator."""
    for text in texts:
        if isinstance(text, str) and '"' not in text:
            return 0 if text == "[]" else text.count(",") + 1
    return None


def _has_many_rows(texts: Sequence[str]) -> bool:
    """Estimate whether a result exceeds `_MAX_EAGER_ROWS`. A wrong guess only costs time or memory."""
    count = _count_without_decoding(texts)
    if count is None:
        count = sum(map(min(texts, key=len).count, (',"', ',["', ",null")))
    return count > _MAX_EAGER_ROWS


class SpooledRows(Sequence[tuple[Any, ...]]):
    """Rows that stay packed, in memory or in a temporary file. Each iteration decodes them again, in chunks."""

    def __init__(
        self, texts: Sequence[str | LongString], names: Sequence[str], errors: str = "strict"
    ) -> None:
        self._columns = [(text, name, errors) for text, name in zip(texts, names, strict=True)]
        self.is_in_file = LongString in map(type, texts)
        self.may_have_replacement = any(
            "\ufffd" in text if isinstance(text, str) else text.may_have_replacement
            for text in texts
        )

    def __iter__(self) -> Iterator[tuple[Any, ...]]:
        return zip(*(chain.from_iterable(_values(*each)) for each in self._columns), strict=True)

    def __len__(self) -> int:
        return self._count

    @cached_property
    def _count(self) -> int:
        if (count := _count_without_decoding(text for text, _, _ in self._columns)) is not None:
            return count
        return sum(map(len, _values(*min(self._columns, key=lambda each: len(each[0])))))

    def __getitem__(self, index: Any) -> Any:
        if isinstance(index, slice):
            return [*islice(self, *index.indices(len(self)))]
        return next(islice(self, range(len(self))[index], None))


def _values(text: str | LongString, column: str, errors: str) -> Iterator[list[Any]]:
    """Yield the values of a packed column, some at a time."""
    starts = range(0, len(text), _CHUNK_LENGTH)
    chunks = (
        (text[n : n + _CHUNK_LENGTH] for n in starts) if isinstance(text, str) else text.chunks()
    )
    for array in _split_array(chunks):
        values = loads(array)
        yield (
            [_decode_marked(value, column, errors) for value in values]
            if _has_marks(array)
            else values
        )


def _split_array(chunks: Iterable[str]) -> Iterator[str]:
    """Yield short JSON arrays with the values of a long one."""
    text, searched = "", 0
    for chunk in chunks:
        text += chunk
        if len(text) < 2 * searched:  # else a value of many pieces takes quadratic time
            continue
        if (comma := _last_separator(text)) >= 0:
            yield f"{text[:comma]}]"
            text = f"[{text[comma + 1 :]}"
        searched = len(text)
    yield text


def _last_separator(text: str) -> int:
    """Return the place of the last comma between two values, in the start of a packed column; or -1."""
    if "\\" in text:
        text = text.replace("\\\\", "..").replace('\\"', "..")
    end = len(text)
    while (comma := text.rfind(",", 0, end)) >= 0:
        if text.count('"', 0, comma) % 2:  # inside a string
            end = text.rfind('"', 0, comma)
            continue
        # The only comma of a list follows the string with which it begins.
        end = text.rfind('"', 0, comma - 1) if text[comma - 1] == '"' else 0
        if end < 2 or text[end - 1] != "[":
            break
    return comma


def unpack_rows(texts: Iterable[str], errors: str = "strict") -> Rows:
    """Return the rows, given a JSON array for each. Invalid UTF-8 shows as U+FFFD, except in HEX."""
    rows = loads(f"[{','.join(texts)}]")
    return [
        tuple(
            [_decode_marked(value, "", errors) for value in row] if list in map(type, row) else row
        )
        for row in rows
    ]


def _decode_marked(value: Any, column: str, errors: str) -> Any:
    if type(value) is not list:
        return value
    if type(value[-1]) is int:
        return math.ldexp(float(value[0]), value[1])
    data = bytes.fromhex(value[0])
    if len(value) == 1:
        return data
    encoding = _ENCODINGS[value[1]]
    return _decode(data, encoding, column, errors if encoding == "utf-8" else "strict")


def check_strings(rows: Iterable[Sequence[Any]], names: Iterable[str] = ()) -> None:
    """Raise OperationalError if a text has bytes that `surrogateescape` has let through."""
    for row in rows:
        for value, name in zip(row, chain(names, repeat("")), strict=False):
            if isinstance(value, str) and not value.isascii():
                _decode(value.encode(errors="surrogateescape"), "utf-8", name, "strict")


def _decode(data: bytes, encoding: str, column: str, errors: str) -> str:
    try:
        return data.decode(encoding, errors)
    except UnicodeDecodeError:
        shown = data.decode(encoding, errors="backslashreplace")
        raise OperationalError(
            f"Could not decode to UTF-8 column {column!r} with text {shown!r}: read it as CAST({column} AS BLOB)"
        ) from None
