"""Conflict ranges: the versioned parts of the database that make up read sets and write sets.

A commit bumps the version of every range it writes, and fails if a range it read has changed. A
write therefore conflicts with a read only if they share a range. Two rules ensure that no conflict
is missed:

- A write set contains `whole_table`, plus either `unspecified_rows` or every changed bucket.
- A read set contains either `whole_table`, or `unspecified_rows` plus every bucket read.

Row existence has separate ranges, so that concurrent increments of a row do not conflict:

- A write that may delete a row or change a unique value writes
  `Partition.by_existence(...).unspecified`. If its keys are known, it instead writes
  `vacated_keys` and the buckets of the deleted rows.
- A result that depends only on a row's existence reads that `unspecified` range, plus either the
  row's bucket or `vacated_keys`.
"""

import re
import zlib
from collections.abc import Iterable, Iterator, Sequence
from itertools import takewhile

from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import BUILT_IN_COLLATIONS, Column, Table
from pyrqlite.types import Value

# Values share 1,024 buckets, so that the version table does not grow with the data.
BUCKET_MASK = 1023
# The most buckets of one partition that a set lists individually. With more buckets a conflict is
# likely anyway, so the set uses a single, broader range instead.
MAX_BUCKETS = 512
# The multiplier that combines the buckets of a composite key: about 1,024 divided by the golden
# ratio. It spreads keys made of small integers, such as (1, 2) and (2, 1), across buckets.
_SPREAD = 633
_NUMBERS = list(map(str, range(BUCKET_MASK + 1)))
# Matches a superset of the strings that numeric affinity converts to numbers.
_NUMBER = re.compile(r"\s*+[-+]?[\d.]*+(?:[eE][-+]?\d*+)?\s*+(?:\0|\Z)")


class ConflictRange(str):
    """A versioned part of the database. The string is its key in the shared version table.

    The string format is private to this module. Table and column names are folded. The class serves
    only as an annotation: bucket ranges are plain `str` objects, which are much faster to create.
    """

    __slots__ = ()

    @staticmethod
    def whole_table(table: str) -> ConflictRange:
        """Return the range bumped by every write to the table."""
        return ConflictRange(f"{table}*")

    @staticmethod
    def unspecified_rows(table: str) -> ConflictRange:
        """Return the range bumped by writes whose affected rows are unknown."""
        return ConflictRange(f"{table}!")

    @staticmethod
    def vacated_keys(table: str) -> ConflictRange:
        """Return the range that signals that a unique value may have been removed from the table.

        A write that selects rows by key bumps this range if it deletes a row or sets a unique
        column.
        """
        return ConflictRange(f"{table}-any")

    @staticmethod
    def sequence(table: str) -> ConflictRange:
        """Return the range that is bumped when a client reserves keys for the table's new rows."""
        return ConflictRange(f"{table}#")


def is_unspecified_rows(conflict_range: str) -> bool:
    """Return whether this is a partition's `unspecified` range.

    Every reader of the partition reads this range, so locking it would block them all.
    """
    return conflict_range.endswith("!")


def is_bucket(conflict_range: str) -> bool:
    """Return whether a conflict range is a single bucket in a partition."""
    return conflict_range[-1:].isdigit()


def is_of_table(conflict_range: str, table: str) -> bool:
    """Return whether a range is the `whole_table` range of `table` or a bucket of its rows.

    Only the primary key and lookup partitions count. The `unspecified` range of a lookup partition
    also matches.
    """
    return conflict_range.startswith((f"{table}*", f"{table}:", f"{table}."))


def is_table_range_sql(name: str) -> str:
    """Return an SQL condition that is true if `name` looks like a conflict range of some table.

    `name` is an SQL expression. Only the suffix of its value is checked.
    """
    return f"(rtrim({name}, '0123456789') GLOB '?*[-*!#:]' OR {name} GLOB '*-any')"


def bucket_intervals_sql(tables: str) -> str:
    """Return a query for the intervals (start, stop) that hold tables' key and lookup buckets.

    `tables` is a query with a `name` column. The intervals leave out existence buckets and columns
    that begin with a digit, whose ranges sort among those of tables like "log-1" and "log.1".
    """
    # In ASCII, ";" follows ":", "/" follows ".", and ":" follows the digits.
    return (
        "SELECT lower(name) || column1 AS start, lower(name) || column2 AS stop"
        f" FROM ({tables}) CROSS JOIN (VALUES (':', ';'), ('.:', '/'))"
    )


def table_stem_sql(name: str) -> str:
    """Return SQL that strips trailing `-`, `*` and `!` characters from the expression `name`.

    The ranges that capture triggers update consist of a table name plus these characters. Stripping
    both a range and a table name therefore shows whether the range belongs to the table.
    """
    return f"rtrim({name}, '-*!')"


def row_name(table: Table, key: Sequence[Value]) -> str:
    """Return the lock name for the row with primary key `key`.

    The name starts with the row's conflict range, so the two sort together. Keys that SQLite
    considers equal produce the same name.
    """
    values: list[Value] = []
    for column, value in zip(table.primary_key, key, strict=True):
        if isinstance(value, str):
            collation = table.collation(column)
            if collation == "NOCASE":
                values.append(fold(value))
            elif collation == "RTRIM":
                values.append(value.rstrip(" "))
            else:
                values.append(value)
        elif isinstance(value, int) or (isinstance(value, float) and value.is_integer()):
            values.append(int(value))
        else:
            values.append(value)

    number = joint_bucket(values) or 0
    return f"{key_prefix(fold(table.name))}{number} {values!a}"


def is_row_name(name: str) -> bool:
    """Return whether a lock name identifies a row, rather than a conflict range or table."""
    return name.endswith("]")


def enclosing_names(row: str) -> tuple[str, str]:
    """Return the partition prefix and the conflict range of a row, given the row's lock name."""
    conflict_range = row.partition(" [")[0]
    return conflict_range.rstrip("0123456789"), conflict_range


def key_prefix(table: str) -> str:
    """Return the prefix of a table's primary key partition."""
    return f"{table}:"


def partition_range(conflict_range: ConflictRange) -> tuple[str, str]:
    """Return lower and upper bounds for all bucket names in this range's partition.

    If the range is not a bucket, both bounds are the range itself.
    """
    prefix = conflict_range.rstrip("0123456789")
    if prefix == conflict_range:
        return prefix, prefix
    return prefix, f"{prefix}9999"


class Partition:
    """A hash partitioning of a table's rows. Each bucket is a conflict range."""

    __slots__ = ("_has_text", "columns", "names", "prefix", "unspecified")

    def __init__(self, prefix: str, columns: tuple[Column, ...] = ()) -> None:
        self.prefix = prefix  # a range's name is this prefix plus the bucket number
        self.columns = columns  # their values determine the bucket
        self.names = _names(columns)
        # Bumped by writes whose bucket is unknown. Every bucket reader also reads this range.
        self.unspecified = ConflictRange(f"{prefix.removesuffix(':')}!")
        self._has_text = any(column.affinity == "TEXT" for column in columns)

    @staticmethod
    def by_key(table: str, columns: tuple[Column, ...] = ()) -> Partition:
        """Return the table's primary key partition. Any write to a row bumps the row's bucket."""
        return Partition(key_prefix(table), columns)

    @staticmethod
    def by_columns(table: str, columns: tuple[Column, ...]) -> Partition:
        """Partition by the columns of an index or foreign key.

        A bucket is bumped only when a row enters it, by being inserted or updated with values that
        hash to that bucket.
        """
        return Partition(f"{table}.{','.join(_names(columns))}:", columns)

    @staticmethod
    def by_existence(table: str) -> Partition:
        """Partition by primary key. A bucket is bumped only when one of its rows is deleted."""
        return Partition(f"{table}-")

    def conflict_range(self, bucket: int) -> ConflictRange:
        """Return the conflict range for a bucket number."""
        return self.prefix + _NUMBERS[bucket]  # type: ignore[return-value]

    def bucket_of(self, values: Sequence[Value]) -> int | None:
        """Return the bucket for these column values, or None if SQLite may convert a value."""
        joint = 0
        for value in values:
            if type(value) is not int or self._has_text:
                if not all(map(is_unconverted, self.columns, values)):
                    return None
                return joint_bucket(values)
            joint = joint * _SPREAD + value
        return joint & BUCKET_MASK

    def range_of(self, values: Sequence[Value]) -> ConflictRange | None:
        """Return the conflict range for these column values, or None if it is unknown."""
        number = self.bucket_of(values)
        if number is None:
            return None
        return self.prefix + _NUMBERS[number]  # type: ignore[return-value]


def short_write_set(conflict_ranges: frozenset[ConflictRange]) -> frozenset[ConflictRange]:
    """Shrink a write set that has too many buckets.

    If the set has more than MAX_BUCKETS ranges from one partition, they are replaced with that
    partition's `unspecified` range.
    """
    for prefix, buckets in _oversized_partitions(conflict_ranges):
        conflict_ranges = conflict_ranges.difference(buckets) | {Partition(prefix).unspecified}
    return conflict_ranges


def short_read_set(conflict_ranges: set[ConflictRange]) -> set[ConflictRange]:
    """Shrink a read set that depends on the existence of many rows.

    If the set has more than MAX_BUCKETS ranges from a table's `by_existence` partition, they are
    replaced with the table's `vacated_keys` range.
    """
    for prefix, buckets in _oversized_partitions(conflict_ranges):
        if prefix.endswith("-"):
            vacated = ConflictRange.vacated_keys(prefix[:-1])
            conflict_ranges = conflict_ranges.difference(buckets) | {vacated}
    return conflict_ranges


def _oversized_partitions(
    conflict_ranges: Iterable[ConflictRange],
) -> list[tuple[str, list[ConflictRange]]]:
    """Return (prefix, ranges) for each partition with more than MAX_BUCKETS ranges in the set."""
    partitions: dict[str, list[ConflictRange]] = {}
    for conflict_range in conflict_ranges:
        prefix, _ = partition_range(conflict_range)
        partitions.setdefault(prefix, []).append(conflict_range)
    return [(prefix, ranges) for prefix, ranges in partitions.items() if len(ranges) > MAX_BUCKETS]


# Bumped by writes that may change any table. Every read depends on this range.
WRITES_ALL = ConflictRange("*")
# Read by statements that may depend on any table. Every write bumps this range, so its version is
# the logical clock.
READS_ALL = ConflictRange("")
# Bumped by DDL.
SCHEMA = ConflictRange("schema")


def bucket(value: Value) -> int | None:
    """Hash an integer, string or blob to a bucket, or return None if that is impossible.

    Strings that are equal under any built-in collation share a bucket.
    """
    if isinstance(value, int):
        return value & BUCKET_MASK

    if isinstance(value, bytes):
        value = value.hex()  # as `bucket_sql` returns it
    if isinstance(value, str) and "\ufffd" not in value:  # U+FFFD may hide invalid UTF-8
        folded = value.encode(errors="surrogatepass").lower()
        before_nul = folded.partition(b"\0")[0]  # NOCASE ignores everything after a NUL
        return zlib.crc32(before_nul.rstrip(b" ")) & BUCKET_MASK
    return None


def joint_bucket(values: Iterable[Value]) -> int | None:
    """Return the combined bucket for several values, or None if any value has no bucket."""
    joint = 0
    for value in values:
        number = bucket(value)
        if number is None:
            return None
        joint = joint * _SPREAD + number
    return joint & BUCKET_MASK


def bucket_sql(column: str) -> str:
    """Return SQL that converts a column to an integer or string that identifies its bucket.

    The server sends these two types unchanged.
    """
    return (
        f"CASE typeof({column}) WHEN 'blob' THEN hex({column})"
        f" WHEN 'real' THEN CAST({column} AS INTEGER) ELSE {column} END"
    )


def is_unconverted(column: Column, value: Value) -> bool:
    """Return whether the column's affinity leaves `value` unchanged in a comparison."""
    if isinstance(value, str):
        return column.affinity in ("TEXT", "BLOB") or not _NUMBER.match(value)
    return column.affinity != "TEXT" or isinstance(value, bytes)


def has_buckets(table: Table, column: Column | None) -> bool:
    """Return whether a column's values can be hashed into buckets.

    Equal values must get the same hash. This rules out REAL, ANY and generated columns, and custom
    collations.
    """
    if column is None or column.hidden or column.affinity == "REAL":
        return False
    if fold(column.declared_type) == "any":  # ANY has a different affinity in STRICT tables
        return False
    return table.collation(column) in BUILT_IN_COLLATIONS


def key_partition(table: Table) -> Partition | None:
    """Return the primary key partition, or None if the table supports only table-wide ranges."""
    key = table.primary_key
    if not key or not all(has_buckets(table, column) for column in key):
        return None
    return Partition.by_key(fold(table.name), key)


def lookup_partitions(table: Table) -> list[Partition]:
    """Return a partition for each foreign key and index prefix, with the most columns first."""
    key = key_partition(table)
    if key is None:
        return []

    partitions = []
    for names in {tuple(sorted(lookup)) for lookup in _lookups(table)}:
        if not names or set(names).issuperset(key.names):
            continue
        columns = tuple(filter(None, map(table.column, names)))
        partitions.append(Partition.by_columns(fold(table.name), columns))

    return sorted(partitions, key=lambda lookup: (-len(lookup.columns), lookup.prefix))


def _lookups(table: Table) -> Iterator[set[str]]:
    def is_usable(name: str | None) -> bool:
        return name is not None and has_buckets(table, table.column(name))

    for index in table.indexes:
        names = [fold(name or "") for name in takewhile(is_usable, index.columns)]
        for length in range(1, len(names) + 1):
            yield set(names[:length])

    for key in table.foreign_keys:
        yield set(filter(is_usable, key.columns))


def _names(columns: Iterable[Column]) -> tuple[str, ...]:
    return tuple(fold(column.name) for column in columns)
