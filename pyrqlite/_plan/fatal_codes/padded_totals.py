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

from collections.abc import Sequence, Set
from functools import lru_cache
from typing import NamedTuple

from pyrqlite._plan.binding.column_values import names_in
from pyrqlite._plan.binding.statement_shape import dropped_table
from pyrqlite._plan.binding.used_tables import reach, relations_in, used_tables
from pyrqlite._plan.fatal_codes.indexes import Index, indexes_of
from pyrqlite._sql import tree
from pyrqlite._sql.schema import INTERNAL_PREFIX, ROWID_NAMES, Schema
from pyrqlite._sql.statement import Statement, StatementKind
from pyrqlite.errors import NotSupportedError

type _Nodes = Sequence[tree.AstNode]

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

    needed: frozenset[Index] = frozenset()  # it may remove entries from these indexes
    shares: bool = False  # it may have the same pads as the statements around it


class Padding(NamedTuple):
    """The pads of a request, as of one statement."""

    statements: Sequence[str] = ()  # to run before that statement
    padded: frozenset[Index] = frozenset()
    shares: bool = False

    @property
    def closing(self) -> list[str]:
        """The statements to run after the request's last write."""
        return [_subtract(index) for index in sorted(self.padded)]

    def next(self, use: PadUse) -> Padding:
        """Return the pads for the next statement."""
        if not (self.padded or use.needed):
            return UNPADDED

        kept = self.padded if self.shares and use.shares else frozenset()
        statements = [_subtract(index) for index in sorted(self.padded - kept)]
        statements += [_add(index) for index in sorted(use.needed - kept)]
        return Padding(statements, kept | use.needed, use.shares)


NO_PAD = PadUse()
UNPADDED = Padding()


def pad_use(statement: Statement, schema: Schema | None, added: _Nodes = ()) -> PadUse:
    """Return what a statement needs of the pads. Refuse one that would see its own pad.

    `added` has the triggers and views that it may run, if `schema` does not show them.
    """
    indexes = {name: index for name, index in indexes_of(schema).items() if _subtracts(index)}
    uses_rows = statement.is_dml or statement.kind is StatementKind.READ
    # The cascades of DROP TABLE can fire triggers.
    if schema is None or not indexes or not (uses_rows or dropped_table(statement)):
        return NO_PAD

    nodes = [statement.tree, *reach(statement, schema).definitions, *added]
    removed = set()
    commanded: set[str] = set()
    for part in (part for node in nodes for part in node.walk(tree.AstNode)):
        match part:
            case tree.Unknown():
                removed |= names_in(part)
            case tree.Update(target=target) | tree.Delete(target=target):
                removed.add(target.name.folded)
            case tree.Insert(target=target, columns=tree.NameList(folded=names), commands=[_, *_]):
                is_delete = not set(names).isdisjoint(ROWID_NAMES)  # no other command takes a rowid
                (removed if is_delete else commanded).add(target.name.folded)

    ranked = _ranked(statement, schema, nodes, added) & indexes.keys()
    if both := removed & ranked:
        raise NotSupportedError(
            f"one statement cannot both rank a search of {min(both)} and remove entries from it: "
            "run the search as a query, and bind its results"
        )

    reads_totals = any(f"{name}_data" in relations_in(statement.tree) for name in indexes)
    shares = uses_rows and not (ranked or reads_totals or commanded & indexes.keys())
    return PadUse(frozenset(indexes[name] for name in removed if name in indexes), shares)


def keeping_changes(statements: Sequence[str], *, is_last: bool = True) -> Sequence[str]:
    """Make the steps of `Padding` leave `changes()` as it is.

    Creating the table for this makes FTS5 write its pending entries, which itself sets `changes()`.
    So the steps before a write can leave the table for those after it.
    """
    drop = [f"DROP TABLE {_SAVED}"] if is_last else []
    return [_SAVE_CHANGES, *statements, _RESTORE_CHANGES, *drop] if statements else ()


def _subtracts(index: Index) -> bool:
    """Return whether removing an entry subtracts the length of a text that may be the wrong one."""
    is_exact = index.options.get("contentless_delete") == "1"
    return index.module == "fts5" and index.is_loose and not is_exact


def _ranked(statement: Statement, schema: Schema, nodes: _Nodes, added: _Nodes) -> Set[str]:
    """Return the tables whose totals a statement may read."""
    searched = {table.name.folded for node in nodes for table in node.walk(tree.TableRef)}
    ranked = set()
    for call in (call for node in nodes for call in node.walk(tree.FunctionCall)):
        if call.function == "bm25":
            ranked |= names_in(call) & searched or searched
    if not any("rank" in names_in(node) for node in nodes):
        return ranked

    # The application's tables can have a column of that name, so ask SQLite where possible.
    used = used_tables(statement, schema)
    if used is None or any("rank" in names_in(node) for node in added):
        return searched
    return ranked | {table for table, column in used.reported_columns if column == "rank"}


@lru_cache(64)
def _add(index: Index) -> str:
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
def _subtract(index: Index) -> str:
    """Return SQL that removes the 88 of each total, and the bytes 80 that follow it."""
    is_wrong = "substr(block, 7 * key + 1, 1) != x'88'"
    if "docsize" in index.suffixes:  # an UPDATE of an index that was never filled leaves this state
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


def _update(index: Index, record: str, condition: str) -> str:
    return f"{_FLUSH}; UPDATE {index.shadow('data')} SET block = {record} WHERE {condition}"
