"""Convert results to Arrow tables, using the optional pyarrow or nanoarrow package.

SQLite types are per value, while Arrow types are per column. A column's type is inferred from its
values, or from its declared type if they are all NULL. DataError is raised if no single Arrow type
can represent the values exactly.
"""

from collections.abc import Iterator, Sequence
from typing import Any

from pyrqlite._sql.schema import affinity_of
from pyrqlite.errors import DataError, NotSupportedError

# Type names common to pyarrow and nanoarrow.
_TYPES = {int: "int64", float: "float64", str: "string", bytes: "binary"}
_EMPTY_TYPES = {"INTEGER": "int64", "REAL": "float64", "TEXT": "string", "BLOB": "binary"}


def arrow_stream(columns: Sequence[tuple[str, str | None]], rows: Sequence[tuple[Any, ...]]) -> Any:
    """Return the rows as an object that implements `__arrow_c_stream__`.

    `columns` holds `(name, declared type)` pairs. Raises DataError if a column mixes incompatible
    types, and NotSupportedError if neither Arrow package is installed.
    """
    names = [name for name, _ in columns]
    values = list(zip(*rows, strict=True)) if rows else [()] * len(columns)
    arrays = [
        _infer_type(name, declared, column)
        for (name, declared), column in zip(columns, values, strict=True)
    ]

    try:
        import pyarrow as pa
    except ImportError:
        return _with_nanoarrow(names, arrays, len(rows))
    return pa.Table.from_arrays([pa.array(column, kind) for kind, column in arrays], names=names)


class ColumnTypes:
    """Infers a stream's schema, which Arrow needs before the first batch."""

    def __init__(self, columns: Sequence[tuple[str, str | None]]) -> None:
        self._columns = columns
        # For each column, one value of each type.
        self._samples: list[dict[type, Any]] = [{} for _ in columns]

    def add(self, rows: Sequence[tuple[Any, ...]]) -> None:
        """Record the value types that occur in `rows`."""
        for sample, values in zip(self._samples, zip(*rows, strict=True), strict=False):
            sample.update(zip(map(type, values), values, strict=True))

    @property
    def is_settled(self) -> bool:
        """Whether later rows are expected to match the types seen so far.

        Integers in a DECIMAL column or an expression are inconclusive, because floats may follow.
        """
        for (_, declared), sample in zip(self._columns, self._samples, strict=True):
            has_other_types = bool(sample.keys() - {int, type(None)})
            has_fixed_affinity = bool(declared and affinity_of(declared) != "NUMERIC")
            holds_booleans = declared in ("bool", "boolean") and int in sample
            if not (has_other_types or has_fixed_affinity or holds_booleans):
                return False

        return True

    def schema(self) -> Any:
        """Return the pyarrow schema for the rows seen so far."""
        pa = _pyarrow()

        fields = []
        for (name, declared), sample in zip(self._columns, self._samples, strict=True):
            kind, _ = _infer_type(name, declared, list(sample.values()))
            fields.append((name, kind))

        return pa.schema(fields)


def record_batch(schema: Any, rows: Sequence[tuple[Any, ...]]) -> Any:
    """Return rows as a RecordBatch. Raises DataError if they do not fit the schema."""
    pa = _pyarrow()
    examples = {pa.type_for_alias(name): kind() for kind, name in _TYPES.items()}

    arrays = []
    for field, column in zip(schema, zip(*rows, strict=True), strict=True):
        # Prepend a sample value of the schema's type, so that type inference also takes the earlier
        # batches into account. The sample is removed again below.
        kind, values = _infer_type(field.name, None, (examples.get(field.type), *column))
        if field.type != kind:
            raise DataError(
                f"the column {field.name!r} contains floating-point numbers, but earlier batches "
                "had only integers: use CAST(... AS REAL) in the query"
            )
        arrays.append(pa.array(values[1:], kind))

    return pa.RecordBatch.from_arrays(arrays, schema=schema)


def batch_reader(schema: Any, batches: Iterator[Any]) -> Any:
    """Wrap the batches in a lazy reader that implements `__arrow_c_stream__`."""
    return _pyarrow().RecordBatchReader.from_batches(schema, batches)


def _pyarrow() -> Any:
    try:
        import pyarrow as pa
    except ImportError:
        raise NotSupportedError("Arrow batches require pyarrow: pip install pyarrow") from None
    return pa


def _infer_type(
    name: str, declared: str | None, values: Sequence[Any]
) -> tuple[str, Sequence[Any]]:
    """Infer a column's Arrow type, and return it with the values converted to that type."""
    value_types = set(map(type, values)) - {type(None)}
    if not value_types:
        if not declared:
            return "null", values
        return _EMPTY_TYPES.get(affinity_of(declared), "null"), values

    if value_types == {int, float}:
        is_exact = all(value is None or float(value) == value for value in values)
        if is_exact:
            return "float64", [None if value is None else float(value) for value in values]

    if len(value_types) == 1:
        [value_type] = value_types
        if value_type in _TYPES:
            return _TYPES[value_type], values

    types = " and ".join(sorted(value_type.__name__ for value_type in value_types))
    raise DataError(
        f"the column {name!r} has values of type {types}, which cannot be converted to an "
        "Arrow column: cast the column in the query, for example with CAST(... AS TEXT)"
    )


def _with_nanoarrow(
    names: Sequence[str], arrays: Sequence[tuple[str, Sequence[Any]]], count: int
) -> Any:
    try:
        import nanoarrow as na
    except ImportError:
        raise NotSupportedError(
            "Arrow export requires nanoarrow or pyarrow: pip install nanoarrow"
        ) from None

    fields = [
        na.Schema(getattr(na, kind)(), name=name)
        for name, (kind, _) in zip(names, arrays, strict=True)
    ]

    children = []
    for kind, values in arrays:
        if kind == "null":
            children.append(na.c_array_from_buffers(na.null(), count, [], null_count=count))
        else:
            children.append(na.c_array(values, getattr(na, kind)()))

    table = na.c_array_from_buffers(
        na.struct(fields), count, [None], null_count=0, children=children
    )
    return na.ArrayStream(table)
