"""The table of SQL functions is consistent."""

import re

from pyrqlite._sql import functions
from pyrqlite._sql.volatile_functions import DATE_FUNCTIONS


def test_a_function_is_listed_once() -> None:
    names = " ".join(functions._TRAITS).split()
    assert sorted(names) == sorted(set(names))


def test_the_table_uses_the_documented_traits() -> None:
    documented = re.findall(r"^ *(\w+)  +[A-Z]", functions.__doc__, re.MULTILINE)
    assert set(" ".join(functions._TRAITS.values()).split()) == set(documented)


def test_date_functions_are_guarded() -> None:
    assert set(DATE_FUNCTIONS) <= functions.CHECKED_FUNCTIONS
