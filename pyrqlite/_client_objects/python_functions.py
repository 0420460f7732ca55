"""Register user-defined Python functions and collations with apsw.

Applications write these callbacks for `sqlite3`, whose conventions differ from apsw's. The wrappers
in this module reproduce the value conversions, aggregate protocol and error messages of `sqlite3`.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

import apsw

from pyrqlite._engine.engine_session import FunctionKind
from pyrqlite._protocol.error_mapping import statement_error
from pyrqlite._sql.identifiers import fold
from pyrqlite.errors import NotSupportedError, ProgrammingError
from pyrqlite.types import Value

type Authorizer = Callable[[int, str | None, str | None, str | None, str | None], int]

_METHOD_FAILED = "user-defined aggregate's '{}' method raised error"
_MAX_ARGUMENTS = 127
_DETERMINISTIC = 2048  # SQLite's flag


class Function(NamedTuple):
    """A user-defined scalar function, aggregate, window function or collation."""

    kind: FunctionKind
    callback: Callable[..., Any]
    is_deterministic: bool = False


class Functions:
    """An immutable registry of a connection's user-defined functions and collations."""

    def __init__(self, all: dict[tuple[str, int | None], Function] | None = None) -> None:
        # Keyed by (folded name, argument count). The count is -1 if variadic, None for a collation.
        self._all = all or {}
        self.names = frozenset(name for name, _ in self._all)

    def replace(self, name: str, count: int | None, function: Function) -> Functions:
        """Return a copy with `function` added or replaced, or removed if its callback is None."""
        if count is None and not (function.callback is None or callable(function.callback)):
            raise TypeError("parameter must be callable")
        if "\0" in name:
            raise ValueError("embedded null character")
        name.encode()  # raises for lone surrogates, as in `sqlite3`

        if count is not None and not -1 <= count <= _MAX_ARGUMENTS:
            message = (
                f"the number of arguments must be between -1 and {_MAX_ARGUMENTS}, not {count}"
            )
            if function.kind == "window":
                raise ProgrammingError(message)
            raise statement_error(message)
        if count is None and fold(name) == "binary":
            raise NotSupportedError(
                "cannot override the default collation BINARY: choose another name"
            )

        merged = {**self._all, (fold(name), count): function}
        kept = {key: entry for key, entry in merged.items() if entry.callback is not None}
        return Functions(kept)

    def find(self, name: str, count: int) -> Function | None:
        """Look up a function by name and argument count, falling back to a variadic overload."""
        return self._all.get((name, count)) or self._all.get((name, -1))

    def rows(self) -> list[tuple[Value, ...]]:
        """Return the functions as rows of `PRAGMA function_list`."""
        rows: list[tuple[Value, ...]] = []
        for (name, count), function in self._all.items():
            if count is not None:
                flags = _DETERMINISTIC if function.is_deterministic else 0
                rows.append((name, 0, function.kind[0], "utf8", count, flags))
        return rows

    def define_in(self, sqlite: apsw.Connection, old: Functions) -> None:
        """Register these functions with `sqlite`, and unregister any that are only in `old`."""
        for name, count in old._all.keys() - self._all.keys():
            if count is None:
                sqlite.create_collation(name, None)
            else:
                sqlite.create_scalar_function(name, None, count)

        for (name, count), (kind, callback, is_deterministic) in self._all.items():
            if count is None:
                sqlite.create_collation(name, partial(_compare, callback))
            elif kind == "scalar":
                call = partial(_call, callback, "user-defined function raised exception")
                sqlite.create_scalar_function(name, call, count, deterministic=is_deterministic)
            elif kind == "aggregate":
                sqlite.create_aggregate_function(name, partial(_Aggregate, callback), count)
            else:
                sqlite.create_window_function(name, partial(_Aggregate, callback), count)


class _Aggregate:
    """Adapts a `sqlite3` aggregate class to apsw, instantiating it at each group's first row."""

    def __init__(self, factory: Callable[[], Any]) -> None:
        self._factory = factory
        self._object = None

    def step(self, *values: Any) -> None:
        if self._object is None:
            self._object = _call_or_fail(self._factory, _METHOD_FAILED.format("__init__"))
        self._run("step", *values)

    def inverse(self, *values: Any) -> None:
        self._run("inverse", *values)

    def value(self) -> Value:
        return self._result("value")

    def final(self) -> Value:
        return self._result("finalize")

    def _run(self, method: str, *values: Value) -> None:
        _call_or_fail(self._method(method), _METHOD_FAILED.format(method), *values)

    def _result(self, method: str) -> Value:
        if self._object is None:
            return None
        return _call(self._method(method), _METHOD_FAILED.format(method))

    def _method(self, name: str) -> Any:
        failure = f"user-defined aggregate's '{name}' method not defined"
        return _call_or_fail(getattr, failure, self._object, name)


def _call_or_fail(callback: Callable[..., Any], failure: str, *values: Any) -> Any:
    try:
        return callback(*values)
    except MemoryError:
        raise
    except OverflowError as error:
        raise statement_error("string or blob too big") from error
    except Exception as error:
        raise statement_error(failure) from error


def _call(callback: Callable[..., Any], failure: str, *values: Value) -> Value:
    result: Value = _call_or_fail(lambda: _as_value(callback(*values)), failure)
    return result


def _as_value(result: Any) -> Value:
    if isinstance(result, int) and not -(2**63) <= result < 2**63:
        raise OverflowError("Python int too large to convert to SQLite INTEGER")
    if isinstance(result, str) and not result.isascii():
        result.encode()  # raises for lone surrogates
    if result is None or isinstance(result, (int, float, str)):
        return result

    view = memoryview(result)
    if not view.contiguous:
        raise BufferError("the buffer is not contiguous")
    return view.tobytes()


def _compare(callback: Callable[[str, str], Any], left: str, right: str) -> int:
    order = callback(left, right)
    if not isinstance(order, int):
        return 0
    return max(-1, min(order, 1))  # SQLite takes a C int
