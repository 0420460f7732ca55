"""Converting template strings to SQL and parameters."""

import json
import math
from string.templatelib import Template

import pytest
from hypothesis import given
from hypothesis import strategies as st

import pyrqlite
from pyrqlite import DataError, ProgrammingError
from pyrqlite._sql.template import bind_template, with_names
from pyrqlite._sql.tokenizer import significant
from pyrqlite.sql import SQL, Identifier


def test_values_names_and_parts():
    condition = t"a = {5} OR b = {"'; --":s}"
    assert bind_template(t"SELECT {'a"b':i} FROM t WHERE {condition:q} LIMIT {1}") == (
        'SELECT `a"b` FROM t WHERE a = ? OR b = ? LIMIT ?',
        [5, "'; --", 1],
    )


@pytest.mark.parametrize(
    ("template", "message"),
    [
        (t"SELECT '{1}'", "in quotes"),
        (t"SELECT '%{1}%', ?", "in quotes"),
        (t"SELECT '{"x' OR 1 --":i}'", "in quotes"),
        (t"SELECT `{'x` OR 1 --':i}`", "in quotes"),
        (t"SELECT [{'x] OR 1 --':i}]", "in quotes"),
        (t"SELECT 1 -- {1}", "in a comment"),
        (t"SELECT 1 -- IN {[1]}", "in a comment"),
        (t"SELECT /* {'x */ OR 1 --':i} */", "in a comment"),
        (t"SELECT {1}2", "longer word"),
        (t"SELECT {'a':i}{'b':i}", "longer word"),
        (t"SELECT ?, {1}", "placeholders"),
        (t"SELECT :a", "placeholders"),
        (t"SELECT {1!r}", "conversions"),
        (t"SELECT {1:>5}", "unknown format"),
        (t"SELECT {1:i}", "must be a str, not int"),
        (t"SELECT {'1; DROP TABLE t':q}", "format q"),
        (t"SELECT {t'1'}", "format q"),
        (t"SELECT {SQL('1')}", "format q"),
        (t"SELECT {Identifier('a')}", "format i"),
        (t"SELECT {'a\0b':i}", "NUL"),
        (t"SELECT {Identifier('a\0b', 'c'):i}", "NUL"),
        (t"SELECT 1 IN {'abc'}", "not str"),
        (t"SELECT 1 IN {b'abc'}", "not bytes"),
        (t"SELECT 1 IN { {'a': 1} }", "not dict"),
        (t"SELECT 1 IN {None}", "not NoneType"),
        (t"SELECT 1 IN {iter([1])}", "not list_iterator"),
    ],
)
def test_invalid_templates(template, message):
    with pytest.raises(ProgrammingError, match=message):
        bind_template(template)


def test_template_takes_no_parameters():
    with pytest.raises(ProgrammingError, match="no parameters"):
        bind_template(t"SELECT 1", ())


@given(st.text(alphabet="ab'\"`[]-/*?;\n ", max_size=8), st.text(alphabet="a'\"`[]-/*?;:{}\n "))
def test_identifiers_cannot_inject_sql(before, written):
    """After any prefix, an identifier is either refused or a single token."""
    try:
        sql, _ = bind_template(Template(f"SELECT {before}") + t"{written:i} FROM t")
    except ProgrammingError:
        return
    *_, identifier, source, table = significant(sql)
    assert (identifier.name, source.text, table.text) == (written, "FROM", "t")


@pytest.mark.parametrize("ids", [[1, 2], (1, 2), {1, 2}, range(1, 3), {1: 0, 2: 0}.keys()])
def test_collection_after_in_becomes_a_list(ids):
    nested = t"{ids}"
    assert bind_template(t"{0} in {ids} AND b NOT IN /* c */ {nested:q} AND {3} IN {'t':i}") == (
        "? in (?, ?) AND b NOT IN /* c */ (?, ?) AND ? IN `t`",
        [0, 1, 2, 1, 2, 3],
    )


def test_collection_elsewhere_stays_one_value():
    ids = [1, 2]
    assert bind_template(t'"IN" {ids}, a IN ({ids})') == ('"IN" ?, a IN (?)', [ids, ids])


def test_lists_together_stay_below_the_parameter_limit():
    ids = list(range(10_000))
    _, values = bind_template(t"a IN {ids} OR b IN {ids} OR c IN {ids} OR d IN {ids}")
    assert values[:10_000] == ids
    assert [json.loads(text) for text in values[10_000:]] == [ids] * 3


@pytest.mark.parametrize(
    ("value", "error"),
    [
        (math.nan, DataError),
        (2**63, OverflowError),
        (-(2**63) - 1, OverflowError),
        ([1], ProgrammingError),
    ],
)
def test_long_list_checks_its_values(value, error):
    with pytest.raises(error):
        bind_template(t"a IN {[*range(20_000), value]}")


def test_join():
    items = [Identifier("main", "a`b"), t"c = {1}", SQL("NULL"), "d"]
    assert bind_template(SQL(", ").join(iter(items))) == ("`main`.`a``b`, c = ?, NULL, ?", [1, "d"])
    assert bind_template(SQL(", ").join([])) == ("", [])


@pytest.mark.parametrize("make", [Identifier, lambda: Identifier("a", 1), lambda: SQL(t"a")])
def test_parts_must_be_strings(make):
    with pytest.raises(TypeError, match="string"):
        make()


def test_batches_and_scripts_take_names_only():
    assert with_names(t"UPDATE {'?':i} SET a = :a", "executemany") == "UPDATE `?` SET a = :a"
    with pytest.raises(ProgrammingError, match=r"\{5\}.*executemany\(\).*no values"):
        with_names(t"UPDATE t SET a = ?, b = {5}", "executemany")
    with pytest.raises(ProgrammingError, match="in quotes"):
        with_names(t"UPDATE t SET a = '{'b':i}'", "executescript")


def test_list_outside_a_template_gets_advice():
    connection = pyrqlite.connect(":memory:")
    with pytest.raises(ProgrammingError, match=r"IN \{values\}"):
        connection.execute(t"SELECT 1 IN ({[1]})")
    connection.close()
