"""Parameters and adapters."""

import datetime
import decimal
import sqlite3
import warnings
from typing import Any

from .model import Observed, differs, error_of, same


@same
def parameters(module: Any, connection: Any) -> Observed:
    def fetch(sql: str, *values: Any) -> Any:
        return connection.execute(sql, *values).fetchall()

    yield fetch("SELECT ?, ?", (1, "a"))
    yield fetch("SELECT ?, ?", [1, "a"])
    yield fetch("SELECT ?2, ?1", (1, "a"))
    yield fetch("SELECT ?2, ?2", (1, "a"))
    yield fetch("SELECT :a, @b, $c, :a", {"a": 1, "b": 2, "c": 3, "more": 4})
    yield fetch("SELECT '?', \"?\", ? -- ?", (1,))
    yield fetch("SELECT 1", ())
    yield fetch("SELECT 1", {})
    yield fetch("SELECT 1 /* :a */")
    yield fetch("SELECT ?", range(7, 8))
    yield error_of(fetch, "SELECT ?")
    yield error_of(fetch, "SELECT ?", ())
    yield error_of(fetch, "SELECT ?", (1, 2))
    yield error_of(fetch, "SELECT 1", (1,))
    yield error_of(fetch, "SELECT :a", {"b": 1})
    yield error_of(fetch, "SELECT ?", {"a": 1})
    yield error_of(fetch, "SELECT ?", 5)
    yield error_of(fetch, "SELECT ?", {1})
    yield error_of(fetch, "SELECT ?0", (1,))
    yield error_of(fetch, "SELECT ?32767", (1,)) != "no error"
    yield error_of(fetch, "SELECT ?", (object(),))
    yield error_of(fetch, "SELECT ?", (2**64,))
    yield error_of(fetch, "SELECT ?", ("\ud800",))


@differs(
    "a string is rarely intended as a sequence of parameters",
    dict.fromkeys(range(3), "ProgrammingError"),
)
def texts_as_parameters(module: Any, connection: Any) -> Observed:
    connection.execute("CREATE TABLE x (a)")
    yield error_of(connection.execute, "SELECT ?", "a")
    yield error_of(connection.execute, "SELECT ?", b"a")
    yield error_of(connection.executemany, "INSERT INTO x VALUES (?)", "abc")


@differs("`:1` is PEP 249's numeric style; sqlite3 treats it as a name", {0: [("b", "a")]})
def numeric_style(module: Any, connection: Any) -> Observed:
    if module is sqlite3:
        return [error_of(connection.execute, "SELECT :2, :1", ("a", "b"))]
    return [connection.execute("SELECT :2, :1", ("a", "b")).fetchall()]


@same
def names_with_a_sequence(module: Any, connection: Any) -> Observed:
    return [error_of(connection.execute, "SELECT :a", (1,))]


@differs("SQLite has no NaN: an error is better than a NULL", {0: "DataError"})
def not_a_number(module: Any, connection: Any) -> Observed:
    return [error_of(connection.execute, "SELECT ?", (float("nan"),))]


class Point:
    """A value that adapts itself through `__conform__`."""

    def __conform__(self, protocol: Any) -> str | None:
        return "1;2" if protocol is sqlite3.PrepareProtocol else None


class Text(str):
    """A str subclass."""


class Number(int):
    """An int subclass."""


@same
def adapted_parameters(module: Any, connection: Any) -> Observed:
    def fetch(value: Any) -> Any:
        return connection.execute("SELECT ?, typeof(?)", (value, value)).fetchone()

    yield fetch(True)
    yield fetch(Text("x"))
    yield fetch(Number(7))
    yield fetch(bytearray(b"ab"))
    yield fetch(memoryview(b"ab"))
    yield fetch(Point())
    yield fetch(module.Binary(b"ab"))
    yield error_of(fetch, (1,))
    yield error_of(fetch, {})
    yield error_of(fetch, ...)


@differs("the driver also has adapters for Decimal, time and UUID", {0: ("1.50", "text")})
def more_adapters(module: Any, connection: Any) -> Observed:
    value = decimal.Decimal("1.50")
    try:
        return [connection.execute("SELECT ?, typeof(?)", (value, value)).fetchone()]
    except sqlite3.Error as error:
        return [type(error).__name__]


@same
def dates(module: Any, connection: Any) -> Observed:

    moment = datetime.datetime(2024, 1, 2, 3, 4, 5, 678)
    values = [moment, moment.replace(microsecond=0), moment.date()]
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)
        return [connection.execute("SELECT ?", (value,)).fetchone() for value in values]


@same
def registered_adapters(module: Any, connection: Any) -> Observed:
    class Kind:
        pass

    class Kin(Kind):
        pass

    module.register_adapter(Kind, lambda value: b"kind")
    yield connection.execute("SELECT ?", (Kind(),)).fetchone()
    yield error_of(connection.execute, "SELECT ?", (Kin(),))
    module.register_adapter(Kind, lambda value: [1])
    yield error_of(connection.execute, "SELECT ?", (Kind(),))
    module.register_adapter(Kind, lambda value: 1 // 0)
    yield error_of(connection.execute, "SELECT ?", (Kind(),))
    module.register_adapter(Kind, lambda value: None)
    yield connection.execute("SELECT ?", (Kind(),)).fetchone()
