"""Generate and verify the triggers that fill the change log.

The change log records the primary key of every changed row in a tracked table, whichever client
wrote it. Replicas refetch these rows to catch up, so a missing key would leave a replica stale.

The triggers only append to the log, and never rely on a conflict clause, because the OR IGNORE or
OR ABORT of the outer statement would override it. They are BEFORE triggers wherever the key is
already known. A BEFORE trigger may log a row that ends up unchanged, which is harmless, whereas an
AFTER trigger does not fire if a cascade has deleted the row.
"""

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

# Increment this in any release that changes a trigger's SQL or name. The driver never modifies
# triggers with a higher format; otherwise two releases would keep replacing each other's triggers.
# The format is stored as a name suffix on the change log's own triggers.
FORMAT = 1
_FORMAT_SEPARATOR = "_format_"
KEPT_ROWS = 1_000_000
# Timestamp of the driver's last write request. It is equal on all nodes and differs after a
# restore.
STAMP = f"(SELECT n FROM {VERSIONS} WHERE name = 'watermark')"
# Between these statements, the change log's trigger does not bump versions, because the driver
# records a more precise write set itself.
BEGIN = f"REPLACE INTO {VERSIONS} VALUES ('driver', 1)"
END = f"DELETE FROM {VERSIONS} WHERE name = 'driver'"

type Triggers = Mapping[str, str]  # name -> SQL after `CREATE TRIGGER name`, in creation order


class LoggedTable(NamedTuple):
    """A tracked table's logged key columns, and the columns that change log readers fetch."""

    name: str
    # The primary key columns (or a rowid alias) and their collations.
    key: tuple[str, ...]
    collations: tuple[str, ...]
    # All non-generated columns, followed by the rowid if no column is an alias for it.
    columns: tuple[str, ...]


def logged_tables(schema: Schema) -> dict[str, LoggedTable]:
    """Return the tables whose capture triggers are intact, keyed by case-folded name.

    `schema` may come from the server or from a local database file.
    """
    if not has_log(schema):
        return {}

    return {
        name: logged_table(schema.tables[name])
        for name in schema.tracked
        if name in schema.tables and is_intact(schema, name)
    }


def logged_table(table: Table) -> LoggedTable:
    """Return the key and columns of a trackable table."""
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
    """Return whether the change log exists and its own triggers are current."""
    return schema.tracked.get(CHANGES, {}).keys() == log_triggers().keys()


def has_newer_format(schema: Schema) -> bool:
    """Return whether a newer driver release created the triggers."""
    numbers = (name.rpartition(_FORMAT_SEPARATOR)[2] for name in schema.tracked.get(CHANGES, ()))
    return any(number.isdecimal() and int(number) > FORMAT for number in numbers)


def check_format(schema: Schema) -> None:
    """Raise NotSupportedError if the triggers are too new for this driver to verify."""
    if has_newer_format(schema):
        raise NotSupportedError(
            "change tracking in this database was set up by a newer driver release: upgrade pyrqlite"
        )


def is_intact(schema: Schema, name: str) -> bool:
    """Return whether a table's capture triggers are current and are its newest triggers.

    SQLite fires the newest trigger first, so a newer trigger could skip them with RAISE(IGNORE).
    `name` must be case-folded.
    """
    expected = triggers_of(schema.tables[name])
    if not expected or schema.tracked.get(name, {}).keys() != expected.keys():
        return False

    newest = schema.objects[name][-len(expected) :]
    return all(trigger.name in expected for trigger in newest)


def log_triggers() -> Triggers:
    """Return the two triggers on the change log table itself.

    The first deletes old entries. The second updates the version table when another driver writes
    to a tracked table.
    """
    conflict_ranges = ", ".join(
        f"new.name || {quote_string(conflict_range)}" for conflict_range in _write_set("")
    )

    trim = one_line(f"""
        AFTER INSERT ON {CHANGES} WHEN new.seq % {min(KEPT_ROWS, 1024)} = 0
        BEGIN
            DELETE FROM {CHANGES} WHERE seq <= new.seq - {KEPT_ROWS}
            -- Keep the newest expired row of each table, so that a feed can detect missed changes.
            AND seq NOT IN (SELECT max(seq) FROM {CHANGES} WHERE seq <= new.seq - {KEPT_ROWS} GROUP BY name);
        END
    """)

    # The server compiles this trigger for every write to a tracked table, even the driver's own. It
    # uses UPDATE because an upsert takes twice as long.
    version_bump = one_line(f"""
        AFTER INSERT ON {CHANGES} WHEN NOT EXISTS (SELECT 1 FROM {VERSIONS} WHERE name = 'driver')
        BEGIN
            UPDATE {VERSIONS}
            -- The clock plus one: the time of day would differ between nodes.
            SET n = 1 + (SELECT n FROM {VERSIONS} WHERE name = '{READS_ALL}')
            WHERE name IN ('{READS_ALL}', {conflict_ranges});
        END
    """)

    suffix = f"{_FORMAT_SEPARATOR}{FORMAT}"
    triggers = _named([trim, version_bump], suffix)
    return {name + suffix: sql for name, sql in triggers.items()}


def add_versions(table: str) -> str:
    """Return SQL that adds the version table rows for a tracked table, if they are missing.

    The trigger on the change log updates these rows. `table` must be case-folded.
    """
    rows = ", ".join(f"({quote_string(conflict_range)}, 0)" for conflict_range in _write_set(table))
    return f"INSERT OR IGNORE INTO {VERSIONS} VALUES {rows}"


def _write_set(table: str) -> tuple[ConflictRange, ...]:
    return (
        ConflictRange.unspecified_rows(table),
        ConflictRange.whole_table(table),
        Partition.by_existence(table).unspecified,
    )


def key_columns(count: int) -> list[str]:
    """Return the change log columns that store a key with `count` columns."""
    return [f"k{number}" for number in range(count)]


def drop(trigger: str) -> str:
    return f"DROP TRIGGER IF EXISTS {quote_name(trigger)}"


_known: WeakKeyDictionary[Table, Triggers] = WeakKeyDictionary()


def triggers_of(table: Table) -> Triggers:
    """Return a table's capture triggers, or an empty mapping if it cannot be tracked."""
    triggers = _known.get(table)
    if triggers is None:
        triggers = _TriggerWriter(table).triggers() if _can_track(table) else {}
        _known[table] = triggers
    return triggers


def _can_track(table: Table) -> bool:
    # In defensive mode, SQLite reports a malformed schema if a shadow table has a trigger.
    if table.kind != "table" or fold(table.name).startswith((INTERNAL_PREFIX, "sqlite_")):
        return False

    if not (table.primary_key or table.rowid_name):
        return False

    indexes = table.unique_indexes
    texts = [
        table.name,
        *(column.name for column in table.columns),
        *(index.sql for index in indexes),
    ]
    if "\ufffd" in "".join(texts):  # U+FFFD may have replaced invalid UTF-8
        return False

    return not any(isinstance(index.definition, tree.Unknown) for index in indexes)


def _named(bodies: Sequence[str], *others: str) -> dict[str, str]:
    """Generate a name for each trigger body, and return a mapping from names to bodies.

    Each name contains a digest of all the arguments, so an outdated trigger can be recognized by
    its name.
    """
    data = repr((bodies, others)).encode()
    digest = f"{zlib.crc32(data):08x}{zlib.adler32(data):08x}"
    return {f"{INTERNAL_PREFIX}{digest}_{number}": body for number, body in enumerate(bodies)}


def lookup_names(index: str) -> list[str]:
    """Return the names of the triggers that search `index`.

    The names depend only on the index name, so DROP INDEX can find them without a schema.
    """
    return [f"{INTERNAL_PREFIX}{event}_lookup_{fold(index)}" for event in ("insert", "update")]


class _TriggerWriter:
    """Generates the capture triggers for one table."""

    def __init__(self, table: Table) -> None:
        self._table = table
        self._logged = logged_table(table)
        self._name = quote_name(table.name)
        self._key = list(map(quote_name, self._logged.key))
        self._rowid_names = list(filter(table.is_rowid, ROWID_NAMES))
        columns = ", ".join(key_columns(len(self._key)))
        self._append = f"INSERT INTO {CHANGES} (stamp, name, {columns})"
        self._head = f"{STAMP}, {quote_string(fold(table.name))}"

    def triggers(self) -> Triggers:
        table = self._table
        key = self._logged.key
        new = [f"new.{column}" for column in self._key]
        old = [f"old.{column}" for column in self._key]

        key_update = _update_of([*key, *self._rowid_names])
        bodies = [
            self._trigger("AFTER INSERT", self._log(new)),
            self._trigger("BEFORE UPDATE", self._log(old)),
            self._trigger("BEFORE DELETE", self._log(old)),
            self._trigger(f"BEFORE {key_update}", self._log(new)),
        ]
        stored_key = [self._new(column) for column in key]
        if stored_key != new:  # a default may replace the new key
            bodies.append(self._trigger(f"AFTER {key_update}", self._log(new)))

        constraints = sorted(self._constraints(), key=repr)
        if constraints:
            bodies += self._lookups(constraints)

        index_triggers: dict[str, str] = {}
        for index in sorted(table.unique_indexes, key=lambda index: index.name):
            if index.sql:
                names = lookup_names(index.name)
                index_triggers.update(zip(names, self._lookups([index]), strict=True))

        table_triggers = _named(bodies, table.sql, *index_triggers.values())
        return table_triggers | index_triggers

    def _trigger(self, event: str, *statements: str) -> str:
        return f"{event} ON {self._name} BEGIN {'; '.join(statements)}; END"

    def _log(self, values: Sequence[str]) -> str:
        return f"{self._append} VALUES ({self._head}, {', '.join(values)})"

    def _constraints(self) -> Iterator[Index]:
        """Yield the unique constraints that can make a row collide with a row that has another key.

        These are UNIQUE constraints, a primary key with a non-binary collation, and the rowid if it
        is separate from the primary key.
        """
        table = self._table
        for index in table.unique_indexes:
            # With a collation such as NOCASE, the key 'A' can replace the key 'a'.
            is_exact = set(map(fold, index.collations)) == {"binary"}
            if index.origin == "u" or (index.origin == "pk" and not is_exact):
                yield index

        if table.primary_key and table.rowid_column is None and table.rowid_name is not None:
            yield Index(
                name="",
                unique=True,
                origin="u",
                partial=False,
                columns=(table.rowid_name,),
                collations=("BINARY",),
                sql="",
            )

    def _lookups(self, indexes: Sequence[Index]) -> list[str]:
        """Return INSERT and UPDATE triggers that log the rows that a new row collides with.

        REPLACE deletes those rows without firing DELETE triggers.
        """
        source = self._name
        if fold(self._table.name) in ("new", "old"):
            source += " AS found"
        select = f"{self._append} SELECT {self._head}, {', '.join(self._key)} FROM {source}"

        lookups = [
            f"{select} WHERE {join_terms(' AND ', self._collisions(index))}" for index in indexes
        ]
        columns = sorted({name for index in indexes for name in self._table.depends_on(index)})
        if may_be_stale := self._stale_generated_condition(columns):
            lookups.append(f"{select} WHERE {may_be_stale}")

        same_key = [f"{column} COLLATE BINARY IS old.{column}" for column in self._key]
        is_own = join_terms(" AND ", same_key)
        other_row_lookups = [f"{lookup} AND NOT ({is_own})" for lookup in lookups]
        indexed_update = _update_of([*columns, *self._rowid_names])
        return [
            self._trigger("BEFORE INSERT", *lookups),
            self._trigger(f"BEFORE {indexed_update}", *other_row_lookups),
        ]

    def _stale_generated_condition(self, names: Sequence[str]) -> str | None:
        """Return an SQL condition that is true if a generated column of `new` may be wrong.

        This happens because REPLACE substitutes the default for NULL only after the triggers run.
        The condition also references every column in `names`, because SQLite 3.53 computes `new`
        using NULL for columns that neither the UPDATE nor a trigger references.

        Return None if none of the columns is generated.
        """
        if not any(column and column.generated for column in map(self._table.column, names)):
            return None

        values = {name: f"new.{quote_name(name)}" for name in names}
        nulls = [f"{new} IS NULL" for name, new in values.items() if self._new(name) != new]

        # The first argument is never NULL. Unlike a function call, an IN list can have any length.
        named = ", ".join(values.values())
        if len(values) > MAX_ARGUMENTS:
            named = f"0 IN ({named})"

        has_null = join_terms(" OR ", nulls) or "0"
        return f"coalesce({has_null}, {named})"

    def _collisions(self, index: Index) -> Iterator[str]:
        """Yield SQL conditions that together find rows colliding with the new row in `index`.

        The conditions are written so that SQLite can use the index to evaluate them.
        """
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
            new_values = [f"{self._new(column)} AS {quote_name(column)}" for column in used]
            row = ", ".join(new_values) or "1"

            # The expression may raise an error for rows outside a partial index.
            is_indexed = where or "1"
            new_value = f"SELECT {text} FROM (SELECT {row}) AS {self._name} WHERE {is_indexed}"
            yield f"({text}) {collate} = ({new_value})"

    def _new(self, name: str) -> str:
        """Return an SQL expression for the value that column `name` will store.

        In a NOT NULL column, REPLACE substitutes the default for NULL.
        """
        column = self._table.column(name)
        value = f"new.{quote_name(name)}"
        if column is None or not column.not_null or column.default_sql is None:
            return value

        default = column.default_sql
        match column.default:
            case tree.Literal(value=str(text)):  # DEFAULT treats a bare identifier as a string
                default = quote_string(text)
        return f"coalesce({value}, {default}\n)"  # it may end with a comment


def _update_of(columns: Sequence[str]) -> str:
    if not columns:
        return "UPDATE"
    return f"UPDATE OF {', '.join(map(quote_name, columns))}"
