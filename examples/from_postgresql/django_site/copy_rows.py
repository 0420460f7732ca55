"""Copy every table of the database "old" into the file site.db, and check the copy."""

import hashlib
import json
import math
import sys
from collections import Counter
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from uuid import UUID

import apsw
from django.apps import apps
from django.db import DataError, ProgrammingError, connections
from django.db.backends.utils import truncate_name
from django.db.models import QuerySet
from django.utils.duration import duration_microseconds

old = connections["old"]
new = connections["default"]
quote = old.ops.quote_name
problems = {}


def convert(value, table, column):
    """Return a PostgreSQL value in the format that Django uses on SQLite."""
    field_type = old.introspection.data_types_reverse.get(column.type_code)

    match value:
        case str() if field_type == "JSONField":
            return json.dumps(json.loads(value))
        case datetime():
            return new.ops.adapt_datetimefield_value(value)
        case date() | time():
            return str(value)
        case timedelta():
            return duration_microseconds(value)
        case UUID():
            return value.hex
        case Decimal():
            if not value.is_finite() or value != Decimal(f"{value:.15g}"):
                problems[f"{table}.{column.name}"] = "a decimal needs over 15 digits"
            return str(value)
        case float() if math.isnan(value):
            problems[f"{table}.{column.name}"] = "NaN has become NULL"
    return value


def copy_table(file, cursor, old_table, table):
    """Replace the rows of a table in the file. Generated columns are computed again."""
    query = "SELECT name, hidden FROM pragma_table_xinfo(?)"
    is_generated = dict(file.execute(query, [table]))

    columns = []
    for column in old.introspection.get_table_description(cursor, old_table):
        if column.name not in is_generated:
            problems[f"{table}.{column.name}"] = "no migration creates this column"
        elif not is_generated[column.name]:
            columns.append(column)

    names = ", ".join(quote(column.name) for column in columns)
    placeholders = ", ".join("?" for column in columns)
    insert = f"INSERT INTO {quote(table)} ({names}) VALUES ({placeholders})"

    file.execute(f"DELETE FROM {quote(table)}")
    with old.chunked_cursor() as rows:
        rows.execute(f"SELECT {names} FROM {quote(old_table)}")
        for row in rows:
            pairs = zip(row, columns, strict=True)
            values = [convert(value, table, column) for value, column in pairs]
            file.execute(insert, values)


def copy_sequence(file, cursor, old_table, table):
    """Let new keys continue where PostgreSQL has stopped. Call this before copying the rows."""
    file.execute("DELETE FROM sqlite_sequence WHERE name = ?", [table])

    for sequence in old.introspection.get_sequences(cursor, old_table):
        cursor.execute(f"SELECT last_value, is_called FROM {quote(sequence['name'])}")
        last_key, is_used = cursor.fetchone()
        if not is_used:
            last_key -= 1
        file.execute("INSERT INTO sqlite_sequence VALUES (?, ?)", [table, last_key])


def copy_database(file, cursor):
    # PostgreSQL's tables have shortened names if the full name is too long.
    tables = {}
    for (table,) in file.execute("SELECT name FROM sqlite_schema WHERE type = 'table'"):
        tables[truncate_name(table, old.ops.max_name_length())] = table

    for old_table in old.introspection.table_names(cursor):
        if old_table in tables:
            copy_sequence(file, cursor, old_table, tables[old_table])
            copy_table(file, cursor, old_table, tables[old_table])
        else:
            problems[old_table] = "no migration creates this table"
    return tables


def comparable(value):
    """Return a field's value in a form that does not depend on the database."""
    if isinstance(value, int | float | Decimal) and math.isfinite(value):
        return value.as_integer_ratio()
    if isinstance(value, datetime):
        return value.isoformat()
    if isinstance(value, memoryview):
        return bytes(value)
    if type(value).__repr__ is object.__repr__:
        return vars(value)
    return value


def checksums(model, names, database):
    """Return a checksum of each field. A plain QuerySet has the rows that a manager hides."""
    sums = Counter()
    rows = QuerySet(model, using=database.alias).order_by().values_list(*names)
    for row in rows.iterator():
        for name, value in zip(names, row, strict=True):
            digest = hashlib.sha256(ascii(comparable(value)).encode()).digest()
            sums[name] += int.from_bytes(digest)
    return sums


def compare(model, names):
    try:
        expected = checksums(model, names, old)
    except DataError, ProgrammingError:
        return  # the site cannot run this query on PostgreSQL either

    seen = checksums(model, names, new)
    for name in names:
        if seen[name] != expected[name]:
            problems.setdefault(f"{model._meta.db_table}.{name}", "the model reads other values")


def compare_database(tables):
    """Read the fields and the generic relations of each model from both databases."""
    old_names = {table: old_table for old_table, table in tables.items()}
    old.ops.quote_name = lambda name: quote(old_names.get(name, name))
    missing = set(old.introspection.table_names(include_views=True)) - set(tables)
    missing -= set(new.introspection.table_names(include_views=True))

    for model in apps.get_models(include_auto_created=True):
        meta = model._meta
        if meta.db_table in missing:
            problems.setdefault(meta.db_table, "no migration creates this view")
            continue

        compare(model, [field.attname for field in meta.concrete_fields])
        for field in meta.private_fields:
            if field.one_to_many:
                compare(model, [field.name])


file = apsw.Connection("site.db", apsw.SQLITE_OPEN_READWRITE)
# The rows already include the effects of your triggers.
file.config(apsw.SQLITE_DBCONFIG_ENABLE_TRIGGER, 0)
with file, old.cursor() as cursor:
    tables = copy_database(file, cursor)
file.close()
compare_database(tables)

if problems:
    lines = [f"{name}: {problem}" for name, problem in sorted(problems.items())]
    sys.exit("\n".join(["site.db is not an exact copy:", *lines]))
