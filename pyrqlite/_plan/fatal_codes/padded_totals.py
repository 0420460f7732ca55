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
from pyrqlite._plan.binding.used_tables import reach, read_columns
from pyrqlite._plan.fatal_codes.indexes import LooseIndex, indexes_of
from pyrqlite._protocol.error_mapping import fail_as_stale
from pyrqlite._sql import tree
from pyrqlite._sql.schema import INTERNAL_PREFIX, ROWID_NAMES, Schema
from pyrqlite._sql.statement import Statement, StatementKind
from pyrqlite.errors import NotSupportedError

_FLUSH = f"SAVEPOINT {INTERNAL_PREFIX}pad; RELEASE {INTERNAL_PREFIX}pad"
_PAD = 1 << 45
# A padded total is within 2^42 of the pad, so it has 7 bytes, of which the first is 87 or 88.
_IS_PADDED = f"hex(block) GLOB '8[78]{'[89A-F]?' * 5}*'"
_BYTES = ",".join(f"x>>{shift}&127|128" for shift in range(42, 0, -7))
_HEX = f"printf('{'%02X' * 7}',{_BYTES},x&127)"
_LENGTH = "+".join(f"(x>>{shift}>0)" for shift in range(7, 49, 7))

_SAVED = f"temp.{INTERNAL_PREFIX}changes"
# Only a write can set `changes()`, so the second one changes as many rows as the first has noted.
_SAVE_CHANGES = (
    f"CREATE TABLE {_SAVED} (n PRIMARY KEY) WITHOUT ROWID; INSERT INTO {_SAVED} VALUES (changes())"
)
_RESTORE_CHANGES = (
    f"WITH RECURSIVE r(i) AS (SELECT n FROM {_SAVED} WHERE n UNION ALL SELECT i - 1 FROM r"
    f" WHERE i > 1) REPLACE INTO {_SAVED} SELECT 0 FROM r; DROP TABLE {_SAVED}"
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
    if schema is None or not indexes:
        return None

    is_query = statement.kind is StatementKind.READ
    nodes = [*reach(statement, schema).definitions, *added]
    if statement.is_dml or is_query:
        nodes.append(statement.tree)

    removed = indexes.keys() & {name for node in nodes for name in _removed_from(node)}
    if not (removed or statement.is_dml or is_query):
        return None

    ranked = _ranked(statement, schema, nodes, added)
    if both := removed & ranked:
        raise NotSupportedError(
            f"one statement cannot both rank a search of {min(both)} and remove entries from it: "
            "run the search as a query, and bind its results"
        )

    ended = ranked | {name for node in nodes for name in _commanded(node)}
    if statement.kind is StatementKind.DDL:
        ended = set(indexes)
    return PadUse(
        frozenset(indexes[name] for name in removed),
        frozenset(indexes[name] for name in ended if name in indexes),
    )


def keeping_changes(statements: Sequence[str]) -> Sequence[str]:
    """Make the steps of `Padding` leave `changes()` as it is."""
    return [_SAVE_CHANGES, *statements, _RESTORE_CHANGES] if statements else ()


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
    """Return SQL that adds the pad. A total that is already negative is an error."""
    encoded = f"iif(x>>46, {fail_as_stale(index.name)}, {_HEX})"
    return f"{_shift(index, _PAD, encoded)} WHERE id = 1"


@lru_cache(64)
def _subtract(index: LooseIndex) -> str:
    is_wrong = "x < 0"
    if index.has_sizes:  # an UPDATE of an index that was never filled leaves this state
        is_wrong += f" OR k + x = 0 AND EXISTS (SELECT 1 FROM {index.shadow('docsize')})"

    encoded = f"iif({is_wrong}, {fail_as_stale(index.name)}, substr({_HEX}, 13 - 2 * ({_LENGTH})))"
    return f"{_shift(index, -_PAD, encoded)} WHERE id = 1 AND {_IS_PADDED}"


def _shift(index: LooseIndex, amount: int, encoded: str) -> str:
    """Return an UPDATE that adds `amount` to each total, and keeps the rest of the record.

    `encoded` is the hex form of the new total `x`, which has position `k`.
    """
    # Each row of `v` reads one byte, `b`. A byte under 128 ends a varint, whose value is `n + b`.
    # The bytes after the record's end count as zeros, as they do for FTS5.
    byte = "('0x0' || hex(substr(block, i, 1))) ->> '$'"
    varints = (
        "WITH RECURSIVE v(i, k, n, b) AS (SELECT 1, 0, 0, 128 UNION ALL"
        f" SELECT i + 1, k + (b < 128), (b > 127) * (n + b - 128) * 128, {byte}"
        f" FROM v WHERE k + (b < 128) <= {len(index.columns)})"
    )
    record = (
        f"SELECT unhex(group_concat({encoded}, '') || hex(substr(block, max(i))))"
        f" FROM (SELECT i, k, n + b + {amount} AS x FROM v WHERE b < 128)"
    )
    return f"{_FLUSH}; UPDATE {index.shadow('data')} SET block = ({varints} {record})"
