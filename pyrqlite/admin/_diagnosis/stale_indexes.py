"""Report triggers on shadow tables, and full-text indexes that do not match their rows.

SQLite's check of an index is a write, and from rqlite 10.4 a node exits when a logged write meets
corruption. So the indexes are examined in a copy of the database.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from typing import BinaryIO

from pyrqlite._plan.fatal_codes.indexes import Index, full_text_of, indexes_of
from pyrqlite._sql.identifiers import quote_name
from pyrqlite._sql.schema import Schema
from pyrqlite.admin._backup.file_access import temporary_file
from pyrqlite.admin._diagnosis.findings import Finding, abbreviate
from pyrqlite.errors import Error


def find_stale_indexes(
    schema: Schema | None, copy_to: Callable[[BinaryIO], object] | None
) -> Iterator[Finding]:
    """Yield the findings. Without `copy_to`, which writes the copy, examine only the triggers."""
    for name, index in indexes_of(schema).items():
        for suffix in sorted(index.suffixes):
            for trigger in schema.triggers_on(f"{name}_{suffix}") if schema else ():
                yield Finding(
                    "shadow-trigger",
                    f"The trigger {trigger.name} is on {trigger.table}, in which the virtual table "
                    f"{name} stores its data. From rqlite 10.4, a write to {name} can then stop "
                    "every node.",
                    f"Execute `DROP TRIGGER {quote_name(trigger.name)}`.",
                )

    # FTS4 can check an index only against its content.
    indexes = [
        index
        for index in full_text_of(schema).values()
        if index.module == "fts5" or index.options.get("content") != ""
    ]
    if not indexes or copy_to is None:
        return

    try:
        with temporary_file() as copy:
            copy_to(copy)
            copy.flush()
            yield from _examine(copy.name, indexes)
    except (Error, OSError) as error:
        yield Finding(
            "no-backup",
            f"The full-text indexes were not examined, because the backup failed: {error}.",
            "Run `pyrqlite check`. It needs the permission `backup`, and temporary disk space for "
            "a copy of the database.",
            is_error=False,
        )


def _examine(path: str, indexes: Iterable[Index]) -> Iterator[Finding]:
    import apsw

    unchecked = []
    with closing(apsw.Connection(path)) as database:
        for index in indexes:
            name = quote_name(index.name)
            sql = f"INSERT INTO {name} ({name}) VALUES ('integrity-check')"
            if index.module == "fts5":  # without the rank, FTS5 does not read external content
                sql = f"INSERT INTO {name} ({name}, rank) VALUES ('integrity-check', 1)"

            try:
                database.execute(sql)
            except apsw.CorruptError:
                yield _describe(index)
            except apsw.Error as error:  # a tokenizer or function may exist only on the server
                unchecked.append(f"{index.name} ({error})")

    if unchecked:
        yield Finding(
            "full-text",
            f"These full-text indexes cannot be examined on this machine: {abbreviate(unchecked)}.",
            "Examine them in a backup, with the nodes' extensions loaded: see \"Repair a full-text "
            'index" in the manual.',
            is_error=False,
        )


def _describe(index: Index) -> Finding:
    problem = f"The full-text index {index.name} does not match its rows, so searches can be wrong."
    if index.module == "fts5":
        problem += (
            " Writes to such a row can fail. From rqlite 10.4, they can stop every node if another "
            "program sends them."
        )

    name = quote_name(index.name)
    if index.options.get("content") == "":
        repair = f"Execute `INSERT INTO {name} ({name}) VALUES ('delete-all')`, and index the rows again."
    else:
        repair = f"Execute `INSERT INTO {name} ({name}) VALUES ('rebuild')`."
    repair += ' To keep it in step, see "Repair a full-text index" in the manual.'
    return Finding("full-text", problem, repair, is_error=index.module == "fts5")
