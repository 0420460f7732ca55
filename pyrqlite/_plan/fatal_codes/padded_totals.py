"""Keep a write to a stale FTS5 index from returning SQLITE_CORRUPT.

FTS5 keeps the number of rows, and of tokens in each column, as varints in row 1 of its `_data` table.
It reports corruption if removing an entry makes one of these totals negative. A request therefore
adds a large *pad* to them before such writes. It subtracts the pad afterwards, which fails with an
ordinary error if a total is then negative.

| rule | without it |
|---|---|
| Both steps begin with a savepoint | FTS5 would overwrite them with the totals that it has in memory |
| The pad ends before DDL | its table could be gone |
| It ends before a statement that ranks | the ranks would be wrong |
| It ends before a command such as 'rebuild' | later writes would count on a pad that is gone |
| Subtracting does nothing without a pad | it would fail after such a command in a trigger |
| The varints get their shortest form again | the record would differ from a file's |
"""

from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import NamedTuple

from pyrqlite._plan.binding.column_values import names_in
from pyrqlite._plan.binding.statement_shape import dropped_table
from pyrqlite._plan.binding.used_tables import reach, read_columns
from pyrqlite._plan.determinism.script_definitions import ScriptDefinitions
from pyrqlite._plan.fatal_codes.indexes import LooseIndex, indexes_of
from pyrqlite._sql import tree
from pyrqlite._sql.schema import INTERNAL_PREFIX, ROWID_NAMES, Schema
from pyrqlite._sql.statement import Statement, StatementKind
from pyrqlite.errors import NotSupportedError

_FLUSH = f"SAVEPOINT {INTERNAL_PREFIX}pad; RELEASE {INTERNAL_PREFIX}pad"
# The pad is 2^45. Every padded total then has seven bytes, and begins with 88 unless it is negative.
_PADDED_ZERO = "88808080808000"
_IS_PADDED = f"hex(block) GLOB '8[78]{'[89A-F]?' * 5}*'"

_SAVED = f"temp.{INTERNAL_PREFIX}changes"
# Only a write can set `changes()`, so the second one changes as many rows as the first has noted.
_SAVE_CHANGES = (
    f"CREATE TABLE IF NOT EXISTS {_SAVED} (id PRIMARY KEY, n) WITHOUT ROWID;"
    f" REPLACE INTO {_SAVED} VALUES (0, changes())"
)
_RESTORE_CHANGES = (
    f"WITH RECURSIVE r(i) AS (SELECT n FROM {_SAVED} WHERE n UNION ALL SELECT i - 1 FROM r"
    f" WHERE i > 1) REPLACE INTO {_SAVED} SELECT 0, 0 FROM r"
)


class PadUse(NamedTuple):
    """What a statement needs of the pads."""

    needed: frozenset[LooseIndex]  # it may remove entries from these indexes
    ended: frozenset[LooseIndex]  # their pads must not outlast the statements before it, or itself


class Padding(NamedTuple):
    """The pads of a request, as of one statement."""

    statements: Sequence[str] = ()  # to run before that statement
    padded: frozenset[LooseIndex] = frozenset()
    lasting: frozenset[LooseIndex] = frozenset()  # the next statement may use these pads too

    @property
    def closing(self) -> list[str]:
        """The statements to run after the request's last write."""
        return [_subtract(index) for index in sorted(self.padded)]

    def next(self, use: PadUse | None) -> Padding:
        """Return the pads for the next statement. None ends them all."""
        if use is None:
            return Padding(self.closing) if self.padded else UNPADDED

        kept = self.lasting - use.ended
        statements = [_subtract(index) for index in sorted(self.padded - kept)]
        statements += [_add(index) for index in sorted(use.needed - kept)]
        padded = kept | use.needed
        return Padding(statements, padded, padded - use.ended)


UNPADDED = Padding()


def pad_use(
    statement: Statement, schema: Schema | None, added: Sequence[tree.AstNode] = ()
) -> PadUse | None:
    """Return what a statement needs of the pads, or None if it is best run without any.

    `added` lists the triggers and views that it may run, and that `schema` does not show. Raises
    NotSupportedError if it both needs a pad and would see it.
    """
    loose = indexes_of(schema).loose
    indexes = {name: index for name, index in loose.items() if index.subtracts}
    is_drop = bool(dropped_table(statement))  # its cascades can fire triggers
    uses_rows = statement.is_dml or statement.kind is StatementKind.READ
    if schema is None or not indexes or not (uses_rows or is_drop):
        return None

    nodes = [statement.tree, *reach(statement, schema).definitions, *added]
    removed = indexes.keys() & {name for node in nodes for name in _removed_from(node)}
    ranked = _ranked(statement, schema, nodes, added)
    if both := removed & ranked:
        raise NotSupportedError(
            f"one statement cannot both rank a search of {min(both)} and remove entries from it: "
            "run the search as a query, and bind its results"
        )

    ended = ranked | {name for node in nodes for name in _commanded(node)}
    read = {table.name.folded for table in statement.tree.walk(tree.TableRef)}
    ended |= {name for name in indexes if is_drop or f"{name}_data" in read}
    return PadUse(
        frozenset(indexes[name] for name in removed),
        frozenset(indexes[name] for name in ended if name in indexes),
    )


def may_rank(write: Statement, definitions: ScriptDefinitions) -> bool:
    """Return whether a write after DDL may rank a search. Outdated triggers could get it refused."""
    loose = indexes_of(definitions.stored).loose
    nodes = [write.tree, *definitions.changed_code(write)] if loose else []
    read = (table.name.folded for node in nodes for table in node.walk(tree.TableRef))
    if loose.keys().isdisjoint(read):
        return False
    return any(names_in(node) & {"rank", "bm25"} for node in nodes)


def keeping_changes(statements: Sequence[str], *, is_last: bool = True) -> Sequence[str]:
    """Make the steps of `Padding` leave `changes()` as it is.

    Creating the table for this makes FTS5 write its pending entries, which itself sets `changes()`.
    So the steps before a write can leave the table for those after it.
    """
    drop = [f"DROP TABLE {_SAVED}"] if is_last else []
    return [_SAVE_CHANGES, *statements, _RESTORE_CHANGES, *drop] if statements else ()


def _removed_from(node: tree.AstNode) -> Iterator[str]:
    """Yield the tables that lose entries if they are indexes. Only 'delete' takes a rowid."""
    if isinstance(node, tree.Unknown):
        yield from names_in(node)
    for write in node.walk(tree.AstNode):
        if isinstance(write, tree.Update | tree.Delete):
            yield write.target.name.folded
        elif isinstance(write, tree.Insert) and write.commands and _has_rowid(write):
            yield write.target.name.folded


def _commanded(node: tree.AstNode) -> Iterator[str]:
    """Yield the tables that get another command, which may compute their totals again."""
    for insert in node.walk(tree.Insert):
        if insert.commands and not _has_rowid(insert):
            yield insert.target.name.folded


def _has_rowid(insert: tree.Insert) -> bool:
    return insert.columns is not None and any(name in ROWID_NAMES for name in insert.columns.folded)


def _ranked(
    statement: Statement,
    schema: Schema,
    nodes: Sequence[tree.AstNode],
    added: Sequence[tree.AstNode],
) -> set[str]:
    """Return the tables whose totals a statement may read."""
    searched = {table.name.folded for node in nodes for table in node.walk(tree.TableRef)}
    ranked = set()
    for node in nodes:
        for call in node.walk(tree.FunctionCall):
            if call.function == "bm25":
                ranked |= names_in(call) & schema.tables.keys() or searched

    with_rank = [node for node in nodes if "rank" in names_in(node)]
    if not with_rank:
        return ranked

    # The application's tables can have a column of that name, so ask SQLite where possible.
    columns = read_columns(statement, schema, with_triggers=True)
    ranked |= {table for table, column in columns or () if column == "rank"}
    for node in with_rank:
        if columns is None or node in added:
            ranked |= {table.name.folded for table in node.walk(tree.TableRef)}
    return ranked


@lru_cache(64)
def _add(index: LooseIndex) -> str:
    """Return SQL that puts the pad's leading bytes before each varint, such as 05 or 8105."""
    # A byte under 80 ends a varint. One of over six bytes is a total that is already negative.
    by_length = " ".join(
        f"WHEN substr(block, key + {length}, 1) < x'80' THEN '{_PADDED_ZERO[: 14 - 2 * length]}'"
        for length in range(1, 7)
    )
    is_inside = "key AND substr(block, key, 1) > x'7F'"
    prefix = f"CASE WHEN {is_inside} THEN '' {by_length} ELSE {index.fail} END"
    padded = _joined(f"{prefix} || hex(substr(block, key + 1, 1))", "length(block)")

    zeros = _PADDED_ZERO * (len(index.columns) + 1)  # a new index has an empty record
    return _update(index, f"iif(length(block), {padded}, x'{zeros}')", "id = 1")


@lru_cache(64)
def _subtract(index: LooseIndex) -> str:
    """Return SQL that removes the 88 of each total, and the bytes 80 that follow it."""
    is_wrong = "substr(block, 7 * key + 1, 1) != x'88'"
    if index.has_sizes:  # an UPDATE of an index that was never filled leaves this state
        has_no_rows = f"substr(block, 1, 7) = x'{_PADDED_ZERO}'"
        is_wrong += f" OR {has_no_rows} AND EXISTS (SELECT 1 FROM {index.shadow('docsize')})"

    digits = "hex(substr(block, 7 * key + 2, 6))"
    shortest = f"replace(ltrim(replace({digits}, '80', 'x'), 'x'), 'x', '80')"
    total = f"iif({is_wrong}, {index.fail}, {shortest})"
    return _update(index, _joined(total, "length(block) / 7"), f"id = 1 AND {_IS_PADDED}")


def _joined(part: str, count: str) -> str:
    """Return SQL for a blob that joins the hex digits `part`, for each `key` below `count`."""
    # A recursive CTE would cost the nodes three times as much.
    keys = f"temp.json_each('[' || replace(hex(zeroblob({count} - 1)), '00', '0,') || '0]')"
    return f"(SELECT unhex(group_concat({part}, '')) FROM {keys})"


def _update(index: LooseIndex, record: str, condition: str) -> str:
    return f"{_FLUSH}; UPDATE {index.shadow('data')} SET block = {record} WHERE {condition}"
