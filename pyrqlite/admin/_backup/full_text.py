"""Find the full-text indexes that do not match their rows, in a copy of the database.

SQLite treats such an index as corrupt, and from rqlite 10.4 a node exits when a logged write meets
corruption. SQLite's check of an index is itself a write, so it must never be sent to a cluster.
"""

import re
from collections.abc import Iterable, Sequence
from contextlib import closing
from typing import Any, NamedTuple

from pyrqlite._plan.fatal_codes.indexes import indexes_of
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import quote_name
from pyrqlite._sql.schema import Schema, Table

VIRTUAL_TABLES = "SELECT name, sql FROM main.sqlite_schema WHERE sql LIKE 'CREATE VIRTUAL %'"
_CONTENTLESS = re.compile(r"""[(,]\s*content\s*=\s*(''|""|\[])?\s*[,)]""", re.IGNORECASE)


class FullTextIndex(NamedTuple):
    name: str
    is_fts5: bool
    is_contentless: bool


class StaleIndex(NamedTuple):
    """An index that does not match its rows, or is otherwise unsafe. `problem` and `repair` are sentences."""

    problem: str
    repair: str
    can_stop_nodes: bool


def full_text_indexes(definitions: Iterable[Sequence[Any]]) -> list[FullTextIndex]:
    """Return the full-text indexes among the names and definitions of virtual tables."""
    indexes = []
    for name, sql in definitions:
        definition = Table(name, "virtual", sql).definition
        if not isinstance(definition, tree.CreateVirtualTable):
            continue

        module = definition.module.folded
        is_contentless = bool(_CONTENTLESS.search(sql))
        # FTS4 can check an index only against its content.
        if module == "fts5" or (module in ("fts3", "fts4") and not is_contentless):
            indexes.append(FullTextIndex(name, module == "fts5", is_contentless))
    return indexes


def examine_indexes(
    path: str, indexes: Iterable[FullTextIndex]
) -> tuple[list[StaleIndex], list[str]]:
    """Check the indexes in a temporary file.

    Return the stale ones, and the name and reason for each one that could not be checked.
    """
    import apsw

    stale = []
    unchecked = []
    with closing(apsw.Connection(path)) as database:
        for index in indexes:
            name = quote_name(index.name)
            sql = f"INSERT INTO {name} ({name}) VALUES ('integrity-check')"
            if index.is_fts5:  # without the rank, FTS5 does not read external content
                sql = f"INSERT INTO {name} ({name}, rank) VALUES ('integrity-check', 1)"

            try:
                database.execute(sql)
            except apsw.CorruptError:
                stale.append(_describe(index))
            except apsw.Error as error:  # a tokenizer or function may exist only on the server
                unchecked.append(f"{index.name} ({error})")
    return stale, unchecked


def shadow_triggers(schema: Schema) -> list[StaleIndex]:
    """Describe the triggers on the shadow tables of full-text tables and R*Trees."""
    return [
        StaleIndex(
            f"The trigger {trigger.name} is on {table}, in which the virtual table {owner} stores "
            f"its data. From rqlite 10.4, a write to {owner} can then stop every node.",
            f"Execute `DROP TRIGGER {quote_name(trigger.name)}`.",
            can_stop_nodes=True,
        )
        for table, owner in sorted(indexes_of(schema).shadows.items())
        for trigger in schema.triggers_on(table)
    ]


def _describe(index: FullTextIndex) -> StaleIndex:
    problem = f"The full-text index {index.name} does not match its rows, so searches can be wrong."
    if index.is_fts5:
        problem += (
            " Writes to such a row can fail. From rqlite 10.4, they can stop every node if another "
            "program sends them."
        )

    name = quote_name(index.name)
    if index.is_contentless:
        repair = f"Execute `INSERT INTO {name} ({name}) VALUES ('delete-all')`, and index the rows again."
    else:
        repair = f"Execute `INSERT INTO {name} ({name}) VALUES ('rebuild')`."
    repair += ' To keep it in step, see "Repair a full-text index" in the manual.'
    return StaleIndex(problem, repair, index.is_fts5)
