"""Find the calls in a statement that `freeze` must replace: those of a clock, a random source or connection state.

A statement that the grammar does not know cannot be rewritten. If it is a write that may contain such a call, it
is refused here, since it would store different values on different nodes.

SQLite names a result without an alias after its text. `keep_names` keeps a rewrite from changing that name.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from pyrqlite._protocol.error_mapping import statement_error
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import quote_name
from pyrqlite._sql.statement import Statement, StatementKind
from pyrqlite._sql.text_edits import Edit
from pyrqlite._sql.volatile_functions import (
    Volatility,
    bare,
    may_have_calls,
    source_of_call,
    sources_of,
    times_of,
)
from pyrqlite.errors import DatabaseError, InvalidStatementError, NotSupportedError


@dataclass(frozen=True)
class VolatileCalls:
    """What `freeze` has to know about a statement."""

    all: Sequence[tree.FunctionCall] = ()  # in the order of the text
    randoms: Sequence[tree.FunctionCall] = ()  # those that read a random source
    unnamed: Sequence[tree.ResultColumn] = ()  # the results that are named after their text
    only_times: frozenset[int] = frozenset()  # the placeholders that are nothing but a time
    has_order: bool = False  # a bare integer could be taken for the number of a column
    uses_state: bool = False  # it calls last_insert_rowid(), changes() or total_changes()
    is_random: bool = False  # it may read a random source

    @property
    def has_second_precision(self) -> bool:
        """Whether all calls are CURRENT_* keywords. Then the frozen text recurs for a second."""
        return all(call.function.upper() in tree.CLOCK_KEYWORDS for call in self.all)


_NONE = VolatileCalls()


def calls_in(statement: Statement) -> VolatileCalls:
    """Return the calls in a statement; none if it only defines what is evaluated later.

    Raises the error of `refusal` if the statement needs constants, but the grammar does not know it.
    """
    if not may_have_calls(statement.text):
        return _NONE
    root = statement.tree
    if isinstance(root, tree.Unknown):
        return _calls_in_unknown(root, statement.kind)
    if not isinstance(root, tree.Query | tree.Write | tree.CreateTableAs):
        return _NONE
    sources = {
        call: source for call in root.walk(tree.FunctionCall) if (source := source_of_call(call))
    }
    if not sources:
        return _NONE
    return VolatileCalls(
        all=list(sources),
        randoms=[call for call, source in sources.items() if source is Volatility.RANDOM],
        unnamed=unnamed_results(root),
        only_times=_only_times(statement, sources),
        has_order=root.has(tree.OrderingTerm) or any(s.group for s in root.walk(tree.Select)),
        uses_state=Volatility.STATE in sources.values(),
        is_random=Volatility.RANDOM in sources.values(),
    )


def _calls_in_unknown(root: tree.Unknown, kind: StatementKind) -> VolatileCalls:
    sources = sources_of(root)
    words = {name.folded for name in root.names if not name.quote}
    copies_rows = kind is StatementKind.DDL and "table" in words and words & {"select", "values"}
    if sources and (kind is StatementKind.WRITE or copies_rows):
        raise refusal(root)
    if kind is StatementKind.READ and sources & Volatility.STATE:
        raise refusal(root)
    return VolatileCalls(is_random=bool(sources & Volatility.RANDOM))


def refusal(unknown: tree.Unknown) -> DatabaseError:
    """Return the error for a statement that may need constants, but that the grammar does not know.

    Most of these have a typing error, and get the same class of error as from the server.
    """
    is_mistyped = isinstance(statement_error(unknown.reason), InvalidStatementError)
    error = InvalidStatementError if is_mistyped else NotSupportedError
    return error(
        f"{unknown.reason} (not sent: the statement may read a clock, a random source or the state of the "
        "connection, and the driver cannot put constants into it; if it is valid, compute such values in "
        "the program and bind them)"
    )


def _only_times(statement: Statement, calls: Iterable[tree.FunctionCall]) -> frozenset[int]:
    times = (bare(time) for call in calls for time in times_of(call))
    numbers = {time.start: time.number for time in times if isinstance(time, tree.Parameter)}
    others = {each.number for each in statement.placeholders.all if each.start not in numbers}
    return frozenset(numbers.values()) - others


def unnamed_results(root: tree.AstNode) -> list[tree.ResultColumn]:
    """Return the results without an alias. Those that an INSERT stores are left out: nobody sees their names."""
    cores = root.query.cores if isinstance(root, tree.Insert) and root.query else []
    stored = {child for core in cores for child in core.children()}
    return [each for each in root.walk(tree.ResultColumn) if not each.alias and each not in stored]


def keep_names(
    unnamed: Iterable[tree.ResultColumn], changed: Sequence[Edit | tree.AstNode]
) -> list[Edit]:
    """Return an alias for each result whose text changes, because SQLite names it after that text."""
    return [
        Edit(result.stop, result.stop, f" AS {quote_name(result.label)}")
        for result in unnamed
        if any(result.start <= part.start < result.stop for part in changed)
    ]
