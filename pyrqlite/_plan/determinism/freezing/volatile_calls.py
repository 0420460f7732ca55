"""Find the calls that `freeze` must replace: clocks, random functions and connection state.

A statement that the driver cannot parse cannot be rewritten. If it is a write that may contain a
volatile call, it is rejected here, because nodes could store different values.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from pyrqlite._protocol.error_mapping import statement_error
from pyrqlite._sql import tree
from pyrqlite._sql.column_names import unnamed_results
from pyrqlite._sql.statement import Statement, StatementKind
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
    """A statement's volatile calls, and the context that `freeze` needs to replace them."""

    all: Sequence[tree.FunctionCall] = ()  # in source order
    randoms: Sequence[tree.FunctionCall] = ()  # the calls to random functions
    unnamed: Sequence[tree.ResultColumn] = ()  # result columns without an alias
    only_times: frozenset[int] = frozenset()  # placeholders used only as time values
    has_order: bool = False  # has ORDER BY or GROUP BY, where an integer is a column number
    uses_state: bool = False  # it calls last_insert_rowid(), changes() or total_changes()
    is_random: bool = False  # it may read a random source

    @property
    def has_second_precision(self) -> bool:
        """Whether all calls are CURRENT_* keywords, so the frozen SQL is stable for a second."""
        return all(call.function.upper() in tree.CLOCK_KEYWORDS for call in self.all)


_NONE = VolatileCalls()


def calls_in(statement: Statement) -> VolatileCalls:
    """Return the volatile calls that a statement evaluates when it runs.

    Calls in a definition, such as a trigger body or a DEFAULT, run later and are not included.
    Raises the error built by `refusal` if the statement may need freezing but cannot be parsed.
    """
    if not may_have_calls(statement.text):
        return _NONE

    root = statement.tree
    if isinstance(root, tree.Unknown):
        return _calls_in_unknown(root, statement.kind)
    if not isinstance(root, tree.Query | tree.Write | tree.CreateTableAs):
        return _NONE

    sources: dict[tree.FunctionCall, Volatility] = {}
    for call in root.walk(tree.FunctionCall):
        source = source_of_call(call)
        if source:
            sources[call] = source
    if not sources:
        return _NONE

    has_group = any(select.group for select in root.walk(tree.Select))
    return VolatileCalls(
        all=list(sources),
        randoms=[call for call, source in sources.items() if source is Volatility.RANDOM],
        unnamed=unnamed_results(root),
        only_times=_only_times(statement, sources),
        has_order=has_group or root.has(tree.OrderingTerm),
        uses_state=Volatility.STATE in sources.values(),
        is_random=Volatility.RANDOM in sources.values(),
    )


def _calls_in_unknown(root: tree.Unknown, kind: StatementKind) -> VolatileCalls:
    sources = sources_of(root)
    words = {name.folded for name in root.names if not name.quote}
    has_query = "select" in words or "values" in words
    copies_rows = kind is StatementKind.DDL and "table" in words and has_query

    if sources and (kind is StatementKind.WRITE or copies_rows):
        raise refusal(root)
    if kind is StatementKind.READ and sources & Volatility.STATE:
        raise refusal(root)
    return VolatileCalls(is_random=bool(sources & Volatility.RANDOM))


def refusal(unknown: tree.Unknown) -> DatabaseError:
    """Return the error for an unparsable statement that may contain volatile calls.

    Most such statements have a syntax error, and get the same exception class that the server's
    error would have.
    """
    is_mistyped = isinstance(statement_error(unknown.reason), InvalidStatementError)
    error = InvalidStatementError if is_mistyped else NotSupportedError
    return error(
        f"{unknown.reason} (not sent: the driver cannot parse the statement, so it cannot "
        "replace clock, random or connection-state functions with constants; if the SQL is "
        "valid, compute those values in the application and bind them)"
    )


def _only_times(statement: Statement, calls: Iterable[tree.FunctionCall]) -> frozenset[int]:
    numbers: dict[int, int] = {}  # the numbers of the placeholders that are time values, by offset
    for call in calls:
        for time in map(bare, times_of(call)):
            if isinstance(time, tree.Parameter):
                numbers[time.start] = time.number

    others = {mark.number for mark in statement.placeholders.all if mark.start not in numbers}
    return frozenset(numbers.values()) - others
