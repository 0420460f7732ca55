"""Parameters and adapters."""

import datetime
import decimal
import sqlite3
import warnings
from typing import Any

from tests.integration.driver.values.calls.model import Observed, call, differs, error_of


@call()
def parameters(module: Any, connection: Any) -> Observed:
    def fetch(sql: str, *values: Any) -> Any:
        return connection.execute(sql, *values).fetchall()

    return [
        fetch("SELECT ?, ?", (1, "a")),
        fetch("SELECT ?, ?", [1, "a"]),
        fetch("SELECT ?2, ?1", (1, "a")),
        fetch("SELECT ?2, ?2", (1, "a")),
        fetch("SELECT :a, @b, $c, :a", {"a": 1, "b": 2, "c": 3, "more": 4}),
        fetch("SELECT '?', \"?\", ? -- ?", (1,)),
        fetch("SELECT 1", ()),
        fetch("SELECT 1", {}),
        fetch("SELECT 1 /* :a */"),
        fetch("SELECT ?", range(7, 8)),
        error_of(lambda: fetch("SELECT ?")),
        error_of(lambda: fetch("SELECT ?", ())),
        error_of(lambda: fetch("SELECT ?", (1, 2))),
        error_of(lambda: fetch("SELECT 1", (1,))),
        error_of(lambda: fetch("SELECT :a", {"b": 1})),
        error_of(lambda: fetch("SELECT ?", {"a": 1})),
        error_of(lambda: fetch("SELECT ?", 5)),
        error_of(lambda: fetch("SELECT ?", {1})),
        error_of(lambda: fetch("SELECT ?0", (1,))),
        error_of(lambda: fetch("SELECT ?32767", (1,))) != "no error",
        error_of(lambda: fetch("SELECT ?", (object(),))),
        error_of(lambda: fetch("SELECT ?", (2**64,))),
        error_of(lambda: fetch("SELECT ?", ("\ud800",))),
    ]


@call(
    differs(
        "a string is rarely intended as a sequence of parameters",
        _0="ProgrammingError",
        _1="ProgrammingError",
        _2="ProgrammingError",
    )
)
def texts_as_parameters(module: Any, connection: Any) -> Observed:
    connection.execute("CREATE TABLE x (a)")
    return [
        error_of(lambda: connection.execute("SELECT ?", "a")),
        error_of(lambda: connection.execute("SELECT ?", b"a")),
        error_of(lambda: connection.executemany("INSERT INTO x VALUES (?)", "abc")),
    ]


@call(
    differs(
        "`:1` is PEP 249's numeric style; sqlite3 treats it as a name",
        _0=[("b", "a")],
    )
)
def numeric_style(module: Any, connection: Any) -> Observed:
    if module is sqlite3:
        return [error_of(lambda: connection.execute("SELECT :2, :1", ("a", "b")))]
    return [connection.execute("SELECT :2, :1", ("a", "b")).fetchall()]


@call()
def names_with_a_sequence(module: Any, connection: Any) -> Observed:
    return [error_of(lambda: connection.execute("SELECT :a", (1,)))]


@call(differs("SQLite has no NaN: an error is better than a NULL", _0="DataError"))
def not_a_number(module: Any, connection: Any) -> Observed:
    return [error_of(lambda: connection.execute("SELECT ?", (float("nan"),)))]


class Point:
    """A value that adapts itself through `__conform__`."""

    def __conform__(self, protocol: Any) -> str | None:
        return "1;2" if protocol is sqlite3.PrepareProtocol else None


class Text(str):
    """A str subclass."""


class Number(int):
    """An int subclass."""


@call()
def adapted_parameters(module: Any, connection: Any) -> Observed:
    def fetch(value: Any) -> Any:
        return connection.execute("SELECT ?, typeof(?)", (value, value)).fetchone()

    return [
        fetch(True),
        fetch(Text("x")),
        fetch(Number(7)),
        fetch(bytearray(b"ab")),
        fetch(memoryview(b"ab")),
        fetch(Point()),
        fetch(module.Binary(b"ab")),
        error_of(lambda: fetch((1,))),
        error_of(lambda: fetch({})),
        error_of(lambda: fetch(...)),
    ]


@call(
    differs(
        "the driver also has adapters for Decimal, time and UUID",
        _0=("1.50", "text"),
    )
)
def more_adapters(module: Any, connection: Any) -> Observed:
    value = decimal.Decimal("1.50")
    try:
        return [connection.execute("SELECT ?, typeof(?)", (value, value)).fetchone()]
    except sqlite3.Error as error:
        return [type(error).__name__]


@call()
def dates(module: Any, connection: Any) -> Observed:

    moment = datetime.datetime(2024, 1, 2, 3, 4, 5, 678)
    values = [moment, moment.replace(microsecond=0), moment.date()]
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)
        return [connection.execute("SELECT ?", (value,)).fetchone() for value in values]


@call()
def registered_adapters(module: Any, connection: Any) -> Observed:
    class Kind:
        pass

    class Kin(Kind):
        pass

    module.register_adapter(Kind, lambda value: b"kind")
    seen: Observed = [connection.execute("SELECT ?", (Kind(),)).fetchone()]
    seen.append(error_of(lambda: connection.execute("SELECT ?", (Kin(),))))
    module.register_adapter(Kind, lambda value: [1])
    seen.append(error_of(lambda: connection.execute("SELECT ?", (Kind(),))))
    module.register_adapter(Kind, lambda value: 1 // 0)
    seen.append(error_of(lambda: connection.execute("SELECT ?", (Kind(),))))
    module.register_adapter(Kind, lambda value: None)
    seen.append(connection.execute("SELECT ?", (Kind(),)).fetchone())
    return seen
