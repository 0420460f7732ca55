"""The queries that describe a schema, and the model that their answers give."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from itertools import starmap
from typing import Any

from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import (
    INTERNAL_PREFIX,
    Column,
    Index,
    Schema,
    SchemaObject,
    Table,
    Trigger,
    View,
)

# The bytes of the definitions of the user's tables. A node makes sqlite_stat1 when it likes.
SIZE_OF_TABLES = (
    "SELECT coalesce(sum(length(CAST(sql AS BLOB))), 0) FROM main.sqlite_schema"
    f" WHERE type = 'table' AND name NOT GLOB 'sqlite_*' AND name NOT GLOB '{INTERNAL_PREFIX}*'"
)
# One JSON text each. The first has to stay the first: it makes a connection with an old schema load the new one.
# The pragmas leave out virtual tables and views, because a broken one would fail them all.
SCHEMA_QUERIES: tuple[str, ...] = (
    "SELECT json_group_array(json_array(type, name, tbl_name, sql, rowid)) FROM main.sqlite_schema",
    f"SELECT json_array(schema_version, foreign_keys, ({SIZE_OF_TABLES}))"
    " FROM pragma_schema_version, pragma_foreign_keys",
    "SELECT json_group_array(json_array(name, type, wr, strict, char(228) = char(196) COLLATE NOCASE))"
    " FROM pragma_table_list WHERE schema = 'main'",
    'SELECT json_group_array(json_array(t.name, c.cid, c.name, c.type, c."notnull", c.dflt_value, c.pk,'
    " c.hidden)) FROM pragma_table_list AS t, pragma_table_xinfo(t.name, 'main') AS c"
    " WHERE t.schema = 'main' AND t.type = 'table'",
    'SELECT json_group_array(json_array(t.name, i.name, i."unique", i.origin, i.partial, c.seqno, c.cid,'
    " c.name, c.coll)) FROM pragma_table_list AS t, pragma_index_list(t.name, 'main') AS i,"
    " pragma_index_xinfo(i.name, 'main') AS c WHERE t.schema = 'main' AND t.type = 'table' AND c.key",
)


def objects_in(answer: str) -> dict[str, Sequence[SchemaObject]]:
    """Return the objects in an answer to the first of SCHEMA_QUERIES. A table or view comes before what it has."""
    found: dict[str, list[SchemaObject]] = {}
    for each in sorted(starmap(SchemaObject, json.loads(answer)), key=_order):
        found.setdefault(fold(each.table), []).append(each)
    return {**found}


def _order(found: SchemaObject) -> tuple[int, int]:
    """Sort as VACUUM does, so that all nodes agree."""
    return {"table": 0, "view": 0, "index": 1}.get(found.kind, 2), found.place


def schema_from_rows(
    answers: Sequence[str], previous: Schema | None = None, kept: Iterable[str] = ()
) -> Schema:
    """Return the schema that the answers to SCHEMA_QUERIES describe, one text for each.

    The answers may leave out the tables and views that are `kept` from the `previous` schema. All that has not
    changed is shared with that, so it is not parsed again. If nothing has changed, return that object.
    """
    old = previous or Schema(0, False, {}, {}, {})
    [version, enforces, size], listed, columns, indexes = map(json.loads, answers[1:])
    objects = {name: old.objects[name] for name in kept}
    tables = {name: old.tables[name] for name in objects if name in old.tables}
    objects |= (given := objects_in(answers[0]))
    same = {name for name, own in objects.items() if own == old.objects.get(name)}
    views = {name: each for name, each in old.views.items() if name in same}
    triggers = {name: each for name, each in old.triggers.items() if name in same}
    tracked = {name: each for name, each in old.tracked.items() if name in same}
    texts = {
        each.name: each.sql or ""
        for own in given.values()
        for each in own
        if each.kind != "trigger"
    }
    for name, own in given.items():
        for each in () if name in same else own:
            if each.kind == "trigger" and each.name.startswith(INTERNAL_PREFIX):
                tracked[name] = {**tracked.get(name, {}), each.name: each.sql or ""}
            elif each.kind == "trigger":
                trigger = Trigger(each.name, each.table, each.sql or "")
                triggers[name] = [*triggers.get(name, ()), trigger]
            elif each.kind == "view":
                views[name] = View(each.name, each.sql or "")
    columns_of, indexes_of = _columns(columns), _indexes(indexes, texts)
    for name, kind, without_rowid, strict, has_other_nocase in listed:
        folded = fold(name)
        known = old.tables.get(folded)
        is_known = folded in same or folded not in objects  # sqlite_schema has no row
        if known and is_known and (known.kind, known.has_other_nocase) == (kind, has_other_nocase):
            tables[folded] = known
        elif kind != "view":
            tables[folded] = Table(
                name,
                kind,
                texts.get(name, ""),
                bool(without_rowid),
                bool(strict),
                tuple(columns_of.get(name, ())),
                tuple(indexes_of.get(name, ())),
                tuple(triggers.get(folded, ())),
                bool(has_other_nocase),
            )
    is_same = len(same) == len(objects) == len(old.objects) and tables == old.tables
    if previous and is_same and (version, enforces) == (old.version, old.enforces_foreign_keys):
        return previous
    return Schema(version, bool(enforces), tables, views, triggers, tracked, objects, size)


def _columns(rows: Iterable[list[Any]]) -> dict[str, list[Column]]:
    found: dict[str, list[Column]] = {}
    for table, _, name, declared_type, not_null, default, key, hidden in sorted(rows):
        column = Column(name, declared_type or "", bool(not_null), default, key, hidden)
        found.setdefault(table, []).append(column)
    return found


def _indexes(rows: Iterable[Sequence[Any]], texts: Mapping[str, str]) -> dict[str, list[Index]]:
    keys: dict[tuple[Any, ...], list[tuple[int, str | None, str]]] = {}
    for *head, place, _, column, collation in rows:
        keys.setdefault(tuple(head), []).append((place, column, collation))
    found: dict[str, list[Index]] = {}
    for (table, name, unique, origin, partial), key in keys.items():
        _, columns, collations = zip(*sorted(key), strict=True)
        sql = texts.get(name, "")
        index = Index(name, bool(unique), origin, bool(partial), columns, collations, sql)
        found.setdefault(table, []).append(index)
    return found
