"""Keep a program from relying on a value that the commit will replace (`_plan/provisional.py`)."""

from __future__ import annotations

from collections.abc import Mapping, Sequence, Set

from pyrqlite._plan.plan import Plan
from pyrqlite._plan.provisional import ColumnName, Use, stored_columns, uses_of
from pyrqlite._plan.workspace.covers import Row
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold
from pyrqlite.errors import NotSupportedError, ProvisionalValueWarning, warn

# For each column the primary keys of the rows; None among them stands for any row.
Cells = Mapping[ColumnName, Set[Row | None]]


class ProvisionalValues:
    """Where the writes of a transaction have stored provisional values."""

    def __init__(self) -> None:
        self._cells: dict[ColumnName, set[Row | None]] = {}

    def add(self, cells: Cells) -> Cells:
        """Note the cells of a write, and return those that are new."""
        added = {}
        for column, keys in cells.items():
            if new := keys - self._cells.setdefault(column, set()):
                self._cells[column] |= new
                added[column] = new
        return added

    def remove(self, added: Cells) -> None:
        """Forget what `add` has returned for a write that is undone."""
        for column, keys in added.items():
            self._cells[column] -= keys
            if not self._cells[column]:
                del self._cells[column]

    def cells_of(self, plan: Plan, rows: Sequence[Row], *, reads_clock: bool) -> Cells:
        """Return the cells of the next write. `reads_clock` is false if its triggers are known not to."""
        if not (self._cells or reads_clock):
            return {}
        match root := plan.statement.tree:
            case tree.Insert() | tree.Update() | tree.Delete() if schema := plan.schema:
                stored = schema.keep(
                    stored_columns, root, schema, frozenset(self._cells), reads_clock
                )
                keys = _keys(plan, rows, root.target.name.folded)
                return {column: keys if is_own else {None} for column, is_own in stored.items()}
            case tree.AlterTable(name, _, subject, tree.Name(folded=new)):
                return {
                    (table, new) if subject else (new, column): {None}
                    for table, column in self._cells
                    if table == name.folded and (subject is None or subject.folded == column)
                }
            case tree.CreateTableAs(name=name):
                return {
                    (name.folded, column): {None}
                    for table, column in self._cells
                    if table in plan.used_names
                }
        return {}

    def check(self, plan: Plan, rows: Sequence[Row]) -> None:
        """Raise NotSupportedError if a statement asks for such a value. Warn if it may get one in passing."""
        schema, statement = plan.schema, plan.statement
        if not (self._cells and schema and isinstance(statement.tree, tree.Query | tree.Write)):
            return
        uses: list[Use] = schema.keep(uses_of, statement, schema, frozenset(self._cells))
        for (table, column), is_explicit in uses:
            stored, used = self._cells[table, column], _keys(plan, rows, table)
            if None in stored or None in used or not used.isdisjoint(stored):
                message = (
                    f"{table}.{column} may hold a time or a random number from a trigger of this transaction, "
                    "and the commit stores another one: use it only after the commit, or set it in the write "
                    "itself and not in a trigger"
                )
                if is_explicit:
                    raise NotSupportedError(message)
                warn(message, ProvisionalValueWarning)


def _keys(plan: Plan, rows: Sequence[Row], name: str) -> set[Row | None]:
    """Return the primary keys of the rows that a statement uses in a table."""
    scans = () if isinstance(plan.workspace, str) else plan.workspace.scans
    own = [scan for scan in scans if scan.layout.name == name]
    if len(own) != 1 or isinstance(plan.statement.tree, tree.Insert):
        return {None}
    table = own[0].layout.table
    # With other types and collations, different values may find the same row.
    types = {
        fold(each.name): {"INTEGER": int, "TEXT": str, "BLOB": bytes}.get(each.affinity)
        for each in table.primary_key
        if table.collation(each) == "BINARY"
    }
    keys: set[Row | None] = set()
    for cover in map(own[0].only_cover, rows):
        given = dict(zip(cover.columns, cover.values, strict=True)) if cover else {}
        is_exact = all(type(given.get(column)) is kind for column, kind in types.items())
        keys.add(tuple(map(given.get, types)) if types and is_exact else None)
    return keys
