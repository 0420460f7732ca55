"""The triggers that fill the change log, and the check of which tables have them.

The change log holds the primary key of each changed row of a tracked table, whichever program wrote it. A replica
fetches these rows to catch up, so a missing key would leave it stale.

The triggers only append, since the OR IGNORE or OR ABORT of a statement also holds inside of its triggers. An extra
key does no harm, so they run BEFORE wherever the key is known: a cascade may delete the row, and then no AFTER
trigger runs.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple
from weakref import WeakKeyDictionary

from pyrqlite._plan.binding.result_columns import MAX_ARGUMENTS
from pyrqlite._plan.binding.system_table_names import CHANGES, VERSIONS
from pyrqlite._plan.conflicts.conflict_ranges import READS_ALL, ConflictRange, Partition
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold, quote_name, quote_string
from pyrqlite._sql.minify import one_line
from pyrqlite._sql.operator_chains import join_terms
from pyrqlite._sql.schema import INTERNAL_PREFIX, ROWID_NAMES, Index, Schema, Table
from pyrqlite.errors import NotSupportedError

# Raise it in each release that changes the SQL or the names of any trigger. A driver leaves a higher format alone:
# else two releases would replace each other's triggers without end. The names of the log's triggers end with it.
FORMAT = 1
_BEFORE_FORMAT = "_format_"
KEPT_ROWS = 1_000_000
# The time of the driver's last write request: the same on all nodes, and another one after a restore.
STAMP = f"(SELECT n FROM {VERSIONS} WHERE name = 'watermark')"
# The driver records a more exact write set itself. Between these statements the log's trigger sets no versions.
BEGIN = f"REPLACE INTO {VERSIONS} VALUES ('driver', 1)"
END = f"DELETE FROM {VERSIONS} WHERE name = 'driver'"

Triggers = Mapping[str, str]  # by name, the SQL that follows it; in the order of their creation


class LoggedTable(NamedTuple):
    """What the log holds of a table, and what a reader fetches."""

    name: str
    # The primary key, else a name of the rowid; and the collations by which keys are equal.
    key: tuple[str, ...]
    collations: tuple[str, ...]
    # All columns but the generated ones; then the rowid, if there is one and it is no column.
    columns: tuple[str, ...]


def logged_tables(schema: Schema) -> dict[str, LoggedTable]:
    """Return the tables, by folded name, of which the log gets each change: their triggers are intact.

    The schema may also be that of a file.
    """
    if not has_log(schema):
        return {}
    return {
        name: logged_table(schema.tables[name])
        for name in schema.tracked
        if name in schema.tables and is_intact(schema, name)
    }


def logged_table(table: Table) -> LoggedTable:
    """Return the key and the columns of a table that has `triggers_of`."""
    rowid = (table.rowid_name,) if table.rowid_name else ()
    columns = tuple(column.name for column in table.insertable)
    if table.rowid_column is None:
        columns += rowid
    for index in table.indexes:
        if index.origin == "pk":
            key = tuple(name for name in index.columns if name is not None)
            return LoggedTable(table.name, key, index.collations, columns)
    return LoggedTable(table.name, rowid, ("BINARY",) * len(rowid), columns)


def has_log(schema: Schema) -> bool:
    """Return whether the log is there, with its own triggers."""
    return schema.tracked.get(CHANGES, {}).keys() == log_triggers().keys()


def has_newer_format(schema: Schema) -> bool:
    """Return whether a later release of the driver has made the triggers."""
    numbers = (name.rpartition(_BEFORE_FORMAT)[2] for name in schema.tracked.get(CHANGES, ()))
    return any(number.isdecimal() and int(number) > FORMAT for number in numbers)


def check_format(schema: Schema) -> None:
    """Raise NotSupportedError if the triggers are too new for this driver to tell whether they log each change."""
    if has_newer_format(schema):
        raise NotSupportedError(
            "a newer release of the driver tracks the tables of this database: upgrade pyrqlite"
        )


def is_intact(schema: Schema, name: str) -> bool:
    """Return whether a table (folded) has the triggers for its present definition, and no younger ones.

    The youngest trigger runs first. An older one is skipped after RAISE(IGNORE).
    """
    expected = triggers_of(schema.tables[name])
    if not expected or schema.tracked.get(name, {}).keys() != expected.keys():
        return False
    return all(each.name in expected for each in schema.objects[name][-len(expected) :])


def log_triggers() -> Triggers:
    """Return the triggers of the log itself. One trims it. One gives the writes of other programs a version."""
    conflict_ranges = ", ".join(
        f"new.name || {quote_string(conflict_range)}" for conflict_range in _write_set("")
    )
    trim = one_line(f"""
        AFTER INSERT ON {CHANGES} WHEN new.seq % {min(KEPT_ROWS, 1024)} = 0
        BEGIN
            DELETE FROM {CHANGES} WHERE seq <= new.seq - {KEPT_ROWS}
            -- The newest old row of each table stays. It shows a feed whether its tables have lost any change.
            AND seq NOT IN (SELECT max(seq) FROM {CHANGES} WHERE seq <= new.seq - {KEPT_ROWS} GROUP BY name);
        END
    """)
    # The server compiles it for each write, also for those of the driver. An upsert would take twice as long.
    version_bump = one_line(f"""
        AFTER INSERT ON {CHANGES} WHEN NOT EXISTS (SELECT 1 FROM {VERSIONS} WHERE name = 'driver')
        BEGIN
            UPDATE {VERSIONS}
            -- The clock plus one: the time of day would differ between nodes.
            SET n = 1 + (SELECT n FROM {VERSIONS} WHERE name = '{READS_ALL}')
            WHERE name IN ('{READS_ALL}', {conflict_ranges});
        END
    """)
    suffix = f"{_BEFORE_FORMAT}{FORMAT}"
    return {name + suffix: sql for name, sql in _named([trim, version_bump], suffix).items()}


def add_versions(table: str) -> str:
    """Return the statement that makes the rows which the log's trigger updates for a table (folded)."""
    rows = ", ".join(f"({quote_string(conflict_range)}, 0)" for conflict_range in _write_set(table))
    return f"INSERT OR IGNORE INTO {VERSIONS} VALUES {rows}"


def _write_set(table: str) -> tuple[ConflictRange, ...]:
    return (
        ConflictRange.unspecified_rows(table),
        ConflictRange.whole_table(table),
        Partition.by_existence(table).unspecified,
    )


def key_columns(count: int) -> list[str]:
    """Return the columns of the log that hold a key of so many values."""
    return [f"k{number}" for number in range(count)]


def drop(trigger: str) -> str:
    """Return the statement that drops a trigger."""
    return f"DROP TRIGGER IF EXISTS {quote_name(trigger)}"


_known: WeakKeyDictionary[Table, Triggers] = WeakKeyDictionary()


def triggers_of(table: Table) -> Triggers:
    """Return the triggers that a table needs; none if it cannot be tracked."""
    if (found := _known.get(table)) is None:
        found = _known[table] = _TriggerWriter(table).triggers() if _can_track(table) else {}
    return found


def _can_track(table: Table) -> bool:
    # With a trigger on a shadow table, a defensive SQLite calls the schema malformed.
    if table.kind != "table" or fold(table.name).startswith((INTERNAL_PREFIX, "sqlite_")):
        return False
    indexes = table.unique_indexes
    texts = [table.name, *(each.name for each in table.columns), *(each.sql for each in indexes)]
    return (
        bool(table.primary_key or table.rowid_name)
        and "\ufffd" not in "".join(texts)  # it may stand for bytes that are not UTF-8
        and not any(isinstance(index.definition, tree.Unknown) for index in indexes)
    )


def _named(bodies: Sequence[str], *others: str) -> dict[str, str]:
    """Name triggers by a digest of their SQL and of other texts. So the names tell whether they are outdated."""
    data = repr((bodies, others)).encode()
    digest = f"{zlib.crc32(data):08x}{zlib.adler32(data):08x}"
    return {f"{INTERNAL_PREFIX}{digest}_{n}": body for n, body in enumerate(bodies)}


def lookup_names(index: str) -> list[str]:
    """Return the names of the triggers that search an index. DROP INDEX has to know them without a schema."""
    return [f"{INTERNAL_PREFIX}{event}_lookup_{fold(index)}" for event in ("insert", "update")]


class _TriggerWriter:
    """Writes the triggers of one table."""

    def __init__(self, table: Table) -> None:
        self._table, self._logged = table, logged_table(table)
        self._name = quote_name(table.name)
        self._key = [*map(quote_name, self._logged.key)]
        self._rowid_names = [*filter(table.is_rowid, ROWID_NAMES)]
        columns = ", ".join(key_columns(len(self._key)))
        self._append = f"INSERT INTO {CHANGES} (stamp, name, {columns})"
        self._head = f"{STAMP}, {quote_string(fold(table.name))}"

    def triggers(self) -> Triggers:
        table, key = self._table, self._logged.key
        new, old = ([f"{row}.{each}" for each in self._key] for row in ("new", "old"))
        of_key = _update_of([*key, *self._rowid_names])
        bodies = [
            self._trigger("AFTER INSERT", self._log(new)),
            self._trigger("BEFORE UPDATE", self._log(old)),
            self._trigger("BEFORE DELETE", self._log(old)),
            self._trigger(f"BEFORE {of_key}", self._log(new)),
        ]
        if [*map(self._new, key)] != new:  # a default may replace the new key
            bodies.append(self._trigger(f"AFTER {of_key}", self._log(new)))
        constraints = sorted(self._constraints(), key=repr)
        bodies += self._lookups(constraints) if constraints else ()
        of_indexes: dict[str, str] = {}
        for index in sorted(table.unique_indexes, key=lambda index: index.name):
            if index.sql:
                names = lookup_names(index.name)
                of_indexes.update(zip(names, self._lookups([index]), strict=True))
        return _named(bodies, table.sql, *of_indexes.values()) | of_indexes

    def _trigger(self, event: str, *statements: str) -> str:
        return f"{event} ON {self._name} BEGIN {'; '.join(statements)}; END"

    def _log(self, values: Sequence[str]) -> str:
        return f"{self._append} VALUES ({self._head}, {', '.join(values)})"

    def _constraints(self) -> Iterator[Index]:
        """Yield the unique keys of the table's definition in which a new row can meet one with another key."""
        table = self._table
        for index in table.unique_indexes:
            # With another collation, the key 'A' replaces the key 'a'.
            is_exact = {*map(fold, index.collations)} == {"binary"}
            if index.origin == "u" or (index.origin == "pk" and not is_exact):
                yield index
        if table.primary_key and table.rowid_column is None and table.rowid_name is not None:
            yield Index("", True, "u", False, (table.rowid_name,), ("BINARY",), "")

    def _lookups(self, indexes: Sequence[Index]) -> list[str]:
        """Return two triggers that log the rows which a new one collides with: REPLACE fires none for them."""
        source = self._name
        if fold(self._table.name) in ("new", "old"):
            source += " AS found"
        select = f"{self._append} SELECT {self._head}, {', '.join(self._key)} FROM {source}"
        lookups = [
            f"{select} WHERE {join_terms(' AND ', self._collisions(each))}" for each in indexes
        ]
        columns = sorted({name for index in indexes for name in self._table.depends_on(index)})
        if may_be_stale := self._stale_generated_condition(columns):
            lookups.append(f"{select} WHERE {may_be_stale}")
        is_own = join_terms(" AND ", (f"{each} COLLATE BINARY IS old.{each}" for each in self._key))
        of_indexes = _update_of([*columns, *self._rowid_names])
        return [
            self._trigger("BEFORE INSERT", *lookups),
            self._trigger(
                f"BEFORE {of_indexes}", *(f"{each} AND NOT ({is_own})" for each in lookups)
            ),
        ]

    def _stale_generated_condition(self, names: Sequence[str]) -> str | None:
        """Return the condition under which `new` may have a wrong generated value; None if no column is generated.

        REPLACE stores a default for a NULL only after the triggers. The condition also names all these columns:
        SQLite 3.53 computes `new` with NULL for those that neither the UPDATE nor a trigger names.
        """
        if not any(column and column.generated for column in map(self._table.column, names)):
            return None
        values = {name: f"new.{quote_name(name)}" for name in names}
        nulls = [f"{new} IS NULL" for name, new in values.items() if self._new(name) != new]
        # The first argument is never NULL. Unlike a function call, an IN list can have any length.
        named = ", ".join(values.values())
        if len(values) > MAX_ARGUMENTS:
            named = f"0 IN ({named})"
        return f"coalesce({join_terms(' OR ', nulls) or 0}, {named})"

    def _collisions(self, index: Index) -> Iterator[str]:
        """Yield the conditions for a row that has the new row's entry in an index. SQLite searches that index."""
        definition = index.definition if isinstance(index.definition, tree.CreateIndex) else None
        where = None
        if definition is not None and definition.where is not None:
            where = index.sql[definition.where.start : definition.where.stop]
            yield f"({where})"
        for place, name in enumerate(index.columns):
            collate = f"COLLATE {quote_name(index.collations[place])}"
            if name is not None:
                yield f"{quote_name(name)} {collate} = {self._new(name)}"
                continue
            assert definition is not None
            value = definition.columns[place].value
            text = index.sql[value.start : value.stop]
            used = sorted(self._table.depends_on(index))
            row = ", ".join(f"{self._new(each)} AS {quote_name(each)}" for each in used) or "1"
            # The expression may fail for a row that the index leaves out.
            of_new = f"SELECT {text} FROM (SELECT {row}) AS {self._name} WHERE {where or 1}"
            yield f"({text}) {collate} = ({of_new})"

    def _new(self, name: str) -> str:
        """Return the value that a column gets. In a NOT NULL column, REPLACE stores the default for a NULL."""
        column, value = self._table.column(name), f"new.{quote_name(name)}"
        if column is None or not column.not_null or column.default_sql is None:
            return value
        default = column.default_sql
        match column.default:
            case tree.Literal(value=str(text)):  # DEFAULT also takes a name for a text
                default = quote_string(text)
        return f"coalesce({value}, {default}\n)"  # it may end with a comment


def _update_of(columns: Sequence[str]) -> str:
    return f"UPDATE OF {', '.join(map(quote_name, columns))}" if columns else "UPDATE"
