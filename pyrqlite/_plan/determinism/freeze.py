"""Makes a statement mean the same at every time and on every node.

rqlite replicates statements. Every node executes them by itself, and again after each restart. So the driver
replaces what reads a clock, a random source or the state of a connection by a constant, once, before it sends the
statement.
"""

from __future__ import annotations

import datetime
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

from pyrqlite._plan.determinism.calls import calls_in
from pyrqlite._sql.functions import (
    CURRENT,
    EXTENSIONS,
    TIME_ARGUMENTS,
    Argument,
    Meaning,
    Source,
    SqlCall,
)
from pyrqlite._sql.identifiers import fold, quote_name, quote_text
from pyrqlite._sql.parameters import Placeholders
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.splice import Edit, splice
from pyrqlite._sql.statement import Statement, StatementKind
from pyrqlite._sql.tokens import TokenKind
from pyrqlite.errors import NotSupportedError, ProgrammingError
from pyrqlite.types import Value

# A literal has to fit into the text of a statement, and the text into memory several times over.
_LARGEST_BLOB = 1 << 20
_LARGEST_INTEGER = 2**63 - 1
# Where the values of CURRENT_TIMESTAMP and the others are in `2026-11-23 12:00:00.123`.
_CURRENT = {
    "current_timestamp": slice(0, 19),
    "current_date": slice(0, 10),
    "current_time": slice(11, 19),
}


@dataclass(frozen=True)
class ConnectionValues:
    """What `last_insert_rowid()`, `changes()` and `total_changes()` return; None if it is not known, as inside a
    pipeline."""

    last_insert_rowid: int | None = 0
    changes: int | None = 0
    total_changes: int | None = 0


@dataclass(frozen=True)
class Context:
    """Where the constants come from: the time in UTC, and a function that returns this many random bytes.

    The schema, if it is known, tells columns from strings in double quotes.
    """

    now: datetime.datetime
    random_bytes: Callable[[int], bytes]
    connection: ConnectionValues = ConnectionValues()
    schema: Schema | None = None


class Frozen(NamedTuple):
    """A statement that means the same everywhere, and its values."""

    text: str
    values: Sequence[Value]


class FrozenRows(NamedTuple):
    """One text for many rows of values."""

    text: str
    rows: list[Sequence[Value]]


def freeze(
    statement: Statement,
    values: Sequence[Value],
    context: Context,
    original: Statement | None = None,
) -> Frozen:
    """Return a statement and its values, in the order of their numbers, with constants in place of calls.

    If DEFAULTs were added to the statement, `original` is the one without them: only a DEFAULT may use the time
    zone of a node. Raises NotSupportedError for what cannot be made constant; the message says what to do instead.
    """
    if not calls_in(statement).all:
        return Frozen(statement.text, values)
    work = _Freezer(statement, context, original)
    times = list(work.find_now(values))
    edits = work.implicit_values() + work.randoms(work.random_literal)
    frozen = list(values)
    removed: set[int] = set()
    for call, argument, shows_milliseconds in times:
        if argument.number is not None and argument.number in work.only_times:
            frozen[argument.number - 1] = work.now
        else:
            edits.append(work.replace(argument, quote_text(work.now)))
            removed.update(work.placeholders_in(argument))
        edits += work.show_milliseconds(call) if shows_milliseconds else []
    edits += _keep_numbers(statement.placeholders, removed, {})
    work.check_zones(values)
    return Frozen(splice(statement.text, edits + work.labels(edits)), frozen)


def freeze_rows(
    statement: Statement,
    rows: Iterable[Sequence[Value]],
    context: Context,
    original: Statement | None = None,
) -> FrozenRows:
    """Return a statement for many rows of values, with constants in place of calls.

    All rows share one time. Each gets random values of its own, as further values after those that it has.
    `original` and errors are as for `freeze`.
    """
    work = _Freezer(statement, context, original)
    drawn: list[SqlCall] = []
    added: dict[int, int] = {}

    def add_placeholder(call: SqlCall) -> str:
        drawn.append(call)
        added[statement.tokens[call.start].start] = statement.placeholders.count + len(drawn)
        return "?"

    randoms = work.randoms(add_placeholder)
    numbering = _keep_numbers(statement.placeholders, (), added)
    occurrences = statement.placeholders.occurrences
    if any(token.text[0] != "?" for _, token in occurrences):  # the rows have no names any more
        numbering = [Edit(token.start, token.end, f"?{number}") for number, token in occurrences]
    if numbering:
        randoms = [edit._replace(text=f"?{added[edit.start]}") for edit in randoms]
    edits = work.implicit_values() + randoms + numbering
    for call, argument, shows_milliseconds in work.find_now(None):
        edits.append(work.replace(argument, quote_text(work.now)))
        edits += work.show_milliseconds(call) if shows_milliseconds else []
    work.check_zones(None)
    text = splice(statement.text, edits + work.labels(edits))
    return FrozenRows(text, [[*work.row(values), *map(work.draw, drawn)] for values in rows])


def _keep_numbers(
    placeholders: Placeholders, removed: Collection[int], added: Mapping[int, int]
) -> list[Edit]:
    """Return the edits that number placeholders, if SQLite would number them otherwise after a change.

    `removed` are the starts of those that are removed. `added` gives the number of each new `?` by its place in the
    old text.
    """
    if not removed and not added:
        return []
    kept = [
        (token.start, token.text, number)
        for number, token in placeholders.occurrences
        if token.start not in removed
    ]
    changed = sorted([*kept, *((start, "?", number) for start, number in added.items())])
    found = Placeholders((start, text) for start, text, _ in changed)
    if [number for number, _ in found.occurrences] == [number for *_, number in changed]:
        return []
    return [Edit(start, start + len(text), f"?{number}") for start, text, number in kept]


class _Freezer:
    """The steps of freezing one statement."""

    def __init__(self, statement: Statement, context: Context, original: Statement | None) -> None:
        self.statement = statement
        self.tokens = statement.tokens
        self.calls = calls_in(statement)
        self.context = context
        self.is_replicated = statement.kind is not StatementKind.READ
        self._timestamp = context.now.isoformat(" ", "milliseconds")[:23]
        # The Z tells newer SQLite that this is UTC already.
        self.now = f"{self._timestamp}Z"
        self.time_calls = [call for call in self.calls.all if call.name in TIME_ARGUMENTS]
        self._original = original or statement

    @cached_property
    def only_times(self) -> frozenset[int]:
        """The numbers of the placeholders that are nowhere but in the place of a time."""
        times = {
            start
            for call in self.time_calls
            for argument in call.times
            if argument.number is not None
            for start in self.placeholders_in(argument)
        }
        occurrences = self.statement.placeholders.occurrences
        others = {number for number, token in occurrences if token.start not in times}
        return frozenset(number for number, _ in occurrences if number not in others)

    def placeholders_in(self, argument: Argument) -> list[int]:
        """Return where the placeholders in an argument start."""
        tokens = self.tokens[argument.start : argument.stop]
        return [token.start for token in tokens if token.kind is TokenKind.PARAMETER]

    # What does not depend on values.

    def implicit_values(self) -> list[Edit]:
        """Replace CURRENT_TIMESTAMP and the connection's state, and add the times that are left out."""
        edits = []
        for call in self.calls.all:
            if call.name in CURRENT:
                edits.append(self.replace(call, quote_text(self._timestamp[_CURRENT[call.name]])))
            elif call.source is Source.STATE:
                edits.append(self.replace(call, self._state(call.name)))
            elif call.name in TIME_ARGUMENTS and not call.times:
                place = self.tokens[call.stop - 1].start
                comma = "" if self.tokens[call.stop - 2].text == "(" else ", "
                edits.append(Edit(place, place, comma + quote_text(self.now)))
        return edits

    def _state(self, name: str) -> str:
        value: int | None = getattr(self.context.connection, name)
        if value is None:
            raise NotSupportedError(
                f"{name}() is not known here, because no answer has come yet: run the write outside of the pipeline"
            )
        return self._integer(value)

    def _integer(self, value: int) -> str:
        if self.calls.has_order:
            return f"({value}+0)"  # no bare integer: ORDER BY 1 means the first column
        return f"({value})" if value < 0 else str(value)

    def replace(self, part: SqlCall | Argument, text: str) -> Edit:
        """Put a text in place of a call or an argument."""
        return Edit(self.tokens[part.start].start, self.tokens[part.stop - 1].end, text)

    # Random numbers.

    def randoms(self, render: Callable[[SqlCall], str]) -> list[Edit]:
        """Replace each random number of a write by what `render` returns for it; those of a query stay."""
        if not self.is_replicated:
            return []
        calls = [call for call in self.calls.all if call.source is Source.RANDOM]
        for call in calls:
            self._check_random(call)
        return [self.replace(call, render(call)) for call in calls]

    def _check_random(self, call: SqlCall) -> None:
        if call.name in EXTENSIONS:
            raise NotSupportedError(
                f"{call.name}() would give another value on every node: "
                "make the value in the program (with uuid.uuid4(), say) and bind it"
            )
        if self.calls.repeated[call.start]:
            raise NotSupportedError(
                f"{call.name}() would give other values on every node here, where it may be evaluated for "
                "many rows: make the values in the program and bind them, one row at a time or with "
                "executemany()"
            )
        if call.name == "randomblob" and (call.size is None or call.size > _LARGEST_BLOB):
            raise NotSupportedError(
                "randomblob() would give another value on every node; it can be replaced only with a "
                f"literal size up to {_LARGEST_BLOB}: bind os.urandom(n) instead"
            )

    def draw(self, call: SqlCall) -> int | bytes:
        """Return a value as random() or randomblob() would."""
        if call.size is not None:
            return self.context.random_bytes(call.size)
        number = int.from_bytes(self.context.random_bytes(8), "big", signed=True)
        # As in SQLite, so that abs(random()) never overflows.
        return -(number & _LARGEST_INTEGER) if number < 0 else number

    def random_literal(self, call: SqlCall) -> str:
        """Return a random value as a literal."""
        value = self.draw(call)
        return f"x'{value.hex()}'" if isinstance(value, bytes) else self._integer(value)

    # Times.

    def find_now(self, values: Sequence[Value] | None) -> Iterator[tuple[SqlCall, Argument, bool]]:
        """Yield the arguments that mean the current time, and whether they also show its milliseconds.

        Without values, yield those that need none.
        """
        for call in self.time_calls:
            for argument in call.times:
                if values is None and argument.numbers:
                    continue
                meaning = argument.meaning(values or ())
                if meaning is Meaning.DOUBTFUL and self.is_replicated:
                    raise NotSupportedError(
                        f"the time {_source(self.statement, argument)} given to {call.name}() is put together "
                        "in SQL and could come out as 'now', which differs on every node: compute the time in "
                        "the program and bind it"
                    )
                if meaning in (Meaning.NOW, Meaning.SUBSECOND):
                    self._check_no_column(argument)
                    yield call, argument, meaning is not Meaning.NOW and call.name != "timediff"

    def _check_no_column(self, argument: Argument) -> None:
        """Refuse a text in double quotes if there may be a column of this name: it would mean that."""
        tokens = self.tokens[argument.start : argument.stop]
        text = next(token for token in tokens if token.text not in ("(", "+"))
        if text.text[0] != '"':
            return
        name = fold(text.name)
        arguments = {a.start for call in self.time_calls for a in (*call.times, *call.modifiers)}
        schema = self.context.schema
        for index, token in enumerate(self.tokens):
            if token.kind not in (TokenKind.WORD, TokenKind.QUOTED):
                continue
            table = schema.table(token.name) if schema is not None else None
            if (table is not None and table.column(name) is not None) or (
                fold(token.name) == name
                and index not in arguments
                and self.tokens[index - 1].keyword != "AS"
            ):
                raise ProgrammingError(
                    f"{_source(self.statement, argument)} may be a column or the text {name!r} here: "
                    "write a text in single quotes, and the table's name before a column"
                )

    def show_milliseconds(self, call: SqlCall) -> list[Edit]:
        """Add the modifier that shows them, as the last one: some others have to be the first."""
        place = self.tokens[call.stop - 1].start
        return [Edit(place, place, ", 'subsec'")]

    def check_zones(self, values: Sequence[Value] | None) -> None:
        """Refuse time zones in what is replicated: each node has its own."""
        if not self.is_replicated:
            return
        for call in calls_in(self._original).all:
            for argument in call.modifiers:
                if values is None and argument.numbers:
                    continue
                if argument.meaning(values or ()) is not Meaning.OTHER:
                    raise NotSupportedError(
                        f"{call.name}() with the modifier {_source(self._original, argument)} depends on the time "
                        "zone of each node: convert the time in the program and bind it"
                    )

    def row(self, values: Sequence[Value]) -> Sequence[Value]:
        """Return one of many rows. A text such as 'now' can only be replaced if it is nothing but a time."""
        times = list(self.find_now(values))
        self.check_zones(values)
        frozen = list(values)
        for _, argument, shows_milliseconds in times:
            if not argument.numbers:
                continue
            if shows_milliseconds or argument.number not in self.only_times:
                raise NotSupportedError(
                    f"a value of {_source(self.statement, argument)} would be read as the current time of every "
                    "node: bind the time itself"
                )
            frozen[argument.number - 1] = self.now
        return frozen

    def labels(self, edits: Sequence[Edit]) -> list[Edit]:
        """Keep the names of result columns whose expressions change."""
        return [
            Edit(label.stop, label.stop, f" AS {quote_name(label.text)}")
            for label in self.calls.labels
            if any(label.start <= edit.start < label.stop for edit in edits)
        ]


def _source(statement: Statement, argument: Argument) -> str:
    first, last = statement.tokens[argument.start], statement.tokens[argument.stop - 1]
    return statement.text[first.start : last.end]
