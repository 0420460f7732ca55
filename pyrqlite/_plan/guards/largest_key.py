"""Refuse the writes for which SQLite may choose a random key.

Without AUTOINCREMENT, SQLite does so once a table holds the largest possible key, and each node
would then store another one.
"""

import re
from collections.abc import Sequence
from typing import NamedTuple

from pyrqlite._plan.binding.column_values import Operand, operand_of
from pyrqlite._plan.binding.null_values import may_be_null, values_for
from pyrqlite._plan.binding.used_tables import reach
from pyrqlite._plan.keys.key_injection import LAST_KEY
from pyrqlite._protocol.error_mapping import refuse_with
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold, quote_name
from pyrqlite._sql.parameters import ParameterSets
from pyrqlite._sql.schema import ROWID_NAMES, Schema, Table, Trigger
from pyrqlite._sql.statement import Statement
from pyrqlite.errors import NotSupportedError

REACHED = (
    "is at or near the largest key, after which each node would choose another random key: pass a "
    "key, or renumber the row with the largest key"
)
# One request can count up from a key above this to the largest one.
NEAR_LAST_KEY = LAST_KEY - 2**24
# The shadow tables in which FTS, R-Tree and spellfix1 choose a rowid.
_KEY_SHADOWS = ("content", "docsize", "rowid", "vocab")


class ChosenKeys(NamedTuple):
    """The tables in which a write may leave keys to SQLite. Names are folded."""

    omitted: frozenset[str] = frozenset()  # an INSERT has no key, or spells it NULL
    nullable: frozenset[str] = frozenset()  # also where a computed key may be NULL
    # The target of an INSERT, the indexes of the parameters in its keys, and the plain keys.
    target: str = ""
    parameters: Sequence[int] = ()
    keys: Sequence[Operand] = ()
    # The tables whose keys a trigger copies from the INSERT's parameters, and their indexes.
    copied: Sequence[tuple[str, int]] = ()

    def generated(self, parameter_sets: ParameterSets) -> frozenset[str]:
        """Return the tables in which the application expects generated keys."""
        for index in self.parameters:
            if any(values[index] is None for values in parameter_sets):
                return self.omitted | {self.target}
        return self.omitted

    def possible(self, parameter_sets: ParameterSets) -> frozenset[str]:
        """Return the tables in which SQLite may choose a key.

        Raises NotSupportedError if the write itself may store the largest key first. It could
        remove that key again, and no guard runs between its rows.
        """
        tables = self.nullable
        if self.parameters:
            tables |= self.generated(parameter_sets)
        for table, index in self.copied:
            if any(values[index] is None for values in parameter_sets):
                tables |= {table}

        if self.keys and self.target in tables:
            for key in (key.value(values) for key in self.keys for values in parameter_sets):
                if is_near_last(key):
                    raise NotSupportedError(f"table {self.target} {REACHED}")
        return tables


def is_near_last(key: object) -> bool:
    """Return whether a value may be stored as a key above NEAR_LAST_KEY."""
    if isinstance(key, str):
        return key.strip().lstrip("+0").startswith(str(NEAR_LAST_KEY)[:11])
    return isinstance(key, int) and key > NEAR_LAST_KEY


def chosen_keys(statement: Statement, schema: Schema | None) -> ChosenKeys:
    """Find the INSERTs of a write and its triggers whose keys may be NULL."""
    root = statement.tree
    if schema is None or not statement.is_dml:
        return ChosenKeys()

    omitted = set()
    nullable = set()
    if isinstance(root, tree.Unknown):
        nullable = {name.folded for name in root.names if name.folded in schema.tables}

    triggers = reach(statement, schema).triggers
    rewritten = frozenset[str]().union(*(trigger.writes for trigger in triggers))
    inserts: list[tuple[tree.Insert, Trigger | None]] = [
        (each, None) for each in root.walk(tree.Insert)
    ]
    for trigger in triggers:
        inserts += [(insert, trigger) for insert in trigger.definition.walk(tree.Insert)]

    own_keys: list[tree.AstNode] = []
    copied = []
    for insert, owner in inserts:
        table = schema.table(insert.target.name.folded)
        if table is None or table.without_rowid:
            continue

        names = _key_names(table)
        keys = list(values_for(set(names), insert, table))
        literals = (literal for key in keys for literal in key.walk(tree.Literal))
        if not keys or any(literal.value is None for literal in literals):
            omitted.add(fold(table.name))

        fired_on = owner.table if owner else ""
        for key in keys:
            if not may_be_null(key, insert, schema, column=names[0], fired_on=fired_on):
                continue

            given = []
            if owner is not None and fold(fired_on) not in rewritten:
                given = _given_values(key, owner, root, schema)
            if not given:
                nullable.add(fold(table.name))
            for value in given:
                copied += [
                    (fold(table.name), mark.number - 1) for mark in value.walk(tree.Parameter)
                ]

        if insert is root:
            own_keys = keys

    target = root.target.name.folded if isinstance(root, tree.Insert) else ""
    parameters = [mark.number - 1 for key in own_keys for mark in key.walk(tree.Parameter)]
    operands = list(filter(None, map(operand_of, own_keys)))
    return ChosenKeys(
        frozenset(omitted), frozenset(omitted | nullable), target, parameters, operands, copied
    )


def _given_values(
    key: tree.AstNode, trigger: Trigger, root: tree.AstNode, schema: Schema
) -> list[tree.AstNode]:
    """Return the values of the INSERT `root` that a trigger's `new.column` stands for.

    Return [] if `key` is anything else, or if one of them may be NULL without a NULL parameter.
    """
    match key, trigger.definition, root:
        case tree.Reference(table=tree.Name(folded="new"), name=name), tree.CreateTrigger(
            event="INSERT"
        ), tree.Insert() as insert:
            table = schema.table(trigger.table)
        case _:
            return []
    if table is None:
        return []

    values = list(values_for({name.folded}, insert, table))
    if any(may_be_null(value, insert, schema, column=name.text) for value in values):
        return []
    return values


def _key_names(table: Table) -> list[str]:
    """Return the folded names under which an INSERT can supply the rowid."""
    if table.kind == "table":
        names = [fold(table.rowid_column.name)] if table.rowid_column else []
        return [*names, *filter(table.is_rowid, ROWID_NAMES), ""]

    # A column with the table's name takes a full-text command, which adds no row.
    names = [*ROWID_NAMES, "docid", fold(table.name)]
    definition = table.definition
    if isinstance(definition, tree.CreateVirtualTable) and "rtree" in definition.module.folded:
        names += [name.folded for name in definition.names[:1]]
    return names


def last_rows(name: str, schema: Schema, above: int = LAST_KEY - 1) -> str | None:
    """Return `table WHERE ...` for the keys above a value, or None if no key can be random."""
    table = schema.tables[name]
    key = table.rowid_name
    if table.kind == "virtual":
        shadows = filter(None, (schema.table(f"{name}_{suffix}") for suffix in _KEY_SHADOWS))
        table = next(shadows, table)
        key = "_rowid_"

    if key is None or table.kind == "virtual" or table.without_rowid or table.autoincrement:
        return None
    return f"{quote_name(table.name)} AS _pyrqlite_last WHERE {quote_name(key)} > {above}"


def assert_keys_left(name: str, schema: Schema) -> str | None:
    """Return a statement that fails if SQLite has run out of keys in a table, if it can."""
    cached: str | None = schema.keep(_assert_keys_left, name, schema)
    return cached


def _assert_keys_left(name: str, schema: Schema) -> str | None:
    rows = last_rows(name, schema)
    return None if rows is None else f"SELECT {key_refusal(schema.tables[name].name)} FROM {rows}"


def key_refusal(table: str) -> str:
    """Return the SQL expression that refuses a write to a table."""
    name = re.sub(r"\W", "_", table)  # the message must not contain quotes
    return refuse_with(f"table {name} {REACHED}")
