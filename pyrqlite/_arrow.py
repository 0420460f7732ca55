"""Convert results to Arrow tables, with pyarrow or nanoarrow. Both are optional, and imported on first use.

SQLite has a type for each value, Arrow one for each column. So the type of a column is taken from its values,
and from its declaration only if all are NULL. Values that no Arrow type holds exactly raise DataError.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from pyrqlite._sql.schema import affinity_of
from pyrqlite.errors import DataError, NotSupportedError

# The names that both packages have for their types.
_TYPES = {int: "int64", float: "float64", str: "string", bytes: "binary"}
_EMPTY_TYPES = {"INTEGER": "int64", "REAL": "float64", "TEXT": "string", "BLOB": "binary"}


def arrow_stream(columns: Sequence[tuple[str, str | None]], rows: Sequence[tuple[Any, ...]]) -> Any:
    """Return these rows as an object with `__arrow_c_stream__`. `columns` are names and declared types.

    Raises DataError if a column has values of types that Arrow cannot mix, NotSupportedError without a package.
    """
    names = [name for name, _ in columns]
    values = [*zip(*rows, strict=True)] if rows else [()] * len(columns)
    arrays = [
        _typed(name, declared, column)
        for (name, declared), column in zip(columns, values, strict=True)
    ]
    try:
        import pyarrow as pa
    except ImportError:
        return _with_nanoarrow(names, arrays, len(rows))
    return pa.Table.from_arrays([pa.array(column, kind) for kind, column in arrays], names=names)


class ColumnTypes:
    """Finds the schema of a stream, which Arrow needs before the first batch."""

    def __init__(self, columns: Sequence[tuple[str, str | None]]) -> None:
        self._columns = columns
        # For each column, one value of each type.
        self._samples: list[dict[type, Any]] = [{} for _ in columns]

    def add(self, rows: Sequence[tuple[Any, ...]]) -> None:
        """Look at more rows."""
        for sample, values in zip(self._samples, zip(*rows, strict=True), strict=False):
            sample.update(zip(map(type, values), values, strict=True))

    @property
    def is_settled(self) -> bool:
        """Whether further rows should fit. In a DECIMAL or an expression, a REAL may follow integers."""
        return all(
            sample.keys() - {int, type(None)}
            or (declared and affinity_of(declared) != "NUMERIC")
            or (declared in ("bool", "boolean") and int in sample)
            for (_, declared), sample in zip(self._columns, self._samples, strict=True)
        )

    def schema(self) -> Any:
        """Return the schema for the rows so far. Raises DataError and NotSupportedError."""
        return _pyarrow().schema(
            (name, _typed(name, declared, [*sample.values()])[0])
            for (name, declared), sample in zip(self._columns, self._samples, strict=True)
        )


def record_batch(schema: Any, rows: Sequence[tuple[Any, ...]]) -> Any:
    """Return rows as a RecordBatch. Raises DataError if they do not fit the schema."""
    pa = _pyarrow()
    examples = {pa.type_for_alias(name): kind() for kind, name in _TYPES.items()}
    arrays = []
    for field, column in zip(schema, zip(*rows, strict=True), strict=True):
        # The example stands for the earlier batches.
        kind, values = _typed(field.name, None, (examples.get(field.type), *column))
        if field.type != kind:
            raise DataError(
                f"the column {field.name!r} has floating-point numbers after batches of integers: convert them "
                "in the query, by CAST(... AS REAL)"
            )
        arrays.append(pa.array(values[1:], kind))
    return pa.RecordBatch.from_arrays(arrays, schema=schema)


def batch_reader(schema: Any, batches: Iterator[Any]) -> Any:
    """Return an object with `__arrow_c_stream__` that takes each batch when it is asked for."""
    return _pyarrow().RecordBatchReader.from_batches(schema, batches)


def _pyarrow() -> Any:
    try:
        import pyarrow as pa
    except ImportError:
        raise NotSupportedError("Arrow batches need another package: pip install pyarrow") from None
    return pa


def _typed(name: str, declared: str | None, values: Sequence[Any]) -> tuple[str, Sequence[Any]]:
    """Return the Arrow type of a column, and its values. SQLite has a type for each value, not for each column."""
    found = {*map(type, values)} - {type(None)}
    if not found:
        return _EMPTY_TYPES.get(affinity_of(declared), "null") if declared else "null", values
    if found == {int, float} and all(value is None or float(value) == value for value in values):
        return "float64", [None if value is None else float(value) for value in values]
    kind = _TYPES.get(next(iter(found))) if len(found) == 1 else None
    if kind is None:
        types = " and ".join(sorted(each.__name__ for each in found))
        raise DataError(
            f"the column {name!r} has values of type {types}, which is no type of an Arrow column: convert them in "
            "the query, as by CAST(... AS TEXT)"
        )
    return kind, values


def _with_nanoarrow(
    names: Sequence[str], arrays: Sequence[tuple[str, Sequence[Any]]], count: int
) -> Any:
    try:
        import nanoarrow as na
    except ImportError:
        raise NotSupportedError(
            "Arrow tables need another package: pip install nanoarrow, or pyarrow"
        ) from None
    fields = [
        na.Schema(getattr(na, kind)(), name=name)
        for name, (kind, _) in zip(names, arrays, strict=True)
    ]
    children = [
        na.c_array_from_buffers(na.null(), count, [], null_count=count)
        if kind == "null"
        else na.c_array(values, getattr(na, kind)())
        for kind, values in arrays
    ]
    table = na.c_array_from_buffers(
        na.struct(fields), count, [None], null_count=0, children=children
    )
    return na.ArrayStream(table)
