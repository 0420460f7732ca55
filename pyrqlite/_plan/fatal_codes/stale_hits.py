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

from collections.abc import Iterator, Sequence

from pyrqlite._plan.binding.column_values import names_in
from pyrqlite._plan.binding.used_tables import used_tables
from pyrqlite._plan.binding.where_terms import equalities, with_inner
from pyrqlite._plan.fatal_codes.indexes import Index, indexes_of
from pyrqlite._plan.stable_column_names import rewrite
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold, quote_name
from pyrqlite._sql.parameters import numbering
from pyrqlite._sql.schema import INTERNAL_PREFIX, Schema
from pyrqlite._sql.statement import Statement
from pyrqlite._sql.text_edits import Edit

_TEXT = f"{INTERNAL_PREFIX}search"
_HIT = f"{INTERNAL_PREFIX}hit"
# A pattern without three plain characters in a row scans the content table, which is safe.
_USES_INDEX = {"LIKE": "'*[^%_][^%_][^%_]*'", "GLOB": "'*[^*?][^*?][^*?]*'"}


def check_hits(statement: Statement, schema: Schema | None) -> Statement:
    """Rewrite a statement so that its searches of loose indexes first check their hits."""
    root = statement.tree
    is_run = isinstance(root, tree.Query | tree.Write | tree.CreateTableAs)
    if schema is None or not indexes_of(schema) or not is_run or _TEXT in names_in(root):
        return statement

    edits = []
    for scope in root.walk(tree.AstNode):
        for index, column, operator, text in _searches(scope, schema):
            if faults := _faults(index, _uses(index, statement, schema)):
                hits = _check(index, column, operator, faults, _only_rowid(scope, statement))
                opening = f"(SELECT coalesce(({hits}), {_TEXT}) FROM (SELECT "
                edits.append(Edit(text.start, text.start, opening))
                edits.append(Edit(text.stop, text.stop, f" AS {_TEXT}))"))

    # A check may repeat a parameter.
    return rewrite(statement, edits and edits + numbering(statement.placeholders.all))


def _only_rowid(scope: tree.AstNode, statement: Statement) -> str:
    """Return SQL for the one rowid that a SELECT of a single table can find, or else ""."""
    match scope:
        case tree.Select(from_=tree.From([source])):
            for column, values, _ in equalities(scope.where):
                is_rowid = isinstance(column, tree.Reference) and column.name.folded == "rowid"
                match values if is_rowid and not _is_outside(column, source.qualifier) else ():
                    case [tree.Parameter(number)]:
                        return f"?{number}"
                    case [tree.Literal() | tree.Reference() as value]:
                        if _is_outside(value, source.qualifier):
                            return statement.text_of(value)
    return ""


def _check(index: Index, column: str, operator: str, faults: Sequence[str], rowid: str) -> str:
    """Return a query that has no rows, but fails if a hit has one of these faults."""
    is_sound = f"iif({' OR '.join(faults)}, {index.fail}, 0)"
    # SQLite tests LIKE again on the column, which is the fatal step. It tests the terms that have
    # correlated subqueries in their order, so the first term here keeps it from getting that far.
    condition = f"{is_sound} AND {_HIT}.{quote_name(column)} {operator} (SELECT {_TEXT})"
    if operator in _USES_INDEX:
        condition += f" AND {_TEXT} GLOB {_USES_INDEX[operator]}"
    if rowid:  # otherwise, looking up each hit in turn would take quadratic time
        condition += f" AND {_HIT}.rowid = {rowid}"
    return f"SELECT 1 FROM main.{quote_name(index.name)} AS {_HIT} WHERE {condition}"


def _searches(
    scope: tree.AstNode, schema: Schema
) -> Iterator[tuple[Index, str, str, tree.AstNode]]:
    """Yield the index, column, operator and text of each search, except in subqueries."""
    if not isinstance(scope, tree.Select | tree.Update | tree.Delete):
        return

    joins = (part for part in scope.children() if isinstance(part, tree.From))
    sources = list(with_inner(source for join in joins for source in join.sources))
    conditions = [scope.where, *(source.on for source in sources)]
    if not isinstance(scope, tree.Select):
        sources.append(tree.Source((), tree.TableRef(scope.target.name, None), scope.target.alias))

    for source in sources:
        table = source.relation
        if not isinstance(table, tree.TableRef):
            continue
        index = indexes_of(schema).get(table.name.folded)
        if index is None or not index.is_loose:
            continue

        if table.arguments and table.arguments.items:
            yield index, index.name, "MATCH", table.arguments.items[0]
        # If FTS4 lists no columns, it takes those of its content.
        content = schema.table(fold(index.options["content"]))
        inherited = [fold(column.name) for column in content.columns] if content else []
        columns = index.columns or inherited
        has_trigrams = "trigram" in fold(index.options.get("tokenize", ""))
        for column, operator, text in _comparisons(conditions):
            name = column.name.folded
            if _is_outside(column, source.qualifier):
                continue

            if name == table.name.folded and operator in ("MATCH", "="):
                yield index, name, "MATCH", text
            elif name in columns and operator == "MATCH":
                yield index, name, operator, text
            elif name in columns and operator in _USES_INDEX and has_trigrams:
                # A pattern from the same row cannot use the index, and would be checked for each row.
                if names_in(text).isdisjoint(columns) or _is_outside(text, source.qualifier):
                    yield index, name, operator, text


def _is_outside(expression: tree.Expression, qualifier: str) -> bool:
    tables = [column.table for column in expression.walk(tree.Reference)]
    return all(table is not None and table.folded != qualifier for table in tables)


def _comparisons(
    conditions: Sequence[tree.Expression | None],
) -> Iterator[tuple[tree.Reference, str, tree.Expression]]:
    """Yield the column, operator and other operand of each term that an index could answer."""
    waiting = [term for condition in conditions for term in tree.conjuncts(condition)]
    while waiting:
        term = waiting.pop()
        sides = [(left, "=", right) for left, values, _ in equalities(term) for right in values]
        match term:
            case tree.Binary(left, "OR", right):
                waiting += (*tree.conjuncts(left), *tree.conjuncts(right))
            case tree.Like(operand, False, operator, pattern, None):
                sides = [(operand, operator, pattern)]
            case tree.FunctionCall("match" | "like" | "glob" as function, _, [pattern, operand]):
                sides = [(operand, function.upper(), pattern)]

        for operand, operator, text in sides:
            if isinstance(column := tree.unwrap(operand), tree.Reference):
                yield column, operator, text


def _uses(index: Index, statement: Statement, schema: Schema) -> set[str]:
    """Return the functions that a statement calls on an index, with "rank" and "column" if read."""
    root = statement.tree
    name = fold(index.name)
    calls = (call for call in root.walk(tree.FunctionCall) if call.arguments)
    uses = {call.function for call in calls if name in names_in(call.arguments[0])}

    if used := used_tables(statement, schema):
        columns = {column for table, column in used.own_columns if table == name}
    else:  # the client's SQLite cannot compile the statement
        columns = {*names_in(root), *(index.columns if root.has(tree.Star) else ())}
    for source in root.walk(tree.Source):  # SQLite does not report the columns of these joins
        columns.update(source.using.folded if source.using else ())
        columns.update(index.columns if "NATURAL" in source.join else ())

    is_updated = isinstance(root, tree.Update) and root.target.name.folded == name
    if is_updated or not columns.isdisjoint(index.columns):
        uses.add("column")
    return uses | (columns & {"rank"})


def _faults(index: Index, uses: set[str]) -> list[str]:
    """Return the conditions under which reading a hit would fail."""
    is_fts5 = index.module == "fts5"
    has_sizes = "docsize" in index.suffixes
    reads_sizes = bool(uses & ({"bm25", "rank", "snippet"} if is_fts5 else {"matchinfo"}))
    has_positions = "full".startswith(fold(index.options.get("detail", "full")))
    reads_text = bool(uses & {"column", "highlight", "snippet"})
    reads_text |= reads_sizes and not (has_sizes and has_positions)

    faults = []
    if is_fts5 and reads_text and (content := index.options["content"]):
        key = quote_name(index.options.get("content_rowid", "rowid"))
        row = f"main.{quote_name(content)} AS c WHERE c.{key}"
        faults.append(f"NOT EXISTS (SELECT 1 FROM {row} = +{_HIT}.rowid)")
    if reads_sizes and has_sizes:
        row = f"{index.shadow('docsize')} AS s WHERE s.rowid"
        faults.append(f"NOT EXISTS (SELECT 1 FROM {row} = {_HIT}.rowid)")

    # FTS5 may have newer totals in memory, but the pad keeps its row total from becoming 0.
    if reads_sizes and not is_fts5:
        totals = f"SELECT value FROM {index.shadow('stat')} WHERE id = 0"
        faults.append(f"hex(substr(({totals}), 1, 1)) IN ('', '00')")
    return faults
