"""The error reference lists every exception class with its base classes."""

import re

from pyrqlite import errors
from tests import ROOT

PAGE = ROOT / "docs" / "errors.md"


def test_page_has_each_class() -> None:
    rows = re.findall(r"^\| `(\w+)` \|(.*?)\|", PAGE.read_text(encoding="utf-8"), re.MULTILINE)
    assert {name: re.findall(r"\w+", bases) for name, bases in rows} == {
        name: [base.__name__ for base in kind.__bases__ if base.__module__ != "sqlite3"]
        for name, kind in vars(errors).items()
        if isinstance(kind, type) and issubclass(kind, errors.Error | UserWarning)
    }
