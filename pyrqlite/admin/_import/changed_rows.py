"""Find the rows that differ between two SQLite files, without reading each row in Python."""

from collections.abc import Iterable
from typing import Any, BinaryIO

import apsw

from pyrqlite._sql.identifiers import fold, quote_name
from pyrqlite._sql.operator_chains import join_terms
from pyrqlite._sql.schema import ROWID_NAMES
from pyrqlite.admin._backup.file_access import immutable_uri, open_database

# The rowids that differ, by table name. None means that any row of the table may differ.
type ChangedRows = dict[str, frozenset[int] | None]

# The limit is for all tables together, and bounds the memory that the rowids take.
_MAX_ROWIDS = 100_000
_DEFINITION = "SELECT sql, rootpage FROM {}.sqlite_schema WHERE type = 'table' AND name = ?"
# With the argument, a user's table named `dbstat` causes an error instead of wrong page numbers.
_PAGES = "SELECT pageno, pgsize FROM dbstat('main') WHERE name = ?"
# The fields of the file header that give the page size and the unused bytes at the end of a page.
_PAGE_FORMAT = (slice(16, 18), slice(20, 21))


def find_changed_rows(path: str, other_path: str, tables: Iterable[str]) -> ChangedRows:
    """Return, for each table, the rowids that are in only one file or whose values differ.

    An empty set means that the table is certainly equal. None means that the caller must compare
    all rows: the table is missing, damaged or defined differently, has too many changes, or has
    different pages and no rowids.
    """
    changed: ChangedRows = dict.fromkeys(tables)
    with (
        open_database(path) as database,
        open(path, "rb", buffering=0) as file,
        open(other_path, "rb", buffering=0) as other_file,
    ):
        try:
            database.execute("ATTACH ? AS other", (immutable_uri(other_path),))
        except apsw.Error:  # the text encodings differ, or a file is damaged
            return changed

        header = file.read(100)
        other_header = other_file.read(100)
        has_same_format = all(header[field] == other_header[field] for field in _PAGE_FORMAT)

        limit = _MAX_ROWIDS
        for table in changed:
            sql, root = _definition(database, "main", table)
            other_sql, other_root = _definition(database, "other", table)
            # Equal pages can hold different values if a column was added with another default.
            if not root or sql != other_sql:
                continue

            has_same_root = has_same_format and root == other_root
            if has_same_root and _has_same_pages(database, table, file, other_file):
                changed[table] = frozenset()
                continue

            rowids = _changed_rowids(database, table, limit)
            if rowids is not None:
                changed[table] = rowids
                limit -= len(rowids)
    return changed


def merge_changed_rows(one: ChangedRows, other: ChangedRows) -> ChangedRows:
    """Return the union of two results for the same tables."""
    merged: ChangedRows = dict.fromkeys(one)
    for table, rowids in one.items():
        other_rowids = other[table]
        if rowids is not None and other_rowids is not None:
            merged[table] = rowids | other_rowids
    return merged


def count_rows(database: apsw.Connection, table: str) -> int:
    """Count a table's rows without using an index, whose collation may be missing here."""
    return int(database.execute(f"SELECT count(*) FROM {quote_name(table)} NOT INDEXED").get)


def stored_columns(database: apsw.Connection, table: str) -> tuple[list[str], str | None]:
    """Return the quoted names of a table's stored columns, and the name of its rowid, if any."""
    query = "SELECT name, hidden FROM pragma_table_xinfo(?, 'main')"
    info = list[Any](database.execute(query, (table,)))
    columns = [quote_name(name) for name, hidden in info if hidden != 2]  # skip virtual columns

    query = "SELECT wr FROM pragma_table_list(?) WHERE schema = 'main'"
    is_without_rowid = database.execute(query, (table,)).get
    if is_without_rowid:
        return columns, None

    taken = {fold(name) for name, _ in info}
    rowid = next((name for name in ROWID_NAMES if name not in taken), None)
    return columns, rowid


def _definition(database: apsw.Connection, schema: str, table: str) -> tuple[Any, ...]:
    """Return a table's SQL and root page, or two Nones if there is no such table."""
    rows = database.execute(_DEFINITION.format(schema), (table,)).fetchall()
    return rows[0] if rows else (None, None)


def _has_same_pages(
    database: apsw.Connection, table: str, file: BinaryIO, other_file: BinaryIO
) -> bool:
    """Return whether every page of the table, including overflow pages, is equal in both files."""
    try:
        pages: Iterable[Any] = database.execute(_PAGES, (table,))
        for number, size in pages:
            offset = (number - 1) * size
            file.seek(offset)
            other_file.seek(offset)
            if file.read(size) != other_file.read(size):
                return False
    except apsw.Error:  # `dbstat` is not available, or the table is damaged
        return False
    return True


def _changed_rowids(database: apsw.Connection, table: str, limit: int) -> frozenset[int] | None:
    """Join the two tables by rowid. Return None if that fails or finds more than `limit` rows."""
    try:
        columns, rowid = stored_columns(database, table)
        if rowid is None:
            return None

        name = quote_name(table)
        is_same = join_terms(" AND ", map(_is_same_value, columns))
        rows: Iterable[Any] = database.execute(
            f"SELECT a.{rowid} FROM main.{name} AS a NOT INDEXED"
            f" LEFT JOIN other.{name} AS b NOT INDEXED ON b.{rowid} = a.{rowid}"
            f" WHERE b.{rowid} IS NULL OR NOT ({is_same})"
            f" UNION ALL SELECT b.{rowid} FROM other.{name} AS b NOT INDEXED"
            f" LEFT JOIN main.{name} AS a NOT INDEXED ON a.{rowid} = b.{rowid}"
            f" WHERE a.{rowid} IS NULL LIMIT {limit + 1}"
        )
        rowids = frozenset(row[0] for row in rows)
    except apsw.Error:  # reading all rows will report the problem, if it matters
        return None

    return rowids if len(rowids) <= limit else None


def _is_same_value(column: str) -> str:
    """Return SQL that is true if a column has the same type and bytes in rows `a` and `b`."""
    one = f"a.{column}"
    other = f"b.{column}"
    # Only atan2() tells 0.0 from -0.0.
    return (
        f"({one} COLLATE BINARY IS {other} AND typeof({one}) = typeof({other})"
        f" AND (typeof({one}) != 'real' OR {one} COLLATE BINARY != 0"
        f" OR atan2({one}, -1) = atan2({other}, -1)))"
    )
