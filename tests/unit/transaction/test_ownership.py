"""Other modules must not assign to the fields of a transaction, its log and entries, or its lock."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

import pyrqlite

PACKAGE = Path(pyrqlite.__file__).parent
MUTATORS = {"append", "extend", "insert", "pop", "remove", "clear", "add", "update", "sort"}
FIELD = re.compile(r"\b_?(transaction|log|lock)\.\w")


def changed_fields(source: str, field: re.Pattern[str] = FIELD) -> Iterator[str]:
    """Return the fields that the code assigns other than through `self`."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Attribute(ctx=ast.Store() | ast.Del()):
                target = ast.unparse(node)
            case ast.Subscript(value=value, ctx=ast.Store() | ast.Del()):
                target = ast.unparse(value)
            case ast.Call(func=ast.Attribute(value=value, attr=method)) if method in MUTATORS:
                target = ast.unparse(value)
            case _:
                continue
        if field.search(target) or target.endswith("session._transaction"):
            yield target


def test_no_other_module_sets_a_field() -> None:
    files = [file for file in PACKAGE.rglob("*.py") if any(changed_fields(file.read_text("utf-8")))]
    assert files == []


def test_log_entries_set_their_own_fields() -> None:
    field = re.compile(r"^(entry|write|failed|predicate)\.\w+$")
    for file in (PACKAGE / "_transaction").rglob("*.py"):
        assert list(changed_fields(file.read_text("utf-8"), field)) == [], file


@pytest.mark.parametrize(
    "source",
    [
        "session._transaction = None",
        "a, self._transaction.error = pair",
        "transaction.conflicts += 1",
        "transaction.log.writes.append(write)",
        "del log.entries[1:]",
    ],
)
def test_a_change_is_found(source: str) -> None:
    assert any(changed_fields(source))
