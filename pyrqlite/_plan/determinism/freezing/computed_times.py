"""Guard date function arguments whose values are known only on the server.

A column or expression may evaluate to 'now', which would make a date function read each node's
clock. The driver wraps such arguments in a guard, and `freeze` later inserts the client's time:

>>> print(guard_computed_times(parse("UPDATE t SET day = date(at)"), None).text)
UPDATE t SET day = date(CASE WHEN printf('%s.', lower(at)) IN ('now.', 'subsec.', 'subsecond.')
THEN strftime('%Y-%m-%d %H:%M:%fZ') ELSE at END)

A time zone cannot be replaced with a constant, so the guard aborts the write if a computed modifier
is 'localtime' or 'utc'.
"""

from collections.abc import Iterator, Mapping

from pyrqlite._protocol.error_mapping import refuse_with
from pyrqlite._runtime.advice import Advice
from pyrqlite._sql import tree
from pyrqlite._sql.column_names import keep_names, unnamed_results
from pyrqlite._sql.schema import Schema, Table
from pyrqlite._sql.statement import Statement, parse_once
from pyrqlite._sql.text_edits import Edit, add_in_order, splice
from pyrqlite._sql.volatile_functions import (
    Volatility,
    is_computed,
    may_be_zone,
    may_have_calls,
    modifiers_of,
    sources_of,
    stored_times,
    times_of,
)
from pyrqlite.errors import NotSupportedError

type _Guard = tuple[str, str]  # the SQL before and after an argument

_NOW = "strftime('%Y-%m-%d %H:%M:%fZ')"
_NO_SUBSEC = refuse_with("subsec cannot be a computed time value: use a literal or bind it")
_NO_ZONE = refuse_with(
    "a computed date modifier uses the local time zone, which can differ between nodes: "
    + Advice.TIME_ZONE,
    Advice.TIME_ZONE,
)
# Like the date functions, printf stops at a NUL. The trailing dot keeps `freeze` from treating
# these strings as time values.
_STORED_TIME = (
    "CASE WHEN printf('%s.', lower(",
    f")) IN ('now.', 'subsec.', 'subsecond.') THEN {_NOW}",
)
_MODIFIER = "CASE WHEN printf('%s.', lower(", f")) IN ('localtime.', 'utc.') THEN {_NO_ZONE}"
# As a time value, 'subsec' also adds milliseconds to the function's result. A guard around the
# argument cannot do that, so this guard raises an error for 'subsec'.
_OTHER_TIME = (
    "CASE printf('%.6s.', lower(",
    f")) WHEN 'now.' THEN {_NOW} WHEN 'subsec.' THEN {_NO_SUBSEC}",
)


def guard_computed_times(statement: Statement, schema: Schema | None) -> Statement:
    """Guard each computed time value and modifier in a write. Other statements are unchanged.

    Raises NotSupportedError for a random argument: the guard and the function would see different
    values.
    """
    if not may_have_calls(statement.text):
        return statement
    root = statement.tree
    if not isinstance(root, tree.Write | tree.CreateTableAs):
        return statement

    return _with_guards(statement, dict(_guards(root, schema)))


def guard_zone(query: Statement) -> Statement:
    """Make a query fail if a computed modifier is `localtime` or `utc`."""
    if not may_have_calls(query.text) or not isinstance(query.tree, tree.Query):
        return query

    modifiers = (each for call in query.tree.walk(tree.FunctionCall) for each in modifiers_of(call))
    constant = (each for each in modifiers if not sources_of(each) & Volatility.RANDOM)
    return _with_guards(query, dict.fromkeys(filter(may_be_zone, constant), _MODIFIER))


def _with_guards(statement: Statement, guards: Mapping[tree.Expression, _Guard]) -> Statement:
    if not guards:
        return statement

    edits: list[Edit] = []
    add_in_order(edits, *keep_names(unnamed_results(statement.tree), list(guards)))

    # Process inner arguments first, so that copies of outer arguments include their guards.
    for argument in sorted(guards, key=lambda argument: argument.stop):
        if sources_of(argument) & Volatility.RANDOM:
            raise NotSupportedError(
                f"the random argument {statement.text_of(argument)} could make a date function "
                "read the clock, which differs between nodes: compute the time in the application "
                "and bind it"
            )

        before, after = guards[argument]
        copy = statement.numbered(argument.start, argument.stop, edits)
        add_in_order(edits, Edit(argument.start, argument.start, before))
        add_in_order(edits, Edit(argument.stop, argument.stop, f"{after} ELSE {copy} END"))

    return parse_once(splice(statement.text, edits))


def _guards(
    root: tree.Write | tree.CreateTableAs, schema: Schema | None
) -> Iterator[tuple[tree.Expression, _Guard]]:
    """Yield (argument, guard) for each date function argument that needs a guard."""
    exempt = indexed_calls(root, schema)
    if isinstance(root, tree.Write) and root.returning:  # its values are not stored
        exempt.update(root.returning.walk(tree.FunctionCall))

    for call in root.walk(tree.FunctionCall):
        if call in exempt:
            continue

        for time in filter(is_computed, times_of(call)):
            guard = _STORED_TIME if time.has(tree.Reference) else _OTHER_TIME
            yield time, guard
        for modifier in filter(is_computed, modifiers_of(call)):
            yield modifier, _MODIFIER


def unindexed_times(root: tree.AstNode, schema: Schema) -> list[tree.Expression]:
    """Return the time values in a trigger or view for which a table could supply 'now'."""
    times = stored_times(root)
    indexed = indexed_calls(root, schema) if times else ()
    return [time for call, time in times if call not in indexed]


def indexed_calls(root: tree.AstNode, schema: Schema | None) -> set[tree.FunctionCall]:
    """Return the calls in a statement, trigger or view that repeat an indexed expression.

    SQLite would not use the index for a rewritten call. Such a call cannot read the clock, because
    SQLite rejects a row for which an indexed expression would.
    """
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
