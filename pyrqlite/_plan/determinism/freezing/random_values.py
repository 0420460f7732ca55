"""Guard writes that call random(), so that one constant can replace each call.

The replacement is correct only if the call is evaluated at most once; otherwise every row would get
the same "random" value. In an UPDATE, or a SELECT with FROM, the number of evaluations depends on
the data. The guard therefore counts the matching rows within the same statement, and fails before
writing if there is more than one:

>>> print(guard_random_values(parse("UPDATE t SET a = random() WHERE id = ?")).text)
UPDATE t SET a = random() WHERE (id = ?)
AND CASE WHEN (SELECT count(*) FROM t WHERE id = ?1) > 1 THEN json_extract(...) ELSE 1 END

The `json_extract` call raises the error. Every written row must pass the guard, so the outcome does
not depend on a node's query plan.
"""

from collections.abc import Iterator

from pyrqlite._plan.determinism.freezing.volatile_calls import calls_in
from pyrqlite._protocol.error_mapping import MANY_ROWS, RandomRowsError, refuse_with
from pyrqlite._sql import tree
from pyrqlite._sql.statement import Statement, StatementKind, parse_once
from pyrqlite._sql.text_edits import Edit, add_condition, splice

type Loop = tree.Update | tree.Select  # a construct that evaluates its expressions once per row


def guard_random_values(statement: Statement) -> Statement:
    """Add guards, where needed, that abort a write if a random call would run more than once.

    Raises NotSupportedError if the evaluations cannot be counted, as for a call in WHERE.
    """
    randoms = calls_in(statement).randoms
    if not randoms or statement.kind is StatementKind.READ:
        return statement

    loops = loops_of_calls(statement.tree)
    if any(call not in loops for call in randoms):
        raise RandomRowsError(MANY_ROWS)

    counted_loops = {loops[call] for call in randoms}
    edits: list[Edit] = []
    for loop in counted_loops:
        if loop is not None:
            edits += allow_one_row(statement, loop)

    if not edits:
        return statement
    return parse_once(splice(statement.text, edits))


def loops_of_calls(root: tree.AstNode) -> dict[tree.FunctionCall, Loop | None]:
    """Map the calls whose evaluations can be counted to their loops (see `_parts`)."""
    return {call: loop for part, loop in _parts(root) for call in _single_calls(part)}


def has_one_row(insert: tree.Insert) -> bool:
    """Return whether an INSERT's syntax guarantees at most one row."""
    match insert.source:
        case tree.DefaultValues() | tree.Query(cores=[tree.Values([_]) | tree.Select(from_=None)]):
            return True
    return False


def _parts(root: tree.AstNode) -> Iterator[tuple[tree.AstNode, Loop | None]]:
    """Yield (clause, loop) for each clause of a write whose evaluations can be counted.

    `loop` is the UPDATE or SELECT that evaluates the clause for each row, or None if the clause is
    evaluated only once.
    """
    match root:
        case tree.Update() if not _is_target_hidden(root):
            for assignment in root.assignments:
                yield assignment, root
            if root.returning:
                yield root.returning, root
        case (
            tree.Insert(source=tree.Query(cores=cores))
            | tree.CreateTableAs(query=tree.Query(cores=cores))
        ):
            for core in cores:
                if isinstance(core, tree.Values) or core.from_ is None:
                    yield core, None
                elif not _filters_by_alias(core):
                    for column in core.columns:
                        yield column, core

    if isinstance(root, tree.Insert) and has_one_row(root):
        for upsert in root.upserts:
            yield upsert, None
        if root.returning:
            yield root.returning, None


def _is_target_hidden(update: tree.Update) -> bool:
    """Return whether the UPDATE has a CTE with the same name as its target table.

    The guard's `SELECT count(*)` would then read the CTE instead of the table.
    """
    if update.with_ is None:
        return False
    return any(cte.name.folded == update.target.name.folded for cte in update.with_.tables)


def _filters_by_alias(select: tree.Select) -> bool:
    """Return whether WHERE or ON may refer to a computed result column by its alias."""
    aliases = set()
    for column in select.columns:
        if isinstance(column, tree.ResultColumn) and column.alias and column.has(tree.FunctionCall):
            aliases.add(column.alias.folded)

    for clause in (select.from_, select.where):
        if clause is None:
            continue
        for reference in clause.walk(tree.Reference):
            if reference.table is None and reference.name.folded in aliases:
                return True
    return False


def _single_calls(part: tree.AstNode) -> set[tree.FunctionCall]:
    """Return the function calls that run at most once each time a clause is evaluated.

    Calls inside a subquery that may have several rows are left out.
    """
    calls = set(part.walk(tree.FunctionCall))
    for query in part.walk(tree.Query):
        if query.with_ or (query.has(tree.From) and _may_have_several_rows(query)):
            calls.difference_update(query.walk(tree.FunctionCall))
    return calls


def _may_have_several_rows(query: tree.Query) -> bool:
    """Return False for a query such as `SELECT substr(u, 2) FROM (SELECT hex(random()) AS u)`."""
    if query.has(tree.TableRef) or query.has(tree.Values):
        return True
    return any(part.operators for part in query.walk(tree.Query))


def allow_one_row(
    statement: Statement, loop: Loop, one: str = "1", message: str = MANY_ROWS
) -> list[Edit]:
    """Return the edits that append the guard to WHERE. It is off while the SQL `one` is NULL.

    The guard goes after the SQL that it copies, so the placeholders keep their numbers.
    """
    tables = []
    end = 0  # the offset at which a new WHERE clause would go
    if isinstance(loop, tree.Update):
        tables.append(statement.text_of(loop.target))
        end = loop.assignments[-1].stop
    if loop.from_:
        end = loop.from_.stop
        sources = statement.numbered(loop.from_.sources[0].start, end)
        if tables and len(loop.from_.sources) > 1:
            sources = f"({sources})"
        tables.append(sources)

    count = f"SELECT count(*) FROM {', '.join(tables)}"
    where = loop.where
    if where:
        count += f" WHERE {statement.numbered(where.start, where.stop)}"
    test = f"CASE WHEN ({count}) > {one} THEN {refuse_with(message)} ELSE 1 END"
    return add_condition(where, end, test)
