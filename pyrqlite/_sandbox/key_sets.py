"""Merge many lookups of one unique key into one predicate.

A batch of 1,000 rows looks up 1,000 keys in each unique index. Fetching, watching and validating
each lookup separately would cost several times as much as the write.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain

from pyrqlite._plan.conflicts.predicate import Key, KeySet, Predicate, TableLayout
from pyrqlite._plan.packing.bulk_insert import to_json
from pyrqlite._sql.identifiers import quote_name
from pyrqlite._sql.operator_chains import join_terms

MIN_KEYS = 100


def can_merge(keys: Sequence[Key]) -> bool:
    """Return whether every SQLite version reads these keys from JSON unchanged."""
    for value in chain.from_iterable(keys):
        if type(value) is str:
            if "\0" in value:
                return False
        elif type(value) not in (int, bytes) and value is not None:
            return False
    return True


def merged_predicate(layout: TableLayout, key_set: KeySet) -> Predicate:
    """Return the predicate for the rows that have any of these keys, which `can_merge` accepts."""
    identity = [quote_name(name) for name in layout.identity_columns]
    selected = ", ".join(f"t.{name}" for name in identity)

    # The cells have no affinity or collation, so they compare like parameters. CROSS JOIN keeps the
    # keys in the outer loop, even if old statistics say that the table is tiny.
    text, cells = to_json(key_set.keys, packs_reals=False)
    names = ", ".join(f"{cell} AS c{place}" for place, cell in enumerate(cells))
    terms = (f"t.{quote_name(name)} = +k.c{place}" for place, name in enumerate(key_set.columns))
    condition = (
        f"WHERE ({', '.join(identity)}) IN (SELECT {selected} "
        f"FROM (SELECT {names} FROM temp.json_each(?1)) AS k "
        f"CROSS JOIN {quote_name(layout.name)} AS t ON {join_terms(' AND ', terms)})"
    )

    return Predicate(layout.name, values=(text,), condition=condition, key_set=key_set)
