"""Functions that are not deterministic: which they are, and where SQL calls them.

They read a clock, a random source, the state of a connection or the time zone of a node.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from pyrqlite._sql.identifiers import ends_operand, fold, words
from pyrqlite._sql.select import split_commas
from pyrqlite._sql.statement import STATE_FUNCTIONS, closing
from pyrqlite._sql.tokens import Token, TokenKind, significant
from pyrqlite.types import Value


class Source(enum.Flag):
    """What a value depends on beside the data."""

    NONE = 0
    CLOCK = enum.auto()
    RANDOM = enum.auto()
    STATE = enum.auto()  # of the connection
    ZONE = enum.auto()  # the time zone of the node


# These can be written without parentheses.
CURRENT = frozenset({"current_timestamp", "current_date", "current_time"})
# The places of the arguments that are times. Modifiers follow them.
TIME_ARGUMENTS: Mapping[str, range] = {
    **dict.fromkeys(("date", "time", "datetime", "julianday", "unixepoch"), range(1)),
    "strftime": range(1, 2),
    "timediff": range(2),
}
# Functions of well-known extensions, which rqlite can load.
EXTENSIONS = frozenset({"uuid", "uuid4", "uuid7", "gen_random_uuid"})
_SOURCES: Mapping[str, Source] = {
    **dict.fromkeys((*CURRENT, *TIME_ARGUMENTS), Source.CLOCK),
    **dict.fromkeys(("random", "randomblob", *EXTENSIONS), Source.RANDOM),
    **dict.fromkeys(STATE_FUNCTIONS, Source.STATE),
}
_HINT = re.compile(r"current_|date|time|julianday|unixepoch|random|insert_rowid|changes|uuid", re.I)


class Meaning(enum.Enum):
    """What an argument means to a date function."""

    NOW = "now"
    SUBSECOND = "subsec"  # as a time: now, shown with milliseconds
    ZONE = "localtime"
    OTHER = ""
    DOUBTFUL = "?"  # it is put together in SQL, and could come out as one of those above


_MEANINGS = {
    "now": Meaning.NOW,
    "subsec": Meaning.SUBSECOND,
    "subsecond": Meaning.SUBSECOND,
    "localtime": Meaning.ZONE,
    "utc": Meaning.ZONE,
}
# What matters as a time and as a modifier, with the letters that spell it. The n of "now" can come from elsewhere:
# a NULL or an infinity turned into text.
_AS_TIME = {Meaning.NOW: ("ow",), Meaning.SUBSECOND: ("subec",)}
_AS_MODIFIER = {Meaning.ZONE: ("utc", "localtime")}


def meaning_of(value: Value) -> Meaning:
    """Return what `value` means. SQLite reads texts and blobs alike, up to the first NUL."""
    return _MEANINGS.get(_text(value).partition("\0")[0], Meaning.OTHER)


def _text(value: Value) -> str:
    if isinstance(value, bytes):
        value = value.decode("latin-1")
    return fold(value) if isinstance(value, str) else ""


@dataclass(frozen=True)
class Argument:
    """An argument of a date function, between two token indexes.

    `texts` and `numbers` are the literals and the placeholders in it. If it is nothing else than one of them,
    `is_single` is set; if columns or subqueries take part, `has_columns`.
    """

    start: int
    stop: int
    texts: Sequence[str]
    numbers: Sequence[int]
    is_single: bool
    has_columns: bool
    meanings: Mapping[Meaning, Sequence[str]]

    @property
    def number(self) -> int | None:
        """The number of the placeholder that is the complete argument."""
        return self.numbers[0] if self.is_single and self.numbers else None

    def meaning(self, values: Sequence[Value] = ()) -> Meaning:
        """Return what the argument means with these values. A missing value could mean anything."""
        if any(number > len(values) for number in self.numbers):
            return Meaning.DOUBTFUL
        parts: list[Value] = [*self.texts, *(values[number - 1] for number in self.numbers)]
        found = next((m for m in map(meaning_of, parts) if m in self.meanings), Meaning.OTHER)
        if self.is_single:
            return found
        if self.has_columns:
            # What a column holds is not known here, but a literal beside it counts.
            is_doubtful = found is not Meaning.OTHER
        else:
            letters = set("".join(map(_text, parts)))
            spelled = (word for each in self.meanings.values() for word in each)
            is_doubtful = any(letters.issuperset(word) for word in spelled)
        return Meaning.DOUBTFUL if is_doubtful else Meaning.OTHER


@dataclass(frozen=True)
class SqlCall:
    """A call of a function that is not deterministic, between two token indexes. `name` is folded.

    `times` and `modifiers` are the arguments of a date function. `size` is that of a random blob, None if it is
    not a literal.
    """

    name: str
    start: int
    stop: int
    source: Source
    times: Sequence[Argument] = ()
    modifiers: Sequence[Argument] = ()
    size: int | None = None


def sources_of(sql: str) -> Source:
    """Return all that an expression or a complete definition may depend on."""
    found = Source.NONE
    if may_have_calls(sql):
        for call in find_calls(significant(sql)):
            found |= call.source
    return found


def may_have_calls(sql: str) -> bool:
    """Return False if a quick look shows that SQL calls no such function."""
    return _HINT.search(sql) is not None


# A name follows these words, and not an expression.
_BEFORE_NAME = words("AS COLLATE INTO JOIN RECURSIVE SET TABLE UPDATE WITH")


def find_calls(
    tokens: Sequence[Token], numbers: Mapping[int, int] | None = None, names: Sequence[int] = ()
) -> Iterator[SqlCall]:
    """Yield the calls in these tokens in order; one inside another's arguments follows it.

    `numbers` gives the number of each placeholder by its start in the text. `names` is true at the indexes of
    tokens that can only be names.
    """
    return (call for call in find_all_calls(tokens, numbers, names) if call.source)


def find_all_calls(
    tokens: Sequence[Token], numbers: Mapping[int, int] | None = None, names: Sequence[int] = ()
) -> Iterator[SqlCall]:
    """Do the same, with the calls of date functions that depend on data only."""
    for index, token in enumerate(tokens):
        if (
            token.kind not in (TokenKind.WORD, TokenKind.QUOTED)
            or (name := fold(token.name)) not in _SOURCES
        ):
            continue
        before = tokens[index - 1] if index else None
        if (names and names[index]) or (
            before is not None
            and (before.text == "." or before.keyword in _BEFORE_NAME or ends_operand(before))
        ):
            continue
        if name in CURRENT and token.kind is TokenKind.WORD:
            yield SqlCall(name, index, index + 1, Source.CLOCK)
        elif index + 1 < len(tokens) and tokens[index + 1].text == "(":
            call = _call(tokens, numbers or {}, index, name)
            if call is not None:
                yield call


def _call(
    tokens: Sequence[Token], numbers: Mapping[int, int], index: int, name: str
) -> SqlCall | None:
    end = closing(tokens, index + 1)
    if end == len(tokens):
        return None  # it is not closed: SQLite refuses it
    arguments = _arguments(tokens, index + 2, end)
    if name not in TIME_ARGUMENTS:
        if len(arguments) != (name == "randomblob") and name != "uuid7":
            return None  # SQLite refuses it
        size = _size(tokens[slice(*arguments[0])]) if name == "randomblob" else None
        return SqlCall(name, index, end + 1, _SOURCES[name], size=size)
    if name == "strftime" and not arguments:
        return None  # NULL, and not the time
    places = TIME_ARGUMENTS[name]
    times = [
        _argument(tokens, numbers, *each, _AS_TIME)
        for each in arguments[places.start : places.stop]
    ]
    modifiers = [
        _argument(tokens, numbers, *each, _AS_MODIFIER) for each in arguments[places.stop :]
    ]
    source = Source.NONE
    if not times or any(time.meaning() is not Meaning.OTHER for time in times):
        source |= Source.CLOCK
    if any(modifier.meaning() is not Meaning.OTHER for modifier in modifiers):
        source |= Source.ZONE
    return SqlCall(name, index, end + 1, source, times, modifiers)


def _arguments(tokens: Sequence[Token], start: int, stop: int) -> list[tuple[int, int]]:
    if start < stop and tokens[start].keyword in ("DISTINCT", "ALL"):
        start += 1
    return split_commas(tokens, start, stop) if start < stop else []


def _size(argument: Sequence[Token]) -> int | None:
    """Return the size that randomblob gives for a literal argument."""
    sign = 1
    while argument and argument[0].text in ("+", "-"):
        sign = -sign if argument[0].text == "-" else sign
        argument = argument[1:]
    if len(argument) != 1 or argument[0].kind is not TokenKind.NUMBER:
        return None
    text = argument[0].text.replace("_", "")
    number = int(text, 16) if text[:2] in ("0x", "0X") else float(text)
    if abs(number) > 2**31:
        return None
    return max(1, sign * int(number))


def _argument(
    tokens: Sequence[Token],
    numbers: Mapping[int, int],
    start: int,
    stop: int,
    meanings: Mapping[Meaning, Sequence[str]],
) -> Argument:
    single = _single(tokens, start, stop)
    parts = [single] if single is not None else [*_parts(tokens, start, stop)]
    has_columns = single is None and any(
        part.kind in (TokenKind.WORD, TokenKind.QUOTED) for part in parts
    )
    if has_columns:
        parts += _parts_of_columns(tokens, start, stop)
    texts = [
        bytes.fromhex(part.text[2:-1]).decode("latin-1")
        if part.kind is TokenKind.BLOB
        else part.name
        for part in parts
        if part.kind in (TokenKind.STRING, TokenKind.BLOB) or part.text[0] == '"'
    ]
    placeholders = [
        numbers.get(part.start, 1) for part in parts if part.kind is TokenKind.PARAMETER
    ]
    return Argument(start, stop, texts, placeholders, single is not None, has_columns, meanings)


def _single(tokens: Sequence[Token], start: int, stop: int) -> Token | None:
    """Return the literal or placeholder that is the argument, without parentheses, plus signs and COLLATE."""
    while stop - start > 1:
        if tokens[start].text == "+":
            start += 1
        elif tokens[stop - 2].keyword == "COLLATE":
            stop -= 2
        elif tokens[start].text == "(" and closing(tokens, start) == stop - 1:
            start, stop = start + 1, stop - 1
        else:
            return None
    token = tokens[start]
    is_text = (
        token.kind in (TokenKind.STRING, TokenKind.BLOB, TokenKind.PARAMETER)
        or token.text[0] == '"'
    )
    return token if is_text else None


# Functions whose result has no other letters than their arguments. Of nested date functions only strftime can have
# others, by its format.
_PASSIVE = words(
    """
    lower upper substr substring replace trim ltrim rtrim coalesce ifnull nullif iif if max min printf
    format concat concat_ws abs round length instr unicode hex sign likely unlikely
    """
)
_EXPRESSION_WORDS = words(
    """
    ALL AND BETWEEN CASE CAST CURRENT_DATE CURRENT_TIME CURRENT_TIMESTAMP DISTINCT ELSE END ESCAPE EXISTS FALSE FROM
    GLOB IN IS ISNULL LIKE LIMIT NOT NOTNULL NULL OR SELECT THEN TRUE UNION VALUES WHEN WHERE
    """
)
_ANY_TEXT = Token(TokenKind.STRING, "'subecowlocaltime'", 0)


def _parts(tokens: Sequence[Token], start: int, stop: int) -> Iterator[Token]:
    """Yield what the text of an expression can be made of: literals, placeholders, columns.

    A function that can return any text counts as a literal with all letters that matter.
    """
    index = start
    while index < stop:
        token = tokens[index]
        index += 1
        if token.kind in (TokenKind.STRING, TokenKind.BLOB, TokenKind.PARAMETER):
            yield token
        elif token.keyword in ("COLLATE", "AS"):  # the name of a collation or a type follows
            while index < stop and tokens[index].kind in (TokenKind.WORD, TokenKind.QUOTED):
                index += 1
        elif (
            token.kind not in (TokenKind.WORD, TokenKind.QUOTED)
            or token.keyword in _EXPRESSION_WORDS
        ):
            continue
        elif index == stop or tokens[index].text != "(":
            yield token
        elif fold(token.name) in TIME_ARGUMENTS:
            end = closing(tokens, index)
            if fold(token.name) == "strftime":
                for each in _arguments(tokens, index + 1, end)[:1]:
                    yield from _parts(tokens, *each)
            index = end + 1
        elif fold(token.name) not in _PASSIVE:
            yield _ANY_TEXT


def _parts_of_columns(tokens: Sequence[Token], start: int, stop: int) -> Iterator[Token]:
    """Yield what the statement itself puts into these columns: results of WITH and FROM, new rows."""
    if any(fold(token.name) == "excluded" for token in tokens[start:stop]):
        yield from _results(tokens, 0, start)
    for index in range(1, len(tokens) - 1):
        if (
            tokens[index].text == "("
            and tokens[index + 1].keyword in ("SELECT", "VALUES", "WITH")
            and tokens[index - 1].keyword in ("AS", "MATERIALIZED", "FROM", "JOIN")
        ):
            end = closing(tokens, index)
            if not index < start < end:
                yield from _results(tokens, index, end)


_BEFORE_RESULT = words("( , SELECT DISTINCT ALL THEN ELSE")


def _results(tokens: Sequence[Token], start: int, stop: int) -> Iterator[Token]:
    """Yield the literals and placeholders that are results by themselves."""
    index = start + 1
    while index < stop:
        token, before = tokens[index], tokens[index - 1]
        if token.text == "(" and fold(before.name) in TIME_ARGUMENTS:
            index = closing(tokens, index)
            continue
        if before.text.upper() in _BEFORE_RESULT and token.kind in (
            TokenKind.STRING,
            TokenKind.PARAMETER,
        ):
            yield token
        index += 1
