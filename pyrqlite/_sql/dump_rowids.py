"""Refuse a dump whose full-text index would refer to other rows than it did in the source.

Most dumps omit hidden rowids, so a table's rows are numbered from 1 again. An external index keeps
the old rowids, which its `_docsize` table lists. It would find the wrong rows, and SQLite treats a
later change of such a row as corruption. An index without that table is read in a private database.
"""

import re
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, suppress
from math import inf

from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold, quote_name, quote_string
from pyrqlite._sql.schema import ROWID_NAMES, reachable
from pyrqlite._sql.shadow_tables import options_of, own_suffixes
from pyrqlite._sql.statement import parse_once
from pyrqlite.errors import NotSupportedError

_VALUES = re.compile(rb"\s*(\([^)]*\))?\s*VALUES\s*(\(\s*'rebuild'\s*\))?", re.IGNORECASE)
_ROWID = re.compile(rb"\b(?:rowid|_rowid_|oid)\b", re.IGNORECASE)
_NEXT_ROW = re.compile(rb"\)\s*,\s*\(")
_FIRST_VALUE = re.compile(rb"\(\s*(-?\d{1,19})\s*,")


class DumpRowids:
    """Counts a dump's rows, and remembers the rowids in its indexes. Names are folded."""

    def __init__(self) -> None:
        self._rows = Counter[str]()  # by table, those that have no explicit rowid
        self._indexed: dict[str, float] = {}  # by index, the rows that would give it its rowids
        self._table = ""  # of the last INSERT, or "" if that lists its rowids
        self._head = b""  # its text before the rows, if they only need counting
        self._views: dict[str, set[tuple[str, str]]] = {}  # the `_selected_columns` of each
        self._segments: dict[str, list[bytes]] = {}  # the INSERTs of an index without `_docsize`

    def add_table(self, name: str, definition: str) -> None:
        """Record a table. After a VACUUM, it may hold the segments of an index that follows."""
        if definition.startswith("'"):  # as the modules write it
            self._segments.setdefault(name.rpartition("_")[0], [])

    def add_index(self, index: tree.CreateVirtualTable) -> None:
        """Record a virtual table."""
        if options_of(index).get("content") and "docsize" not in own_suffixes(index):
            self._segments.setdefault(index.name.folded, [])
            self._indexed[index.name.folded] = 0

    def add_view(self, sql: bytes) -> None:
        """Record a CREATE VIEW statement."""
        if isinstance(view := parse_once(sql.decode()).tree, tree.CreateView):
            self._views[view.name.folded] = set(_selected_columns(view))

    def add_similar(self, sql: bytes) -> bool:
        """Count a statement if it adds one row as the last INSERT did. Return whether it does."""
        if not (self._head and sql.startswith(self._head)) or _NEXT_ROW.search(sql):
            return False
        self._rows[self._table] += 1
        return True

    def add(self, table: str, insert: bytes, start: int) -> bool:
        """Record an INSERT, whose table name ends at `start`. Return whether it is a 'rebuild'."""
        self._head = b""
        if not (values := _VALUES.match(insert, start)):
            return False
        self._table = table = "" if values[1] and _ROWID.search(values[1]) else table
        if values[1] and values[2] and self._indexed.pop(table, None) is not None:
            return True

        index, _, suffix = table.rpartition("_")
        if index in self._segments and suffix in ("config", "data", "idx", "segdir", "segments"):
            self._segments[index].append(insert)
        elif suffix == "docsize":
            self._segments.get(index, []).clear()  # they are not needed
            for rowid in map(int, _FIRST_VALUE.findall(insert, start)):
                self._indexed[index] = max(self._indexed.get(index, 0), rowid if rowid > 0 else inf)
        elif table not in self._indexed:
            self._head = insert[: values.end()]

        self._rows[table] += 1 + len(_NEXT_ROW.findall(re.sub(rb"'[^']*'", b"", insert)))
        return False

    def check(self, index: tree.CreateVirtualTable, tables: dict[str, str], end: str) -> None:
        """Check an index at the statement `end`. `tables` has the definitions after CREATE TABLE."""
        options = options_of(index)
        key = (fold(options.get("content", "")), fold(options.get("content_rowid", "rowid")))
        columns = reachable([key], lambda column: self._views.get(column[0], ()))
        filled = [(table, name) for table, name in columns if table in tables and self._rows[table]]
        sources = [table for table, name in filled if _is_renumbered(name, tables[table])]
        if not sources or (needed := self._indexed.get(index.name.folded)) is None:
            return

        table = min(sources, key=self._rows.__getitem__)
        if self._rows[table] < (needed or _needed_rows(index, self._segments[index.name.folded])):
            name = quote_name(index.name.name.text)
            raise NotSupportedError(
                f"the dump omits the rowids of table {table}, so the full-text index {name} "
                f"would find the wrong rows: load the SQLite file, or add `INSERT INTO {name} "
                f"({name}) VALUES ('rebuild');` before the dump's {end}"
            )


def _selected_columns(view: tree.CreateView) -> Iterator[tuple[str, str]]:
    """Yield each table or view that a view reads, with each column that it may select from it."""
    for select in view.walk(tree.Select):
        references = [part for column in select.columns for part in column.walk(tree.Reference)]
        for source in select.from_.walk(tree.Source) if select.from_ else ():
            if isinstance(relation := source.relation, tree.TableRef):
                yield relation.name.folded, "*"
                for reference in references:
                    if reference.table is None or reference.table.folded == source.qualifier:
                        yield relation.name.folded, reference.name.folded


def _needed_rows(index: tree.CreateVirtualTable, inserts: list[bytes]) -> float:
    """Return how many rows would give an index its rowids, from a copy of its segments."""
    import apsw

    # The copy has only the options that change the format. It lacks the content and the tokenizer.
    name = quote_name(index.name.folded)
    options = options_of(index)
    if index.module.folded == "fts5":
        module = f"fts5(_text, detail={quote_string(options.get('detail', 'full'))})"
        query = f"fts5vocab(main, {name}, instance); SELECT doc FROM terms"
    else:
        module = f"fts4(_text, order={quote_string(options.get('order', 'asc'))})"
        match = f"""{name} MATCH '"' || term || '"'"""
        query = f"fts4aux(main, {name}); SELECT docid FROM terms, {name} WHERE {match}"

    with closing(apsw.Connection(":memory:")) as copy, suppress(apsw.Error):
        copy.execute(f"CREATE VIRTUAL TABLE {name} USING {module}")
        for insert in inserts:
            copy.execute(f"REPLACE{insert[6:].decode()}")
        copy.deserialize("main", copy.serialize("main"))  # the index has cached its empty state
        rowids = copy.execute(f"CREATE VIRTUAL TABLE temp.terms USING {query}")
        return max((rowid if rowid > 0 else inf for [rowid] in rowids), default=0)
    return inf  # the index is damaged


def _is_renumbered(name: str, definition: str) -> bool:
    """Return whether a name refers to a rowid that is not among a table's columns."""
    table = parse_once(f"CREATE TABLE {definition}").tree
    columns = list(table.walk(tree.ColumnDefinition))
    for key in table.walk(tree.PrimaryKey):
        listed = [part.folded for term in key.columns for part in term.walk(tree.Name)]
        for column in columns:
            is_own_key = key in column.constraints and not key.is_descending
            if is_own_key or listed == [column.name.folded]:
                if column.type and fold(column.type.words) == "integer":
                    return False
    return name in ROWID_NAMES and all(column.name.folded != name for column in columns)
