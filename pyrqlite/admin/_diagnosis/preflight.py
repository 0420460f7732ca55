"""Check a SQLite file for compatibility with a cluster before loading it."""

import shutil
from collections.abc import Iterator
from typing import NamedTuple

import apsw

from pyrqlite._plan.determinism.refusals import schema_refusals
from pyrqlite._plan.fatal_codes.indexes import full_text_of
from pyrqlite._sql.identifiers import quote_name
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.schema_queries import SCHEMA_QUERIES, schema_from_rows
from pyrqlite.admin._backup.file_access import open_database
from pyrqlite.admin._diagnosis.stale_indexes import find_stale_indexes
from pyrqlite.admin._import.standalone_file import sqlite_errors
from pyrqlite.admin._schema_needs import schema_needs
from pyrqlite.connection import Connection
from pyrqlite.errors import DatabaseError


class PreflightIssue(NamedTuple):
    """A compatibility problem to report before a load.

    `is_missing` means the server lacks a function, collation or module that the schema uses.
    """

    message: str
    is_missing: bool = False
    can_stop_nodes: bool = False


def find_concerns(path: str, connection: Connection, *, check: bool) -> list[PreflightIssue]:
    """Return the problems that the file's schema would have on this cluster.

    The checks must not load the cluster's schema. The process would learn the old version clock with
    it, and write that back after a boot.
    """
    with sqlite_errors("read the schema"), open_database(path) as database:
        rows = [database.execute(query).get for query in SCHEMA_QUERIES]
        schema = schema_from_rows(rows)

        concerns = []
        for refusal in schema_refusals(schema):
            verdict = (
                "will refuse writes because" if refusal.is_certain else "will refuse a write if"
            )
            concerns.append(PreflightIssue(f"the driver {verdict} {refusal}"))

        # The file's `quick_check` has covered the indexes that have their own content.
        is_needed = check and any(index.is_loose for index in full_text_of(schema).values())
        copy_to = (lambda copy: shutil.copyfile(path, copy.name)) if is_needed else None
        for finding in find_stale_indexes(schema, copy_to):
            message = f"{finding.problem} {finding.remedy}".removesuffix(".")
            concerns.append(PreflightIssue(message, can_stop_nodes=finding.is_error))

        children = sorted(table.name for table in schema.tables.values() if table.foreign_keys)
        if children:
            concerns += _foreign_keys(children, connection)
            concerns += _broken_foreign_keys(children, database)
        concerns += _tokenizers(schema, database)
        concerns += _missing(schema, connection)
        return concerns


def _foreign_keys(children: list[str], connection: Connection) -> Iterator[PreflightIssue]:
    is_enforced = connection.execute("PRAGMA foreign_keys").fetchall()[0][0]
    if not is_enforced:
        yield PreflightIssue(
            f"the server does not enforce the foreign keys of {abbreviate_names(children)} by "
            "default: except in Django, add foreign_keys=on to the URL if ON DELETE must work"
        )


def _broken_foreign_keys(
    children: list[str], database: apsw.Connection
) -> Iterator[PreflightIssue]:
    """Warn about foreign keys that work only while they are not enforced."""
    missing_parents = (
        'SELECT DISTINCT "table" FROM pragma_foreign_key_list(?) WHERE "table" COLLATE NOCASE'
        " NOT IN (SELECT name FROM sqlite_schema WHERE type IN ('table', 'view'))"
    )
    orphans = "SELECT DISTINCT parent FROM pragma_foreign_key_check(?)"

    for name in children:
        for (parent,) in database.execute(missing_parents, (name,)):
            yield PreflightIssue(
                f"with foreign keys on, writes to {name} will fail (no such table: {parent})"
            )

        try:
            for (parent,) in database.execute(orphans, (name,)):
                yield PreflightIssue(f"table {name} refers to rows of {parent} that do not exist")
        except apsw.SQLError as error:  # `_missing` reports unknown collations and functions
            if "foreign key mismatch" in str(error):
                yield PreflightIssue(f"with foreign keys on, writes to {name} will fail ({error})")


def _tokenizers(schema: Schema, database: apsw.Connection) -> Iterator[PreflightIssue]:
    """Warn about custom FTS tokenizers. We cannot check whether the server has them."""
    for index in full_text_of(schema).values():
        name = quote_name(index.name)
        try:
            database.execute(f"SELECT 1 FROM {name} WHERE {name} MATCH 'a' LIMIT 1").fetchall()
        except apsw.SQLError as error:
            if "tokenizer" in str(error):
                yield PreflightIssue(
                    f"table {index.name} needs an extension on each node ({error})"
                )


def _missing(schema: Schema, connection: Connection) -> Iterator[PreflightIssue]:
    for (kind, name), names in schema_needs(schema).items():
        if not _is_on_server(connection, kind, name):
            yield PreflightIssue(
                f"the server has no {kind} {name}, needed by {abbreviate_names(names)}",
                is_missing=True,
            )


def _is_on_server(connection: Connection, kind: str, name: str) -> bool:
    if kind != "collation":
        listed = f"SELECT 1 FROM pragma_{kind}_list WHERE lower(name) = ?"
        return bool(connection.execute(listed, (name,)).fetchall())

    # PRAGMA collation_list includes undefined collations that the schema mentions, so try a
    # comparison instead.
    try:
        connection.execute(f"SELECT 'a' < 'b' COLLATE {quote_name(name)}")
    except DatabaseError as error:
        if "no such collation" not in str(error):
            raise
        return False
    return True


def abbreviate_names(names: list[str]) -> str:
    """Format a list of names for a message, as in "a, b, c and 2 more"."""
    text = ", ".join(names[:3])
    if len(names) > 3:
        text += f" and {len(names) - 3} more"
    return text
