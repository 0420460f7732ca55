"""Python 3.14 template strings, mostly tested with a stand-in that works on older versions."""

import sys
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

import pyrqlite
from pyrqlite import ProgrammingError
from pyrqlite._sql.template import bind_template
from tests.support.io_modes import IOMode
from tests.support.templates import Interpolation, Template, name, t


def part(value: object) -> Interpolation:
    return Interpolation(value, format_spec="q")


def test_values_names_and_parts() -> None:
    condition = t("a = ", Interpolation(5), " OR b = ", Interpolation("'; --", format_spec="s"), "")
    query = t(
        "SELECT ", name('a"b'), " FROM t WHERE ", part(condition), " LIMIT ", Interpolation(1), ""
    )
    assert bind_template(query) == (
        'SELECT `a"b` FROM t WHERE a = ? OR b = ? LIMIT ?',
        [5, "'; --", 1],
    )


@pytest.mark.parametrize(
    "template",
    [
        t("SELECT '", Interpolation("x"), "'"),
        t("SELECT '%", Interpolation("x"), "%', ?"),
        t("SELECT '", name("x' OR 1 --"), "'"),
        t("SELECT `", name("x` OR 1 --"), "`"),
        t("SELECT [", name("x] OR 1 --"), "]"),
        t("SELECT 1 -- ", Interpolation("x"), ""),
        t("SELECT /* ", name("x */ OR 1 --"), " */"),
        t("SELECT ", Interpolation(1), "2"),
        t("SELECT ", name("a"), "", name("b"), ""),
        t("SELECT ?, ", Interpolation(1), ""),
        t("SELECT :a"),
        t("SELECT ", Interpolation(1, conversion="r"), ""),
        t("SELECT ", Interpolation(1, format_spec=">5"), ""),
        t("SELECT ", name(1), ""),
        t("SELECT ", part("1; DROP TABLE t"), ""),
        t("SELECT ", Interpolation(t("1")), ""),
    ],
    ids=repr,
)
def test_invalid_templates(template: Template) -> None:
    with pytest.raises(ProgrammingError):
        bind_template(template)


@given(st.text(alphabet="ab'\"`[]-/*?;\n ", max_size=8), st.text(alphabet="a'\"`[]-/*?;\n "))
def test_identifiers_cannot_inject_sql(before: str, written: str) -> None:
    """After any prefix, an identifier is either refused or a single token."""
    from pyrqlite._sql.tokenizer import significant

    try:
        sql, _ = bind_template(t(f"SELECT {before}", name(written), " FROM t"))
    except ProgrammingError:
        return
    *_, identifier, source, table = significant(sql)
    assert (identifier.name, source.text, table.text) == (written, "FROM", "t")


def test_execute(io_mode: IOMode) -> None:
    connection = io_mode.connect(":memory:", autocommit=True)
    connection.execute(t("CREATE TABLE ", name("my star"), " (name)"))
    connection.execute(
        t("INSERT INTO ", name("my star"), " VALUES (", Interpolation("O'Neil"), ")")
    )
    query: Any = t('SELECT name FROM "my star" WHERE name = ', Interpolation("O'Neil"), "")
    assert connection.execute(query).fetchall() == [("O'Neil",)]
    with pytest.raises(ProgrammingError, match="no parameters"):
        connection.execute(query, ("x",))
    with pytest.raises(TypeError):
        connection.cursor().executescript(query)
    connection.close()


@pytest.mark.skipif(sys.version_info < (3, 14), reason="template strings came with Python 3.14")
def test_real_template_strings() -> None:
    namespace = {"name": "O'Neil", "column": "a b"}
    query = eval("""t'SELECT {name} AS {column:i} WHERE {t"1 = {1}":q}'""", namespace)
    with pyrqlite.connect(":memory:", row_factory=pyrqlite.dict_row) as connection:
        assert connection.execute(query).fetchone() == {"a b": "O'Neil"}
