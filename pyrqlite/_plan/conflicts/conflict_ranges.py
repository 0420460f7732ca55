"""Regions: the parts of the database that have a version. Read sets and write sets consist of them.

A commit raises the versions of the regions that it writes, and fails if one that it has read has changed. So a
write conflicts with a read only if their sets share a region. Two rules keep a conflict from being missed:

- A write to a table has `whole_table`, and either `unspecified_rows` or the buckets of all that it changes.
- A read has `whole_table`, or `unspecified_rows` and the buckets of all that it depends on.

A result that shows only that a row exists has regions of its own, which an increment does not change:

- A write that may delete a row or take a unique value from it has `Partition.by_existence(...).unspecified`. If it
  knows its rows, it has `vacated_keys` instead, and the buckets of those that it deletes.
- Such a result has that `unspecified`, and either the bucket of the row or `vacated_keys`.
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Iterable, Iterator, Sequence
from itertools import takewhile

from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import Column, Table
from pyrqlite.types import Value

# Values share 1,024 buckets, so that the version table does not grow with the data.
BUCKET_MASK = 1023
# With more buckets of one partition, others would probably meet one anyway. Then one region stands for all.
MAX_BUCKETS = 512
# About 1,024 divided by the golden ratio. It keeps composite keys of small integers apart.
_SPREAD = 633
_NUMBERS = [*map(str, range(BUCKET_MASK + 1))]
# All texts that a numeric column turns into numbers, and a few more.
_NUMBER = re.compile(r"\s*+[-+]?[\d.]*+(?:[eE][-+]?\d*+)?\s*+(?:\0|\Z)")


class ConflictRange(str):
    """A part of the database. Its text is its key in the version table, which all clients share.

    Only this module knows the form of that text. Names of tables and columns are folded. The type is for
    the reader: the region of a bucket is a plain `str`, which is much faster to make.
    """

    __slots__ = ()

    @staticmethod
    def whole_table(table: str) -> ConflictRange:
        """Return the region that every write to the table changes."""
        return ConflictRange(f"{table}*")

    @staticmethod
    def unspecified_rows(table: str) -> ConflictRange:
        """Return the region that a write changes if it cannot tell its rows."""
        return ConflictRange(f"{table}!")

    @staticmethod
    def vacated_keys(table: str) -> ConflictRange:
        """Return the region that a write by key changes if it deletes a row, or sets a unique column."""
        return ConflictRange(f"{table}-any")

    @staticmethod
    def sequence(table: str) -> ConflictRange:
        """Return the region that a reservation of keys changes."""
        return ConflictRange(f"{table}#")


def is_unspecified_rows(conflict_range: str) -> bool:
    """Return whether a region stands for unspecified rows of a partition.

    All who read a bucket of that partition read it too, so a lock on it would make them all wait.
    """
    return conflict_range.endswith("!")


def is_bucket(conflict_range: str) -> bool:
    """Return whether a region is one bucket of a partition."""
    return conflict_range[-1:].isdigit()


def is_of_table(conflict_range: str, table: str) -> bool:
    """Return whether a region is the whole of this table, or a bucket of its key or of a lookup."""
    return conflict_range.startswith((f"{table}*", f"{table}:", f"{table}."))


def is_table_range_sql(name: str) -> str:
    """Return an SQL condition: the expression `name` ends like a region of a table."""
    return f"(rtrim({name}, '0123456789') GLOB '?*[-*!#:]' OR {name} GLOB '*-any')"


def table_stem_sql(name: str) -> str:
    """Return SQL that maps a table name and the regions that its capture triggers update to one string."""
    return f"rtrim({name}, '-*!')"


def row_name(table: Table, key: Sequence[Value]) -> str:
    """Return the name of the lock of one row. Equal keys give one name, which sorts right after its region."""
    values: list[Value] = []
    for column, value in zip(table.primary_key, key, strict=True):
        if isinstance(value, str):
            collation = table.collation(column)
            text = fold(value) if collation == "NOCASE" else value
            values.append(text.rstrip(" ") if collation == "RTRIM" else text)
        elif isinstance(value, int) or (isinstance(value, float) and value.is_integer()):
            values.append(int(value))
        else:
            values.append(value)
    return f"{key_prefix(fold(table.name))}{joint_bucket(values) or 0} {values!a}"


def is_row_name(name: str) -> bool:
    """Return whether a lock name is a `row_name`, as opposed to a region or a table."""
    return name.endswith("]")


def enclosing_names(row: str) -> tuple[str, str]:
    """Return the `key_prefix` and the region in a `row_name`."""
    conflict_range = row.partition(" [")[0]
    return conflict_range.rstrip("0123456789"), conflict_range


def key_prefix(table: str) -> str:
    """Return the `prefix` of a table's partition by key."""
    return f"{table}:"


def partition_range(conflict_range: ConflictRange) -> tuple[str, str]:
    """Return two texts between which all regions of its partition sort; its own twice if it is no bucket."""
    prefix = conflict_range.rstrip("0123456789")
    return prefix, prefix if prefix == conflict_range else f"{prefix}9999"


class Partition:
    """A division of a table's rows into buckets, each of which is a region."""

    __slots__ = ("_has_text", "columns", "names", "prefix", "unspecified")

    def __init__(self, prefix: str, columns: tuple[Column, ...] = ()) -> None:
        self.prefix = prefix  # the text of its regions, before the number of the bucket
        self.columns, self.names = columns, _names(columns)  # whose values give the bucket
        # The region that a write changes if it cannot tell the bucket. Each reader of a bucket reads it too.
        self.unspecified = ConflictRange(f"{prefix.removesuffix(':')}!")
        self._has_text = any(column.affinity == "TEXT" for column in columns)

    @staticmethod
    def by_key(table: str, columns: tuple[Column, ...] = ()) -> Partition:
        """Divide by the primary key. Any write to a row changes its region."""
        return Partition(key_prefix(table), columns)

    @staticmethod
    def by_columns(table: str, columns: tuple[Column, ...]) -> Partition:
        """Divide by other columns, for a lookup. A region changes only when a row enters it."""
        return Partition(f"{table}.{','.join(_names(columns))}:", columns)

    @staticmethod
    def by_existence(table: str) -> Partition:
        """Divide by the primary key. A region changes only when one of its rows is deleted."""
        return Partition(f"{table}-")

    def conflict_range(self, bucket: int) -> ConflictRange:
        """Return the region of a bucket."""
        return self.prefix + _NUMBERS[bucket]  # type: ignore[return-value]

    def bucket_of(self, values: Sequence[Value]) -> int | None:
        """Return the bucket of the rows with these values in its columns; None if SQLite may convert one."""
        joint = 0
        for value in values:
            if type(value) is not int or self._has_text:
                is_known = all(map(is_unconverted, self.columns, values))
                return joint_bucket(values) if is_known else None
            joint = joint * _SPREAD + value
        return joint & BUCKET_MASK

    def range_of(self, values: Sequence[Value]) -> ConflictRange | None:
        """Return the region of the rows with these values in its columns; None if their bucket is unknown."""
        number = self.bucket_of(values)
        return None if number is None else self.prefix + _NUMBERS[number]  # type: ignore[return-value]


def short_write_set(conflict_ranges: frozenset[ConflictRange]) -> frozenset[ConflictRange]:
    """Return a write set with `unspecified` in place of most buckets of a partition."""
    for prefix, buckets in _oversized_partitions(conflict_ranges):
        conflict_ranges = conflict_ranges.difference(buckets) | {Partition(prefix).unspecified}
    return conflict_ranges


def short_read_set(conflict_ranges: set[ConflictRange]) -> set[ConflictRange]:
    """Return a read set with `vacated_keys` in place of most buckets of a partition by existence."""
    for prefix, buckets in _oversized_partitions(conflict_ranges):
        if prefix.endswith("-"):
            conflict_ranges = conflict_ranges.difference(buckets) | {
                ConflictRange.vacated_keys(prefix[:-1])
            }
    return conflict_ranges


def _oversized_partitions(
    conflict_ranges: Iterable[ConflictRange],
) -> list[tuple[str, list[ConflictRange]]]:
    """Return the prefix and the regions of each partition that has more than MAX_BUCKETS among these."""
    partitions: dict[str, list[ConflictRange]] = {}
    for conflict_range in conflict_ranges:
        partitions.setdefault(partition_range(conflict_range)[0], []).append(conflict_range)
    return [each for each in partitions.items() if len(each[1]) > MAX_BUCKETS]


# Every read depends on it. A write that may change any table has it in its write set.
WRITES_ALL = ConflictRange("*")
# Every write changes it, so its version is the clock. A read that may depend on any table has it in its read set.
READS_ALL = ConflictRange("")
# DDL changes it.
SCHEMA = ConflictRange("schema")


def bucket(value: Value) -> int | None:
    """Return the bucket of an integer, text or blob. Texts that are equal in any collation share one."""
    if isinstance(value, int):
        return value & BUCKET_MASK
    if isinstance(value, bytes):
        value = value.hex()  # as `bucket_sql` returns it
    if isinstance(value, str) and "\ufffd" not in value:  # perhaps it was not valid UTF-8
        # NOCASE looks at nothing that follows a NUL.
        folded = value.encode(errors="surrogatepass").lower().partition(b"\0")[0].rstrip(b" ")
        return zlib.crc32(folded) & BUCKET_MASK
    return None


def joint_bucket(values: Iterable[Value]) -> int | None:
    """Return the bucket of several values; None if one has none. For one value it is `bucket`."""
    joint = 0
    for value in values:
        if (number := bucket(value)) is None:
            return None
        joint = joint * _SPREAD + number
    return joint & BUCKET_MASK


def bucket_sql(column: str) -> str:
    """Return SQL for an integer or a text with the bucket of a column's value. The server sends these unchanged."""
    return (
        f"CASE typeof({column}) WHEN 'blob' THEN hex({column})"
        f" WHEN 'real' THEN CAST({column} AS INTEGER) ELSE {column} END"
    )


def is_unconverted(column: Column, value: Value) -> bool:
    """Return whether SQLite compares a value with a column as it is, in spite of the affinity."""
    if isinstance(value, str):
        return column.affinity in ("TEXT", "BLOB") or not _NUMBER.match(value)
    return column.affinity != "TEXT" or isinstance(value, bytes)


def has_buckets(table: Table, column: Column | None) -> bool:
    """Return whether writes know the values of a column, and equal values share a bucket."""
    return (
        column is not None
        and column.affinity != "REAL"
        and fold(column.declared_type) != "any"  # its affinity is another in a STRICT table
        and not column.hidden
        and table.collation(column) in ("BINARY", "NOCASE", "RTRIM")
    )


def key_partition(table: Table) -> Partition | None:
    """Return the partition by the primary key. Without one, a table has no narrow regions."""
    key = table.primary_key
    if not key or not all(has_buckets(table, column) for column in key):
        return None
    return Partition.by_key(fold(table.name), key)


def lookup_partitions(table: Table) -> list[Partition]:
    """Return the partitions by each foreign key, and by each prefix of an index; those with more columns first."""
    if (key := key_partition(table)) is None:
        return []
    found = [
        Partition.by_columns(fold(table.name), tuple(filter(None, map(table.column, names))))
        for names in {tuple(sorted(each)) for each in _lookups(table)}
        if names and not {*names}.issuperset(key.names)
    ]
    return sorted(found, key=lambda each: (-len(each.columns), each.prefix))


def _lookups(table: Table) -> Iterator[set[str]]:
    def is_usable(name: str | None) -> bool:
        return name is not None and has_buckets(table, table.column(name))

    for index in table.indexes:
        names = [fold(name or "") for name in takewhile(is_usable, index.columns)]
        yield from ({*names[: last + 1]} for last in range(len(names)))
    for key in table.foreign_keys:
        yield {*filter(is_usable, key.columns)}


def _names(columns: Iterable[Column]) -> tuple[str, ...]:
    return tuple(fold(column.name) for column in columns)
