"""Keep a logged search of a stale index from returning SQLITE_CORRUPT.

Finding rowids never does. So the search's text is wrapped in a subquery, which first finds the rowids
of the hits, and fails with an ordinary error if one lacks what the statement will read. The text
still occurs once, so it is evaluated once.

| the statement uses | a hit must have |
|---|---|
| a column, `highlight` or `snippet` of FTS5 | its content row |
| `rank`, `bm25` or `snippet` of FTS5 | its size row. With reduced `columnsize` or `detail`, its content row |
| `matchinfo` of FTS4 | its size row, and the row total must not be 0 |

The searches of views and triggers cannot be rewritten. They are not refused either, because that
would also affect sound indexes.
"""

from collections.abc import Iterator, Sequence, Set
from typing import NamedTuple

from pyrqlite._plan.binding.column_values import names_in
from pyrqlite._plan.binding.used_tables import read_columns
from pyrqlite._plan.fatal_codes.indexes import LooseIndex, indexes_of
from pyrqlite._plan.stable_column_names import rewrite
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import quote_name
from pyrqlite._sql.parameters import numbering
from pyrqlite._sql.schema import INTERNAL_PREFIX, Schema
from pyrqlite._sql.statement import Statement
from pyrqlite._sql.text_edits import Edit

_TEXT = f"{INTERNAL_PREFIX}search"
_HIT = f"{INTERNAL_PREFIX}hit"
# A pattern without three plain characters in a row scans the content table, which is safe.
_USES_INDEX = {"LIKE": "'*[^%_][^%_][^%_]*'", "GLOB": "'*[^*?][^*?][^*?]*'"}


class _Search(NamedTuple):
    table: LooseIndex
    column: str
    operator: str  # MATCH, LIKE or GLOB
    text: tree.Expression


def check_hits(statement: Statement, schema: Schema | None) -> Statement:
    """Rewrite a statement so that its searches of loose indexes first check their hits."""
    indexes = indexes_of(schema).loose
    root = statement.tree
    is_run = isinstance(root, tree.Query | tree.Write | tree.CreateTableAs)
    if schema is None or not indexes or not is_run or _TEXT in names_in(root):
        return statement

    searches = [
        (scope, search) for scope in root.walk(tree.AstNode) for search in _searches(scope, schema)
    ]
    columns = read_columns(statement, schema) if searches else None
    edits = []
    repeats_parameter = False
    for scope, search in searches:
        if faults := _faults(search.table, _uses(search.table, root, columns)):
            rowid = _only_rowid(scope, statement)
            repeats_parameter |= rowid.startswith("?")
            edits += _wrap(search, faults, rowid)

    if repeats_parameter:
        edits += numbering(statement.placeholders.all)
    return rewrite(statement, edits)


def _only_rowid(scope: tree.AstNode, statement: Statement) -> str:
    """Return SQL for the one rowid that a SELECT of a single table can find, or else ""."""
    if not (isinstance(scope, tree.Select) and scope.from_):
        return ""

    source, *joined = _sources(scope.from_)
    terms = [term for term in tree.conjuncts(scope.where) if isinstance(term, tree.Binary)]
    for column, _, value in _comparisons([term for term in terms if term.operator == "="]):
        is_own = column.table is None or column.table.folded == source.qualifier
        if joined or not is_own or column.name.folded != "rowid":
            continue

        if isinstance(value, tree.Parameter):
            return f"?{value.number}"
        if isinstance(value, tree.Literal | tree.Reference) and _is_outside(
            value, source.qualifier
        ):
            return statement.text_of(value)
    return ""


def _wrap(search: _Search, faults: Sequence[str], rowid: str) -> list[Edit]:
    index, column, operator, text = search
    is_sound = f"iif({' OR '.join(faults)}, {index.fail}, 0)"
    # SQLite tests LIKE again on the column, which is the fatal step. It tests the terms that have
    # correlated subqueries in their order, so the first term here keeps it from getting that far.
    condition = f"{is_sound} AND {_HIT}.{quote_name(column)} {operator} (SELECT {_TEXT})"
    if operator in _USES_INDEX:
        condition += f" AND {_TEXT} GLOB {_USES_INDEX[operator]}"
    if rowid:  # otherwise, looking up each hit in turn would take quadratic time
        condition += f" AND {_HIT}.rowid = {rowid}"

    hits = f"SELECT 1 FROM main.{quote_name(index.name)} AS {_HIT} WHERE {condition}"
    return [
        Edit(text.start, text.start, f"(SELECT coalesce(({hits}), {_TEXT}) FROM (SELECT "),
        Edit(text.stop, text.stop, f" AS {_TEXT}))"),
    ]


def _searches(scope: tree.AstNode, schema: Schema) -> Iterator[_Search]:
    """Yield the searches of a SELECT, UPDATE or DELETE, without those of its subqueries."""
    if not isinstance(scope, tree.Select | tree.Update | tree.Delete):
        return

    indexes = indexes_of(schema).loose
    sources = [] if isinstance(scope, tree.Delete) else list(_sources(scope.from_))
    visible = {}  # the indexes by the names that qualify their columns
    if not isinstance(scope, tree.Select) and scope.target.name.folded in indexes:
        target = scope.target
        visible[(target.alias or target.name).folded] = indexes[target.name.folded]

    for source in sources:
        table = source.relation
        if isinstance(table, tree.TableRef) and (index := indexes.get(table.name.folded)):
            visible[source.qualifier] = index
            if table.arguments and table.arguments.items:
                yield _Search(index, index.name, "MATCH", table.arguments.items[0])

    conditions = [scope.where, *(source.on for source in sources)] if visible else []
    for column, operator, text in _comparisons(conditions):
        for qualifier, index in visible.items():
            if column.table is not None and column.table.folded != qualifier:
                continue

            name = column.name.folded
            if name == index.name and operator in ("MATCH", "="):
                yield _Search(index, name, "MATCH", text)
            elif name in index.columns and operator == "MATCH":
                yield _Search(index, name, operator, text)
            elif name in index.columns and operator in _USES_INDEX and index.has_trigrams:
                # A pattern from the same row cannot use the index, and would be checked for each row.
                if names_in(text).isdisjoint(index.columns) or _is_outside(text, qualifier):
                    yield _Search(index, name, operator, text)


def _is_outside(text: tree.Expression, qualifier: str) -> bool:
    tables = [column.table for column in text.walk(tree.Reference)]
    return all(table is not None and table.folded != qualifier for table in tables)


def _sources(clause: tree.From | None) -> Iterator[tree.Source]:
    for source in clause.sources if clause else ():
        yield source
        if isinstance(source.relation, tree.From):
            yield from _sources(source.relation)


def _comparisons(
    conditions: Sequence[tree.Expression | None],
) -> Iterator[tuple[tree.Reference, str, tree.Expression]]:
    """Yield the column, operator and other operand of each term that an index could answer."""
    waiting = [condition for condition in conditions if condition is not None]
    while waiting:
        sides: list[tuple[tree.Expression, str, tree.Expression]] = []
        match tree.unwrap(waiting.pop()):
            case tree.Binary(left, "AND" | "OR", right):
                waiting += (left, right)
            case tree.Binary(left, "=", right):
                sides = [(left, "=", right), (right, "=", left)]
            case tree.Like(operand, False, operator, pattern, None):
                sides = [(operand, operator, pattern)]
            case tree.In(operand, False, tree.Parentheses(items)):
                sides = [(operand, "=", item) for item in items]
            case tree.FunctionCall("match" | "like" | "glob" as function, _, [pattern, operand]):
                sides = [(operand, function.upper(), pattern)]

        for operand, operator, text in sides:
            if isinstance(column := tree.unwrap(operand), tree.Reference):
                yield column, operator, text


def _uses(index: LooseIndex, root: tree.AstNode, read: Set[tuple[str, str]] | None) -> set[str]:
    """Return the functions that a statement calls on an index, with "rank" and "column" if read."""
    calls = (call for call in root.walk(tree.FunctionCall) if call.arguments)
    uses = {call.function for call in calls if index.name in names_in(call.arguments[0])}

    if read is None:  # the client's SQLite cannot compile the statement
        columns = set(names_in(root))
        if root.has(tree.Star):
            uses.add("column")
    else:
        columns = {column for table, column in read if table == index.name}

    for source in root.walk(tree.Source):  # SQLite does not report the columns of these joins
        columns.update(source.using.folded if source.using else ())
        columns.update(index.columns if "NATURAL" in source.join else ())

    is_updated = isinstance(root, tree.Update) and root.target.name.folded == index.name
    if is_updated or not columns.isdisjoint(index.columns):
        uses.add("column")
    if "rank" in columns:
        uses.add("rank")
    return uses


def _faults(index: LooseIndex, uses: Set[str]) -> list[str]:
    """Return the conditions under which reading a hit would fail."""
    if index.is_fts5:
        reads_sizes = not uses.isdisjoint({"bm25", "rank", "snippet"})
        reads_text = not uses.isdisjoint({"column", "highlight", "snippet"})
        reads_text |= reads_sizes and not (index.has_sizes and index.has_positions)
    else:
        reads_sizes = "matchinfo" in uses
        reads_text = False

    faults = []
    if reads_text and index.content:
        row = f"main.{quote_name(index.content)} AS c WHERE c.{quote_name(index.key)}"
        faults.append(f"NOT EXISTS (SELECT 1 FROM {row} = +{_HIT}.rowid)")
    if reads_sizes and index.has_sizes:
        row = f"{index.shadow('docsize')} AS s WHERE s.rowid"
        faults.append(f"NOT EXISTS (SELECT 1 FROM {row} = {_HIT}.rowid)")

    # FTS5 may have newer totals in memory, but the pad keeps its row total from becoming 0.
    if reads_sizes and not index.is_fts5:
        totals = f"SELECT value FROM {index.shadow('stat')} WHERE id = 0"
        faults.append(f"hex(substr(({totals}), 1, 1)) IN ('', '00')")
    return faults
