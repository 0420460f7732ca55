"""`.import`: store all rows of a CSV file in a table, or none, after checking the whole file."""

import gc
import re
import sys
from collections.abc import Mapping, Sequence
from contextlib import nullcontext, suppress
from itertools import batched, chain, islice, pairwise
from typing import Any

from pyrqlite._cli.progress import step
from pyrqlite._cli.shell.csv_reader import TITLE_ADVICE, CsvFile, ImportOptions
from pyrqlite._cli.shell.csv_values import values_of
from pyrqlite._cli.terminal_text import printable, report
from pyrqlite._engine.batch_lookups import visible_schema
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold, quote_name, quote_string
from pyrqlite._sql.schema import Column, Schema, Table
from pyrqlite.connection import Connection
from pyrqlite.errors import Error, IntegrityError, NotSupportedError, OperationalError

_NO_NAME = re.compile(r"(?i)\W*(n/?a|nan|inf(inity)?|null|none|nil|unknown|missing|n)\W*|\D*\d.*")

type Columns = Mapping[str, Sequence[Any]]  # by folded name
type Place = tuple[int | None, str]  # a row's position, and text that names its columns


def import_csv(connection: Connection, name: str, table: str, options: ImportOptions) -> int:
    """Import the file `name`, and return the number of rows that were stored."""
    connection._session.check_writable()
    gc.disable()  # it would visit the rows again and again, and free nothing
    try:
        with suppress(MemoryError):  # the message needs the memory that the traceback holds
            return _import(connection, name, table, options)
    finally:
        gc.enable()
    raise OperationalError(f"there is not enough memory to import {name}: split the file")


def _import(connection: Connection, name: str, table: str, options: ImportOptions) -> int:
    described = connection.execute(f"PRAGMA table_xinfo({quote_string(table)})")
    known = [Column(*row[1:]) for row in described if row[-1] != 1]  # 1 is a hidden column
    stored = [column for column in known if not column.generated]
    takes_nulls = not (options.null_value or any(c.not_null or c.primary_key for c in stored))

    progress = step if sys.stderr.isatty() else nullcontext
    with progress(printable(f"Reading {name}")):
        file = CsvFile(name, options, len(stored), takes_nulls)
        columns = stored
        first_row = {(field or "").strip().casefold() for field in file.first_row[: len(stored)]}
        if file.header:
            columns = _named_columns(file, known, table) if known else _new_columns(file)
        elif first_row == {column.name.casefold() for column in stored}:
            raise file.error(file.first_line, "this is the header, which --skip must include")
        places = {column: place for place, column in enumerate(columns) if not column.generated}
        values = {column: values_of(file, at, column, not known) for column, at in places.items()}
        rows = list(zip(*values.values(), strict=True))

    names = ", ".join(quote_name(column.name) for column in values)
    cells = ", ".join(_placeholder(c) if c.not_null and None in values[c] else "?" for c in values)
    insert = f"INSERT INTO {quote_name(table)} ({names}) VALUES ({cells})"
    try:
        with progress(f"Storing {len(rows):,} rows"):
            count = _insert(connection, table, insert, rows) if known else len(rows)
            if not known:
                mixed = {c for c in values if {int, float, bytes} & set(map(type, values[c]))}
                types = (quote_name(c.name) + ("" if c in mixed else " TEXT") for c in values)
                # A pipeline saves a dry run, but delays its errors, and forgets the counters.
                pipeline = nullcontext() if connection.in_transaction else connection.pipeline()
                total = connection._session.state.total_changes
                with connection.transaction(), pipeline:
                    connection.execute(f"CREATE TABLE {quote_name(table)} ({', '.join(types)})")
                    connection.executemany(insert, rows)
                connection._session.state.total_changes = None if total is None else total + count
                connection._session.state.changes = 1 if rows else connection._session.state.changes
    except Error as error:
        if isinstance(error, IntegrityError) or isinstance(error.__cause__, IntegrityError):
            by_name = {fold(column.name): values[column] for column in values}
            with suppress(Error):  # the first error matters more than its line
                row, detail = _locate(connection, error, table, insert, by_name)
                line = "" if row is None else f", line {file.line_of(row)}"
                error.args = (f"{name}{line}: {error}{detail}",)
        raise

    named = [] if known else [f"line {file.first_line} has named the columns of {table}: {names}"]
    for note in named + file.notes:
        report(f"{name}: {note}")
    return count


def _insert(connection: Connection, table: str, insert: str, rows: list[tuple[object, ...]]) -> int:
    # A row may precede its parent, but deferring keys turns off RESTRICT for a whole transaction.
    keys = connection.execute(f"PRAGMA foreign_key_list({quote_string(table)})").fetchall()
    may_defer = not connection.in_transaction and any(fold(key[2]) == fold(table) for key in keys)
    try:
        return connection.executemany(insert, rows).rowcount  # a transaction would run it twice
    except IntegrityError as error:
        if not may_defer or error.sqlite_errorname != "SQLITE_CONSTRAINT_FOREIGNKEY":
            raise
    with connection.transaction():
        connection.execute("PRAGMA defer_foreign_keys = ON")
        return connection.executemany(insert, rows).rowcount


def _names_in(file: CsvFile) -> list[str]:
    """Return the header's names, with generated ones for those that are missing or repeated."""
    names: dict[str, str] = {}
    for place, written in enumerate(file.header):
        name = file.first_bare[place].strip() or (written or "")
        while not name.strip() or fold(name) in names:
            name = f"{name.strip() or 'column'}_{place + 1}"
        names[fold(name)] = name
    return list(names.values())


def _named_columns(file: CsvFile, known: list[Column], table: str) -> list[Column]:
    by_name = {column.name.casefold(): column for column in known}
    by_name |= {column.name: column for column in known}  # SQLite tells É from é
    columns: list[Column] = []
    for name, written in zip(_names_in(file), file.header, strict=True):
        column = by_name.get(name) or by_name.get(name.strip().casefold())
        if column is None or column in columns:
            names = ", ".join(candidate.name for candidate in known)
            problem = f"{table} has no column {name[:100]!r}. Its columns are {names}"
            if not written:
                problem = f"column {len(columns) + 1} has no name, like the index of R or pandas"
            elif column or name.strip() != written.strip():
                problem = f"the header has the name {written.strip()!r} twice"
            advice = "To go by position, give --skip and the number of rows before the data"
            raise file.error(file.first_line, f"{problem}. {TITLE_ADVICE}. {advice}")
        columns.append(column)
    return columns


def _new_columns(file: CsvFile) -> list[Column]:
    """Return the columns for a new table. Raise DataError if the header seems to be a title."""
    if len(file.columns) == 1:
        fields = file.first_bare if file.options.separator else file.bare_columns[0]
        if other := re.search(r"[,;\t|]", "".join(filter(None, fields))):
            problem = f"the header has one column, but the file has a {other[0]!r}"
            raise file.error(file.first_line, f"{problem}. State the .separator. {TITLE_ADVICE}")
    elif file.options.skip != 0 and (position := _find_second_header(file)) is not None:
        remedy = "create the table first" if file.options.skip else "give --skip 0"
        problem = f"this row looks like a header. {TITLE_ADVICE}. If not, {remedy}"
        if not all(file.header) or any(fields[position] for fields in file.bare_columns):
            raise file.error(file.line_of(position), problem)
        file.notes.append(f"line {file.line_of(position)} looks like a header. {TITLE_ADVICE}")

    # A program that puts quotes around all names also tells text from numbers that way.
    return [Column(name, "TEXT" if any(file.first_bare) else "") for name in _names_in(file)]


def _find_second_header(file: CsvFile) -> int | None:
    """Return the position of a row that seems to name the columns better than the header does."""
    rows = list(islice(zip(*file.columns, strict=True), 1000))
    is_filled = any if file.header[-1] else all  # a title may have several short rows
    position = next((at for at, row in enumerate(rows) if is_filled(row)), 0)
    tops = [field or "" for field in rows[position]] if rows else []
    has_only_words = bool(tops) and not any(re.match(r"\W*(\d|$|inf$|X')", top) for top in tops)
    if file.header[0] and not any(file.header[1:]):
        return position if has_only_words or len(tops) > 2 else None
    for place, top in enumerate(tops):
        if has_only_words and file.options.null_value not in tops and not _NO_NAME.fullmatch(top):
            below = [field for row in rows[position + 1 :] if (field := row[place])]
            if below and all(re.fullmatch(r" *[+-]?\d+([.,]\d{3})*([.,]\d+)? *", f) for f in below):
                return position
    return None


def _placeholder(column: Column) -> str:
    """Return the SQL for a NOT NULL column's value, which replaces NULL if that is possible."""
    choices = ["''"] if column.affinity == "TEXT" else []
    match column.default:
        case tree.Literal(value=str(text)):  # a name here is text too
            choices.insert(0, quote_string(text))
        case tree.Expression(start=start, stop=stop) if column.default_sql:
            choices.insert(0, column.default_sql[start:stop])
    return f"coalesce(?, {', '.join(choices)})" if choices else "?"


def _locate(connection: Connection, error: Error, name: str, sql: str, values: Columns) -> Place:
    """Return the place of `error`. Its text is empty if `error` already names the columns."""
    schema = connection._run(visible_schema(connection._session))
    table = schema.table(name) if schema else None
    if schema and table and error.sqlite_errorname == "SQLITE_CONSTRAINT_FOREIGNKEY":
        return _find_orphan(connection, schema, table, values)  # only a commit checks some keys

    is_wrong_rowid = error.sqlite_errorname == "SQLITE_MISMATCH"
    names = [column.name for column in table.primary_key] if table and is_wrong_rowid else []
    for label, check in pairwise(table.definition.walk(tree.Constraint) if table else ()):
        if isinstance(label, tree.ConstraintName) and str(error).endswith(f": {label.name.text}"):
            names = sorted({reference.name.text for reference in check.walk(tree.Reference)})
    position = _bisect(connection, str(error), sql, list(zip(*values.values(), strict=True)))
    return position, f" for {', '.join(names)}" if names else ""


def _find_orphan(connection: Connection, schema: Schema, table: Table, values: Columns) -> Place:
    for key in table.foreign_keys:
        parent = schema.table(key.parent) or table  # without a parent, the INSERT fails earlier
        names = key.parent_columns or [fold(column.name) for column in parent.primary_key]
        keys = list(zip(*(values.get(name, ()) for name in key.columns), strict=False))
        own = set(zip(*(values.get(name, ()) for name in names if parent is table), strict=False))
        equal = (f"{quote_name(name)} = given.column{place}" for place, name in enumerate(names, 2))
        lookup = f"SELECT 1 FROM {quote_name(parent.name)} WHERE {' AND '.join(equal)}"
        distinct = (row for row in dict.fromkeys(keys) if None not in row and row not in own)
        for part in batched(distinct, 500, strict=False):
            rows = ", ".join(f"({index}{', ?' * len(names)})" for index in range(len(part)))
            query = f"SELECT column1 FROM (VALUES {rows}) AS given WHERE NOT EXISTS ({lookup})"
            for (index,) in connection.execute(f"{query} LIMIT 1", list(chain(*part))):
                return keys.index(part[index]), f" for {', '.join(key.columns)}"
    return None, ""


def _bisect(connection: Connection, message: str, insert: str, rows: list[Any]) -> int | None:
    good, bad = 0, len(rows) + 1  # numbers of rows that can and cannot be inserted
    is_same = False  # another error must not lend its line to `message`
    defers_keys = not connection.in_transaction
    while bad - good > 1:
        with connection.transaction(force_rollback=True):
            if defers_keys:
                connection.execute("PRAGMA defer_foreign_keys = ON")
            connection.executemany(insert, rows[:good])
            while bad - good > 1 and connection._session.has_usable_transaction:  # see ON CONFLICT
                middle = (good + bad) // 2
                try:
                    connection.executemany(insert, rows[good:middle])
                    good = middle
                except (IntegrityError, NotSupportedError) as error:
                    bad = middle
                    is_same = str(error) == message
    return good if is_same else None
