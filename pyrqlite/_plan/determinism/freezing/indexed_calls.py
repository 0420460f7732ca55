"""Find the calls that repeat an indexed expression, and therefore must stay as they are.

SQLite would not use the index for a rewritten call. Such a call cannot read the clock, because
SQLite rejects a row for which an indexed expression would.
"""

from collections.abc import Iterator

from pyrqlite._sql import tree
from pyrqlite._sql.schema import Schema, Table


def indexed_calls(root: tree.AstNode, schema: Schema | None) -> set[tree.FunctionCall]:
    """Return such calls in a statement, trigger or view."""
    calls: set[tree.FunctionCall] = set()
    for insert in root.walk(tree.Insert):
        for upsert in insert.upserts:
            for part in filter(None, (*upsert.index, upsert.index_where)):
                calls.update(part.walk(tree.FunctionCall))
    if schema is None:
        return calls

    ctes = {cte.name.folded for cte in root.walk(tree.CTE)}
    for scope in root.walk(tree.AstNode):
        if isinstance(scope, tree.Select | tree.Update | tree.Delete):
            for name, alias in _relations(scope):
                table = schema.tables.get(name)
                if table is not None and name not in ctes:
                    calls.update(_calls_on(table, alias, scope))
    return calls


def _relations(scope: tree.Select | tree.Update | tree.Delete) -> Iterator[tuple[str, str]]:
    """Yield the folded name and alias of each table that a scope reads directly."""
    if not isinstance(scope, tree.Select):
        yield scope.target.name.folded, (scope.target.alias or scope.target.name).folded
    if not isinstance(scope, tree.Delete) and scope.from_:
        for source in scope.from_.sources:
            if isinstance(source.relation, tree.TableRef):
                yield source.relation.name.folded, source.qualifier


def _calls_on(
    table: Table, alias: str, scope: tree.Select | tree.Update | tree.Delete
) -> Iterator[tree.FunctionCall]:
    conditions = list(map(_outline, tree.conjuncts(scope.where)))
    indexed: list[list[object]] = []
    for index in table.indexes:
        if isinstance(index.definition, tree.CreateIndex):
            # A row outside a partial index may hold any value.
            required = map(_outline, tree.conjuncts(index.definition.where))
            if all(condition in conditions for condition in required):
                indexed += map(_outline, index.definition.walk(tree.FunctionCall))
    if not indexed:
        return

    # In a subquery, the same name may be another table's column.
    nested = {call for query in scope.walk(tree.Query) for call in query.walk(tree.FunctionCall)}
    for call in scope.walk(tree.FunctionCall):
        owners = {column.table.folded for column in call.walk(tree.Reference) if column.table}
        if call not in nested and owners <= {alias} and _outline(call) in indexed:
            yield call


def _outline(expression: tree.AstNode) -> list[object]:
    """Return a normalized form of an expression, for comparing different spellings."""
    parts: list[object] = []
    for node in expression.walk(tree.Expression):
        match node:
            case (
                tree.FunctionCall(word)
                | tree.Binary(operator=word)
                | tree.Unary(word)
                | tree.Reference(name=tree.Name(folded=word))
            ):
                parts.append((type(node), word))
            case tree.Literal(value):
                parts.append(value)
            case _ if not isinstance(node, tree.Parentheses):
                parts.append(type(node))
    return parts
