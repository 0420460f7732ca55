"""Refuse a dump whose full-text index would refer to other rows than it did in the source.

Most dumps omit hidden rowids, so a table's rows are numbered from 1 again. An external index keeps
the old rowids, which its `_docsize` table lists. It would find the wrong rows, and SQLite treats a
later change of such a row as corruption.
"""

import re
from collections import Counter

from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold, quote_name
from pyrqlite._sql.schema import ROWID_NAMES
from pyrqlite._sql.statement import parse_once
from pyrqlite.errors import NotSupportedError

_VALUES = re.compile(rb"\s*(\([^)]*\))?\s*VALUES\s*(\(\s*'rebuild'\s*\))?", re.IGNORECASE)
_ROWID = re.compile(rb"\b(?:rowid|_rowid_|oid)\b", re.IGNORECASE)
_STRING = re.compile(rb"'[^']*'")
_NEXT_ROW = re.compile(rb"\)\s*,\s*\(")
_FIRST_VALUE = re.compile(rb"\(\s*(-?\d{1,19})\s*,")


class DumpRowids:
    """Counts a dump's rows, and remembers the rowids in its indexes. Names are folded."""

    def __init__(self) -> None:
        self._rows = Counter[str]()  # by table, those that have no explicit rowid
        self._indexed: dict[str, tuple[int, int]] = {}  # the least and greatest rowid, by index

    def add(self, table: str, insert: bytes, start: int) -> bool:
        """Record an INSERT, whose table name ends at `start`. Return whether it is a 'rebuild'."""
        values = _VALUES.match(insert, start)
        if values is None or (values[1] and _ROWID.search(values[1])):
            return False
        if values[1] and values[2] and self._indexed.pop(table, None):
            return True

        if table.endswith("_docsize"):
            index = table.removesuffix("_docsize")
            rowids = [
                *map(int, _FIRST_VALUE.findall(insert, start)),
                *self._indexed.get(index, [1]),
            ]
            self._indexed[index] = (min(rowids), max(rowids))

        self._rows[table] += 1
        if _NEXT_ROW.search(insert):
            self._rows[table] += len(_NEXT_ROW.findall(_STRING.sub(b"", insert)))
        return False

    def check(self, index: tree.CreateVirtualTable, tables: dict[str, str], end: str) -> None:
        """Check an index at the statement `end`. `tables` has the definitions after CREATE TABLE."""
        content = fold(index.options.get("content", ""))
        least, greatest = self._indexed.pop(index.name.folded, (1, 0))
        if content not in tables or (least >= 1 and greatest <= (self._rows[content] or greatest)):
            return

        table = parse_once(f"CREATE TABLE {tables[content]}").tree
        key = fold(index.options.get("content_rowid", "rowid"))
        if isinstance(table, tree.CreateTable) and _is_renumbered(key, table):
            name = quote_name(index.name.name.text)
            raise NotSupportedError(
                f"the dump omits the rowids of table {content}, so its full-text index {name} would "
                f"find the wrong rows: load the SQLite file, or add `INSERT INTO {name} ({name}) "
                f"VALUES ('rebuild');` before the dump's {end}"
            )


def _is_renumbered(column: str, table: tree.CreateTable) -> bool:
    """Return whether a name refers to a rowid that is not among the table's columns."""
    if column not in ROWID_NAMES or any(each.name.folded == column for each in table.columns):
        return False

    integers = [each for each in table.columns if each.type and fold(each.type.words) == "integer"]
    for key in table.walk(tree.PrimaryKey):
        names = [name.folded for term in key.columns for name in term.walk(tree.Name)]
        for each in integers:
            if names == [each.name.folded] or (key in each.constraints and not key.is_descending):
                return False
    return True
