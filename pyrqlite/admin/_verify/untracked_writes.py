"""Find tables that other programs write: their rows change, and the version table does not say so."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress

from pyrqlite._database.schema_loader import current_schema
from pyrqlite._plan.binding.system_table_names import VERSIONS
from pyrqlite._plan.conflicts.conflict_ranges import (
    WRITES_ALL,
    ConflictRange,
    Partition,
    key_partition,
)
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import INTERNAL_PREFIX
from pyrqlite.admin._verify.table_chunks import ComparedTable, Key, end_of_chunk, find_tables
from pyrqlite.connection import Connection
from pyrqlite.errors import DatabaseError, ProgrammingError


def find_untracked(
    connection: Connection, reader: Connection, names: Sequence[str], seconds: float
) -> list[str] | None:
    """Return the tables whose rows change within `seconds` without a note; None if anything may have changed.

    `reader` always asks the same node. The versions are read first and last, so the rows need no snapshot.
    """
    versions = _versions(reader, "none")
    connection._session.database.expire_schema()
    schema = connection._run(current_schema(connection._session))
    if schema is None:
        return None
    keys = {
        table: key_partition(known)
        for table in find_tables(connection, names)
        if (known := schema.table(table.name)) is not None
        and known.kind == "table"
        and fold(table.name) not in schema.tracked
        and not table.name.startswith((INTERNAL_PREFIX, "sqlite_"))
    }
    if not keys:
        return []
    before = dict(_read_all(reader, keys))
    time.sleep(seconds)
    changed = {table: sums ^ before.get(table, sums) for table, sums in _read_all(reader, keys)}
    # The note of a queued write comes a moment after its rows. A strong read waits for it.
    noted = {name for name, _ in versions ^ _versions(connection, "strong")}
    if WRITES_ALL in noted:
        return None
    return [
        table.name
        for table, sums in changed.items()
        if ConflictRange.unspecified_rows(fold(table.name)) not in noted
        and any(name not in noted for name, _ in sums)
    ]


def _versions(connection: Connection, level: str) -> set[tuple[str, int]]:
    """Return all names with their times. DDL and VACUUM by others count as a change of everything."""
    found = {
        *connection.execute("SELECT ?, * FROM pragma_schema_version", [WRITES_ALL], level=level)
    }
    with suppress(ProgrammingError):  # the driver has written nothing yet
        found.update(connection.execute(f"SELECT name, n FROM {VERSIONS}", level=level))
    return found


def _read_all(
    reader: Connection, keys: Mapping[ComparedTable, Partition | None]
) -> Iterator[tuple[ComparedTable, set[tuple[str, int]]]]:
    """Yield the tables with their checksums, except those that are gone or have text that is not UTF-8."""
    for table, key in keys.items():
        try:
            yield table, _checksums(reader, table, key)
        except DatabaseError as error:
            if error.attempts:  # the node has not answered
                raise


def _checksums(
    reader: Connection, table: ComparedTable, key: Partition | None
) -> set[tuple[str, int]]:
    """Return the finest names that the rows of a table have, each with a checksum of its rows."""
    sums: Counter[str] = Counter()
    name = fold(table.name)
    after: Key | None = None
    while True:
        sizes = reader.execute(*table.sizes(after, None)).fetchall() if table.order else []
        end = end_of_chunk(sizes)
        for row in reader.execute(*table.rows(after, end)):
            cells = row[len(table.order) :]
            conflict_range = key and key.range_of(
                [cells[table.columns.index(each.name)] for each in key.columns]
            )
            sums[conflict_range or ConflictRange.whole_table(name)] += hash(repr(cells))
        if end is None:
            return {*sums.items()}
        after = end
