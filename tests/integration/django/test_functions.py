"""SQL replacements for the functions that Django's SQLite backend implements in Python."""

import functools
import itertools
import json
import math
import operator
import statistics
from collections.abc import Callable
from contextlib import closing
from typing import Any

import apsw
import pytest
from django.db.backends.sqlite3 import _functions as python
from django.db.utils import NotSupportedError
from hypothesis import assume, given
from hypothesis import strategies as st

from django_rqlite.functions import TEMPLATES, reverse_without_loop, template_of
from django_rqlite.let_expressions import Place, bind, inline
from tests.integration.django.values import Evaluator
from tests.support.properties import examples

TEXT = st.one_of(
    st.none(),
    st.text(st.characters(exclude_categories=["Cs"], exclude_characters="\0"), max_size=12),
)
COUNT = st.one_of(st.none(), st.integers(-5, 20))
WHOLE = st.integers(-(2**53), 2**53)
REAL = st.floats(-1e15, 1e15, allow_subnormal=False)
NUMBER = st.one_of(st.none(), WHOLE, REAL)
EXTENSIONS = frozenset({"crypto_md5", "crypto_sha256", "regexp", "sqrt", "power", "tan", "log"})


def call(evaluator: Evaluator, name: str, *arguments: object) -> Any:
    """Evaluate a function's SQL replacement, and assert that parameters and columns agree."""
    template = template_of(name, EXTENSIONS if name in ("MD5", "SHA256", "COT") else ())
    marks = ",".join(["%s"] * len(arguments))
    of_parameters = evaluator.value(template % {"expressions": marks, "distinct": ""}, arguments)
    columns = ",".join(f"{{{name}}}" for name in "abcdef"[: len(arguments)])
    sql = template % {"expressions": columns, "distinct": ""}
    assert evaluator.of_columns(sql, arguments) == of_parameters
    return of_parameters


def call_in_schema(evaluator: Evaluator, template: str, *arguments: object) -> Any:
    """Evaluate a template in its schema form, which must have no subquery."""
    marks = ",".join(["%s"] * len(arguments))
    sql, params = inline(template % {"expressions": marks}, arguments, Place.SCHEMA)
    assert "SELECT" not in sql
    return evaluator.value(sql, params)


def test_inlining_preserves_strings_identifiers_and_parameter_order() -> None:
    inner = bind("a", '"t"."a, b"', "a||'a)'||a")
    sql = "%s||" + bind("a,b", f"f(%s,','),{inner}||%s", "b%%a-b")
    b = """(("t"."a, b"||'a)'||"t"."a, b")||%s)"""
    assert inline(sql, [0, 1, 2], Place.SCHEMA) == (f"%s||({b}%%(f(%s,','))-{b})", [0, 2, 1, 2])


@pytest.mark.parametrize("value", ["random()", "(SELECT 1)", "'" + "long" * 500 + "'"])
def test_some_values_are_not_inlined_in_queries(value: str) -> None:
    sql = bind("a", value, "a-a")
    kept, _ = inline(sql, (), Place.QUERY)
    assert kept.count(value) == 1
    assert inline(kept, (), Place.WINDOW) == (kept, ())


@given(TEXT, COUNT, TEXT)
def test_pads(evaluator: Evaluator, text: str | None, count: int | None, fill: str | None) -> None:
    assert call(evaluator, "LPAD", text, count, fill) == python._sqlite_lpad(text, count, fill)
    assert call(evaluator, "RPAD", text, count, fill) == python._sqlite_rpad(text, count, fill)


@given(TEXT, COUNT)
def test_repeat_and_reverse(evaluator: Evaluator, text: str | None, count: int | None) -> None:
    assert call(evaluator, "REPEAT", text, count) == python._sqlite_repeat(text, count)
    assert call(evaluator, "REVERSE", text) == python._sqlite_reverse(text)
    assert call_in_schema(evaluator, reverse_without_loop(20), text) == python._sqlite_reverse(text)


@given(NUMBER)
def test_single_argument_math_functions(evaluator: Evaluator, x: float | None) -> None:
    functions: dict[str, Callable[[Any], Any]] = {
        "CEILING": python._sqlite_ceiling,
        "FLOOR": python._sqlite_floor,
        "DEGREES": python._sqlite_degrees,
        "RADIANS": python._sqlite_radians,
    }
    for name, function in functions.items():
        assert call(evaluator, name, x) == function(x), name


@given(st.one_of(WHOLE, REAL), st.one_of(WHOLE, REAL))
def test_remainder(evaluator: Evaluator, x: float, y: float) -> None:
    assume(y != 0)
    assert call(evaluator, "MOD", x, y) == math.fmod(x, y)


@given(st.floats(-1e15, 1e15), st.floats(1e-200, 1e200), st.sampled_from([-1, 0, 1]))
def test_remainder_without_a_loop(
    evaluator: Evaluator, quotient: float, y: float, step: int
) -> None:
    template = template_of("MOD", (), loops=False)
    # Near a multiple of y, the quotient may be rounded up.
    for x in (quotient * y, math.nextafter(int(quotient) * y, step * math.inf if step else 0)):
        assert call_in_schema(evaluator, template, x, y) == math.fmod(x, y)
        assert call_in_schema(evaluator, template, x, -y) == math.fmod(x, -y)


def test_remainder_with_zero_null_and_infinity(evaluator: Evaluator) -> None:
    assert call(evaluator, "MOD", 5.5, 0) is None
    assert call(evaluator, "MOD", None, 2) is None
    assert evaluator.value(template_of("MOD", ()) % {"expressions": "9e999,%s"}, [2]) is None
    assert evaluator.value(template_of("MOD", ()) % {"expressions": "%s,9e999"}, [2.5]) == 2.5


@given(st.integers(-(2**63), 2**63 - 1), st.integers(-(2**63), 2**63 - 1))
def test_bits(evaluator: Evaluator, x: int, y: int) -> None:
    assert call(evaluator, "BITXOR", x, y) == x ^ y


@given(st.floats(0, 1e300, allow_subnormal=False))
def test_root(evaluator: Evaluator, x: float) -> None:
    assert math.isclose(call(evaluator, "SQRT", x), math.sqrt(x), rel_tol=1e-15)


def test_roots_are_rounded_as_in_c(evaluator: Evaluator) -> None:
    values = [*range(300), *(1.37**power for power in range(-2000, 2000, 7))]
    for loops in (True, False):
        sql, _ = inline(
            template_of("SQRT", (), loops=loops) % {"expressions": '"x"'}, (), Place.QUERY
        )
        found = evaluator.over_rows(f"json_group_array(printf('%%!.17g',{sql}))", values)
        assert list(map(float, json.loads(found))) == list(map(math.sqrt, values))


def test_root_of_whole_and_negative_numbers(evaluator: Evaluator) -> None:
    assert [call(evaluator, "SQRT", x) for x in (0, 4, 10**10, 2, -1, None)] == [
        0.0,
        2.0,
        10.0**5,
        pytest.approx(math.sqrt(2), rel=1e-15),
        None,
        None,
    ]


@given(st.lists(st.one_of(st.integers(-1000, 1000), st.floats(-1e6, 1e6)), min_size=2, max_size=8))
def test_statistics(evaluator: Evaluator, values: list[float]) -> None:
    expected = {
        "VAR_POP": statistics.pvariance,
        "VAR_SAMP": statistics.variance,
        "STDDEV_POP": statistics.pstdev,
        "STDDEV_SAMP": statistics.stdev,
    }
    for name, function in expected.items():
        for functions in ((), EXTENSIONS):
            sql = template_of(name, functions) % {"expressions": "x", "distinct": ""}
            found = evaluator.over_rows(sql, [*values, None])
            assert found == pytest.approx(function(values), rel=1e-9, abs=1e-9), name


@pytest.mark.parametrize("name", ["VAR_POP", "VAR_SAMP", "STDDEV_POP", "STDDEV_SAMP", "BIT_AND"])
def test_aggregates_over_no_values_are_null(evaluator: Evaluator, name: str) -> None:
    sql = template_of(name, ()) % {"expressions": "x", "distinct": ""}
    assert evaluator.over_rows(sql, []) is None
    assert evaluator.over_rows(sql, [None]) is None


def test_aggregates_of_bits(evaluator: Evaluator) -> None:
    found = [
        evaluator.over_rows(
            template_of(name, ()) % {"expressions": "x", "distinct": ""}, [12, None, 10, 7]
        )
        for name in ("BIT_AND", "BIT_OR", "BIT_XOR")
    ]
    assert found == [12 & 10 & 7, 12 | 10 | 7, 12 ^ 10 ^ 7]


@examples(10)
@given(st.lists(st.integers(-(2**63), 2**63 - 1), min_size=1, max_size=5))
def test_all_64_bits(evaluator: Evaluator, values: list[int]) -> None:
    for name, combine in (("AND", operator.and_), ("OR", operator.or_), ("XOR", operator.xor)):
        sql = template_of(f"BIT_{name}", ()) % {"expressions": "x", "distinct": ""}
        assert evaluator.over_rows(sql, values) == functools.reduce(combine, values)


@pytest.mark.parametrize("name", ["BIT_AND", "BIT_OR", "BIT_XOR"])
def test_aggregates_of_bits_are_linear(name: str) -> None:
    def steps(rows: int) -> int:
        sql = template_of(name, ()) % {"expressions": "t.value", "distinct": ""}
        ticks = itertools.count()
        with closing(apsw.Connection(":memory:")) as database:
            database.set_progress_handler(lambda: next(ticks) < 0, 100)
            database.execute(f"SELECT {sql} FROM json_each(?) t", [str([1] * rows)]).fetchall()
        return next(ticks)

    assert 0 < steps(400) < 5 * steps(100)


def test_random_numbers(evaluator: Evaluator) -> None:
    found = [evaluator.value(TEMPLATES["RAND"][0].sql, []) for _ in range(50)]
    assert all(0 <= number < 1 for number in found)
    assert len(set(found)) == 50


def test_hashes(evaluator: Evaluator) -> None:
    for text in ("", "Köln", None):
        assert call(evaluator, "MD5", text) == python._sqlite_md5(text)
        assert call(evaluator, "SHA256", text) == python._sqlite_sha256(text)


def test_error_names_the_missing_extension() -> None:
    with pytest.raises(
        NotSupportedError, match=r"MD5 .*crypto_md5\(\).*-extensions-path.*'crypto'"
    ):
        template_of("MD5", ())
    with pytest.raises(NotSupportedError, match=r"LN .*ln\(\).*-extensions-path.*'math'"):
        template_of("LN", ())
