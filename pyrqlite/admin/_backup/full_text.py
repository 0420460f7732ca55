"""Find the full-text indexes that do not match their rows, in a copy of the database.

SQLite treats such an index as corrupt, and from rqlite 10.4 a node exits when a logged write meets
corruption. SQLite's check of an index is itself a write, so it must never be sent to a cluster.
"""

from collections.abc import Iterable, Mapping
from contextlib import closing
from typing import NamedTuple

from pyrqlite._plan.fatal_codes.indexes import Index, indexes_of
from pyrqlite._sql.identifiers import quote_name
from pyrqlite._sql.schema import Schema


class StaleIndex(NamedTuple):
    """An index that does not match its rows, or is otherwise unsafe. `problem` and `repair` are sentences."""

    problem: str
    repair: str
    can_stop_nodes: bool


def full_text_indexes(indexes: Mapping[str, Index]) -> list[Index]:
    """Return the indexes that can be examined. FTS4 can check one only against its content."""
    full_text = (index for index in indexes.values() if index.is_full_text)
    return [index for index in full_text if index.module == "fts5" or not _is_contentless(index)]


def _is_contentless(index: Index) -> bool:
    return index.options.get("content") == ""


def examine_indexes(path: str, indexes: Iterable[Index]) -> tuple[list[StaleIndex], list[str]]:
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
            if index.module == "fts5":  # without the rank, FTS5 does not read external content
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
            f"The trigger {trigger.name} is on {trigger.table}, in which the virtual table {name} "
            f"stores its data. From rqlite 10.4, a write to {name} can then stop every node.",
            f"Execute `DROP TRIGGER {quote_name(trigger.name)}`.",
            can_stop_nodes=True,
        )
        for name, index in indexes_of(schema).items()
        for suffix in sorted(index.suffixes)
        for trigger in schema.triggers_on(f"{name}_{suffix}")
    ]


def _describe(index: Index) -> StaleIndex:
    problem = f"The full-text index {index.name} does not match its rows, so searches can be wrong."
    if index.module == "fts5":
        problem += (
            " Writes to such a row can fail. From rqlite 10.4, they can stop every node if another "
            "program sends them."
        )

    name = quote_name(index.name)
    if _is_contentless(index):
        repair = f"Execute `INSERT INTO {name} ({name}) VALUES ('delete-all')`, and index the rows again."
    else:
        repair = f"Execute `INSERT INTO {name} ({name}) VALUES ('rebuild')`."
    repair += ' To keep it in step, see "Repair a full-text index" in the manual.'
    return StaleIndex(problem, repair, index.module == "fts5")
