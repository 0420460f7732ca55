"""No loop can leave a mutex locked when a signal handler raises.

CPython runs signal handlers at a loop's backward jump. Version 3.14 compiles some of these
jumps outside the enclosing `with` block's exception handler. On 3.14.8, an exception
there skips `__exit__`.
"""

import ast
import dis
import sys
from collections.abc import Iterator
from pathlib import Path
from types import CodeType
from typing import Any

import pytest

import pyrqlite
import rqlite_embedded

pytestmark = pytest.mark.skipif(
    sys.version_info >= (3, 15), reason="this Python protects every loop"
)


def lines_under_mutex(source: str) -> set[int]:
    lines: set[int] = set()
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.With):
            if any(ast.unparse(item.context_expr).endswith("_lock") for item in node.items):
                lines.update(range(node.body[0].lineno, (node.end_lineno or 0) + 1))
    return lines


def unprotected_loops(code: CodeType) -> Iterator[int | None]:
    """Yield the line of each loop whose backward jump has no exception handler."""
    bytecode: Any = dis.Bytecode(code)
    by_offset = {instruction.offset: instruction for instruction in bytecode}
    has_with_block = any(each.opname == "WITH_EXCEPT_START" for each in by_offset.values())

    protected: set[int] = set()
    for entry in bytecode.exception_entries:
        protected.update(range(entry.start, entry.end))

    for offset, instruction in by_offset.items():
        if has_with_block and instruction.opname == "JUMP_BACKWARD" and offset not in protected:
            yield by_offset[instruction.argval].positions.lineno

    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from unprotected_loops(constant)


def unsafe_lines(source: str) -> set[int]:
    if "_lock" not in source:
        return set()
    return lines_under_mutex(source).intersection(unprotected_loops(compile(source, "", "exec")))


def test_an_unprotected_loop_is_found() -> None:
    source = "def f():\n with _lock:\n  for x in y:\n   if x:\n    g()\n"
    assert unsafe_lines(source) == {3}


def test_no_loop_under_a_mutex_is_unprotected() -> None:
    for package in (pyrqlite, rqlite_embedded):
        for file in Path(str(package.__file__)).parent.rglob("*.py"):
            assert unsafe_lines(file.read_text("utf-8")) == set(), file
