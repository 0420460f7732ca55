"""Copy a SQLAlchemy application's rows from PostgreSQL into an empty cluster. See README.md."""

import hashlib
import math
import re
import sys
from collections import Counter
from datetime import UTC, datetime
from decimal import Decimal

import sqlalchemy as sa
from shop import Base  # your models
from sqlalchemy.schema import CreateTable, DropTable

old = sa.create_engine("postgresql+psycopg://ann:secret@localhost/shop")
new = sa.create_engine("sqlite+rqlite://localhost:4001/app")

# The tables, columns ("table.column") and indexes whose differences you accept.
ACCEPTED = {"alembic_version"}
CONSTANT = re.compile(r"['\d-]|true|false", re.IGNORECASE)
# A LIKE, unless it is an ilike() or its pattern has no letters.
LIKE = re.compile(r"\sLIKE (?!lower\(|'[^'a-z]*'(?! \|\|))", re.IGNORECASE)
NOT_FOUND = "a search for the default's value does not find the row"
problems = []


def report(name, problem):
    if name not in ACCEPTED:
        problems.append(f"{name}: {problem}")


def stop_at_problems():
    if problems:
        sys.exit("\n".join(["Nothing was copied:", *problems]))


def comparable(value):
    """Return a value in a form that does not depend on the database."""
    if isinstance(value, datetime) and value.tzinfo:
        return value.astimezone(UTC)
    if isinstance(value, int | float | Decimal) and math.isfinite(value):
        return value.as_integer_ratio()
    if type(value).__repr__ is object.__repr__:
        return vars(value)
    return value


def try_default(connection, column, **default):
    """Return the value that a new row gets, and whether a search for it finds the row."""
    value = sa.Column("value", column.type, **default)
    probe = sa.Table("default_probe", sa.MetaData(), value, prefixes=["TEMPORARY"])
    connection.execute(CreateTable(probe))
    try:
        connection.execute(sa.insert(probe))
        result = connection.scalar(sa.select(value))
        query = sa.select(sa.func.count()).where(value == result)
        is_found = isinstance(result, dict | list | None) or connection.scalar(query) == 1
        return comparable(result), is_found
    finally:
        connection.execute(DropTable(probe))


def try_in_sqlite(target, name, column, **default):
    """Like try_default(), but report a failure and return None."""
    try:
        return try_default(target, column, **default)
    except (sa.exc.SQLAlchemyError, TypeError, ValueError) as error:
        # An expression that reads the application's tables cannot be tried yet.
        if not re.search("no such (table|column)", str(error)):
            report(name, f"the default fails: {getattr(error, 'orig', error)}")
        return None


def check_default(source, target, name, column, actual):
    """Compare what a new row gets from the model's column and from PostgreSQL's."""
    for default in (column.default, column.onupdate):
        if getattr(default, "is_clause_element", False):
            seen = try_in_sqlite(target, name, column, default=default.arg)
            if seen and not seen[1]:
                report(name, NOT_FOUND)

    old_default = getattr(actual.server_default, "arg", None)
    new_default = getattr(column.server_default, "arg", None)
    if new_default is None:
        is_filled = actual.server_default or column.server_default
        if isinstance(column.default, sa.Sequence) or (is_filled and not column.default):
            report(name, "only PostgreSQL fills this column")
        return
    if old_default is None:
        old_default = new_default
    else:
        old_default = sa.literal_column(old_default.text)  # text() would replace ":1"

    seen = try_in_sqlite(target, name, column, server_default=new_default)
    if seen is None:
        return
    if isinstance(old_default, str) or CONSTANT.match(str(old_default)):
        expected, _ = try_default(source, column, server_default=old_default)
        if seen != (expected, True):
            report(name, f"the default {old_default} means something else in SQLite")
    elif not seen[1] and column.default is None:
        report(name, NOT_FOUND)


def count_constraints(table):
    rules = [
        *table.constraints,
        *(rule for c in table.columns for rule in c.constraints),
    ]
    counts = Counter(UNIQUE=sum(bool(index.unique) for index in table.indexes))
    for rule in rules:
        if isinstance(rule, sa.UniqueConstraint):
            counts["UNIQUE"] += 1
        elif isinstance(rule, sa.CheckConstraint):
            counts["CHECK"] += 1
        elif isinstance(rule, sa.ForeignKeyConstraint):
            key = ", ".join(sorted(column.name for column in rule.columns))
            delete = (rule.ondelete or "NO ACTION").upper()
            update = (rule.onupdate or "NO ACTION").upper()
            counts[f"FOREIGN KEY ({key}) ON DELETE {delete} ON UPDATE {update}"] += 1
    return counts


def check_model(source, target, table):
    actual = sa.Table(table.name, sa.MetaData(), autoload_with=source, resolve_fks=False)
    columns = {column.name: column for column in table.columns}
    for old_column in actual.columns:
        name = f"{table.name}.{old_column.name}"
        column = columns.get(old_column.name)
        if column is None:
            report(name, "no model has this column")
            continue

        try:
            new_type = column.type.compile(new.dialect)
        except sa.exc.CompileError:
            report(name, "SQLite does not have this type")
            continue

        if new_type == "UUID":
            report(name, "SQLite stores some UUIDs as numbers: use sqlalchemy.Uuid")
        if column.nullable and not old_column.nullable:
            report(name, "the model lacks a constraint: NOT NULL")

        is_time = isinstance(column.type.dialect_impl(new.dialect), sa.DateTime | sa.Time)
        if is_time and getattr(old_column.type, "timezone", False):
            report(name, "SQLite drops the time zone")
        elif column is table.autoincrement_column:
            if new_type != "INTEGER":
                report(name, "SQLite generates only keys of type Integer")
        elif column.computed is None:
            check_default(source, target, name, column, old_column)

    for kind in count_constraints(actual) - count_constraints(table):
        report(table.name, f"the model lacks a constraint: {kind}")

    for rule in [*table.indexes, *table.constraints]:
        options = {key for key, value in rule.dialect_kwargs.items() if value is not None}
        if "postgresql_where" in options and "sqlite_where" not in options and rule.unique:
            report(rule.name, f"this index of {table.name} has no sqlite_where")
        if rule.dialect_kwargs.get("postgresql_nulls_not_distinct"):
            report(table.name, "SQLite has no NULLS NOT DISTINCT")


def last_key(source, table):
    """Return the last value of the sequence that generates the table's keys, or None."""
    key = table.autoincrement_column
    if key is None or not source.dialect.supports_sequences:
        return None

    names = source.dialect.identifier_preparer
    if isinstance(key.default, sa.Sequence) and not key.default.optional:
        sequence = names.format_sequence(key.default)
    else:
        call = sa.func.pg_get_serial_sequence(names.format_table(table), key.name)
        sequence = source.scalar(sa.select(call))
    if sequence is None:
        return None
    return source.scalar(sa.text(f"SELECT last_value - (NOT is_called)::int FROM {sequence}"))


def create_table(target, table, counter):
    """Create a table. With a counter, it never reuses the key of a deleted row."""
    if counter is not None:
        table.dialect_kwargs["sqlite_autoincrement"] = True
    try:
        table.create(target)
    except (sa.exc.CompileError, sa.exc.DBAPIError) as error:
        reason = getattr(error, "orig", error)
        problems.append(f"{table.name}: SQLite cannot create this table: {reason}")
        return
    if counter is not None:
        insert = "INSERT INTO sqlite_sequence VALUES (?, ?)"
        target.exec_driver_sql(insert, (table.name, counter))

    query = "SELECT sql FROM sqlite_schema WHERE tbl_name = ? AND sql NOT NULL"
    if any(map(LIKE.search, target.exec_driver_sql(query, (table.name,)).scalars())):
        report(table.name, "LIKE ignores case in SQLite")


def read(connection, columns):
    """Yield the rows. A type can read NULL as a value, so each value has a flag for NULL."""
    flags = [column.is_(None) for column in columns]
    query = sa.select(*columns, *flags).execution_options(yield_per=10_000)
    for row in connection.execute(query):
        yield zip(columns, row[: len(columns)], row[len(columns) :], strict=True)


def copy_rows(source, target, table):
    batch = []
    for row in read(source, [column for column in table.columns if column.computed is None]):
        values = {}
        for column, value, is_null in row:
            if value is None and isinstance(column.type.dialect_impl(new.dialect), sa.JSON):
                value = sa.null() if is_null else sa.JSON.NULL
            values[column.key] = value
        batch.append(values)
        if len(batch) == 10_000:
            target.execute(sa.insert(table), batch)
            batch = []
    if batch:
        target.execute(sa.insert(table), batch)


def checksums(connection, table):
    sums = Counter()
    for row in read(connection, list(table.columns)):
        for column, value, is_null in row:
            text = ascii((comparable(value), is_null))
            sums[column.name] += int.from_bytes(hashlib.sha256(text.encode()).digest())
    return sums


tables = Base.metadata.tables
with old.connect() as source:
    source.exec_driver_sql("SET TIME ZONE 'UTC'")

    with new.connect() as target:
        for name in sa.inspect(source).get_table_names():
            if name not in tables:
                report(name, "no model has this table")
        for table in tables.values():
            check_model(source, target, table)
    stop_at_problems()

    with new.begin() as target:
        target.exec_driver_sql("PRAGMA foreign_keys = OFF")
        target.exec_driver_sql("BEGIN IMMEDIATE")
        for table in tables.values():
            create_table(target, table, last_key(source, table))
        stop_at_problems()

        for table in tables.values():
            copy_rows(source, target, table)
            expected = checksums(source, table)
            seen = checksums(target, table)
            for column in table.columns:
                if seen[column.name] != expected[column.name]:
                    report(f"{table.name}.{column.name}", "the copied values differ")
        stop_at_problems()
print("Tables copied:", len(tables))
