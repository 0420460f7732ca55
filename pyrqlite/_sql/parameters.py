"""Number the placeholders of a statement, and check and adapt the values for them.

The driver always sends values by position, in the order of SQLite's numbers, whatever style the program uses.

    rule                                              without it
    a text such as "x'00'" gets a prefix, which       rqlite would store a blob
      the SQL removes
    infinity is sent as 1 or -1, times 9e999          JSON could not hold it
    NaN, huge integers and lone surrogates            a deferred write would fail only at the commit,
      are refused at once                               or store another value
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from pyrqlite._sql.text_edits import Edit, splice
from pyrqlite.errors import DataError, InvalidStatementError, ProgrammingError
from pyrqlite.types import IN_LIST_ADVICE, NATIVE_TYPES, Value

Parameters = Sequence[object] | Mapping[str, object]
Adapt = Callable[[object], Value]

# rqlite takes a text of this shape for a blob, and trims it first.
_BLOB_LOOKALIKE = re.compile(r"\s*[xX]'(?:[0-9a-fA-F]{2})*'\s*")
_INT_MIN, _INT_MAX = -(2**63), 2**63 - 1


class Placeholder(NamedTuple):
    """One placeholder in the text of a statement. It is known even if the grammar does not know the statement."""

    number: int  # as SQLite numbers it, from 1
    text: str  # as it was written
    start: int
    stop: int


class Placeholders:
    """The placeholders of one statement, numbered as SQLite numbers them, from the start and text of each."""

    all: list[Placeholder]  # in the order of the text
    count: int  # how many values SQLite wants
    names: tuple[str | None, ...]  # of each value, without the prefix

    def __init__(self, written: Iterable[tuple[int, str]], sql: str = "") -> None:
        self._sql = sql  # for advice in errors
        numbers: dict[str, int] = {}
        count = 0
        self.all = []
        named: dict[int, str] = {}
        for start, text in written:
            if text == "?":
                number = count + 1
            elif text[0] == "?":
                number = int(text[1:])
                if not 1 <= number <= 32766:
                    raise InvalidStatementError("variable number must be between ?1 and ?32766")
                named.setdefault(number, text[1:])
            else:
                number = numbers.setdefault(text, count + 1)
                named.setdefault(number, text[1:])
            count = max(count, number)
            self.all.append(Placeholder(number, text, start, start + len(text)))
        self.count = count
        self.names = tuple(map(named.get, range(1, count + 1)))
        self.has_names = bool(named)
        self._is_positional = not numbers
        # As PEP 249 has them: `:1`, `:2`.
        self._is_numeric = not self._is_positional and all(
            each.text.isascii() and each.text[1:].isdecimal() for each in self.all
        )

    def arrange(self, parameters: Parameters | None) -> Sequence[object]:
        """Return the values in the order of their numbers. Raises ProgrammingError if they do not fit."""
        if parameters is None:
            parameters = ()
        if not isinstance(parameters, (tuple, list)):
            if isinstance(parameters, Mapping):
                return self._by_names(parameters)
            parameters = _as_sequence(parameters)
        if self._is_numeric:
            return self._by_numbers(parameters)
        if not self._is_positional:
            names = ", ".join(f":{name}" for name in self.names if name is not None)
            raise ProgrammingError(
                f"The statement has named placeholders ({names}), but you supplied a sequence "
                "(which has no names): pass a dict."
            )
        if len(parameters) != self.count:
            raise _wrong_count(self.count, len(parameters), self._sql)
        return parameters

    def arrange_all(self, rows: Sequence[Parameters]) -> Sequence[Sequence[object]]:
        """Return the values of each row in the order of their numbers. Raises ProgrammingError for a misfit."""
        if (
            self._is_positional
            and {*map(type, rows)} <= {tuple, list}
            and {*map(len, rows)} == {self.count}
        ):
            return rows  # type: ignore[return-value]
        return [self.arrange(row) for row in rows]

    def _by_names(self, parameters: Mapping[str, object]) -> list[object]:
        values: list[object] = []
        for number, name in enumerate(self.names, 1):
            if name is None:
                raise ProgrammingError(
                    f"Binding {number} has no name, but you supplied a dictionary (which has only names)."
                )
            try:
                values.append(parameters[name])
            except KeyError:
                raise ProgrammingError(
                    f"You did not supply a value for binding parameter :{name}."
                ) from None
        return values

    def _by_numbers(self, parameters: Sequence[object]) -> list[object]:
        numbers = [int(name or "0") for name in self.names]
        if min(numbers) < 1:
            raise ProgrammingError("numbered placeholders begin with :1")
        wanted = max(numbers)
        if wanted != len(parameters):
            raise _wrong_count(wanted, len(parameters), self._sql)
        return [parameters[number - 1] for number in numbers]


def _as_sequence(parameters: object) -> Sequence[object]:
    if isinstance(parameters, (str, bytes)):
        raise ProgrammingError(
            f"parameters are a {type(parameters).__name__}, not a sequence or mapping of values: "
            "write (value,) for a single one"
        )
    if not hasattr(parameters, "__len__") or not hasattr(parameters, "__getitem__"):
        raise ProgrammingError(
            f"parameters are of unsupported type {type(parameters).__name__}: pass a sequence or a mapping"
        )
    return [parameters[index] for index in range(len(parameters))]


def _wrong_count(wanted: int, supplied: int, sql: str) -> ProgrammingError:
    advice = ""
    if supplied > wanted and re.search(r"(?<!')%(\(\w+\))?[sd]\b", sql):
        advice = " For placeholders, write ? instead of %s, and :name instead of %(name)s."
    elif supplied > wanted and re.search(r"\bIN\s*\(\s*\?\s*\)", sql, re.IGNORECASE):
        advice = f" {IN_LIST_ADVICE}."
    return ProgrammingError(
        "Incorrect number of bindings supplied. "
        f"The current statement uses {wanted}, and there are {supplied} supplied.{advice}"
    )


@dataclass(slots=True)
class BoundParameters:
    """The values of one statement, adapted and checked, and how their placeholders have to be written.

    `templates` maps the number of a placeholder to the SQL that must replace it, for values that
    JSON or the server would change on their way.
    """

    values: list[Value]
    templates: dict[int, str]


# A text that looks like a blob travels with one more character in front.
_AS_TEXT = "substr({},2)"
_TIMES_INFINITY = "({}*9e999)"


def are_bound(values: Sequence[Any]) -> bool:
    """Return True if `bind` would leave all values unchanged. It is a shortcut: False means "call `bind`"."""
    for value in values:
        kind = type(value)
        if kind is int:
            if not _INT_MIN <= value <= _INT_MAX:
                return False
        elif kind is str:
            if "'" in value or not value.isascii():
                return False
        elif kind is float and not math.isfinite(value):
            return False
        if kind not in NATIVE_TYPES:
            return False
    return True


def bind(values: Sequence[object], adapt: Adapt) -> BoundParameters:
    """Adapt and check `values`, given in the order of their numbers.

    Raises OverflowError for an int beyond 64 bits, DataError for NaN, ProgrammingError for a type without
    an adapter, UnicodeEncodeError for lone surrogates.
    """
    bound: list[Value] = []
    templates: dict[int, str] = {}
    for value in values:
        fit: Value = value if type(value) in NATIVE_TYPES else adapt(value)  # type: ignore[assignment]
        if type(fit) is str:
            if not fit.isascii():
                fit.encode()  # raises UnicodeEncodeError now, not at the commit
            if "'" in fit and _BLOB_LOOKALIKE.fullmatch(fit):
                fit = f"_{fit}"
                templates[len(bound) + 1] = _AS_TEXT
        elif type(fit) is int:
            if not _INT_MIN <= fit <= _INT_MAX:
                raise int_too_large()
        elif type(fit) is float and not math.isfinite(fit):
            fit = 1 if checked(fit, adapt) == math.inf else -1
            templates[len(bound) + 1] = _TIMES_INFINITY
        bound.append(fit)
    return BoundParameters(bound, templates)


def bind_stored(values: Sequence[Value]) -> BoundParameters:
    """Bind values that came from the database: no adapter of the application changes them."""
    return bind(values, _unchanged)


def _unchanged(value: object) -> Value:
    return value  # type: ignore[return-value]  # it came from SQLite


def checked(value: object, adapt: Adapt) -> Value:
    """Return `value` as one of SQLite's types. Raises DataError for NaN, which SQLite does not have."""
    fit: Value = value if type(value) in NATIVE_TYPES else adapt(value)  # type: ignore[assignment]
    if fit != fit:
        raise DataError("SQLite cannot store NaN: bind None for NULL")
    return fit


def int_too_large() -> OverflowError:
    """Return the error that `sqlite3` raises too: SQLite's integers have 64 bits."""
    return OverflowError("Python int too large to convert to SQLite INTEGER")


def apply_templates(text: str, placeholders: Placeholders, templates: Mapping[int, str]) -> str:
    """Return `text` with the placeholders of these numbers rewritten."""
    if not templates:
        return text
    edits = [
        Edit(each.start, each.stop, templates[each.number].format(each.text))
        for each in placeholders.all
        if each.number in templates
    ]
    return splice(text, edits)
