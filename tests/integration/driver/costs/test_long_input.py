"""Patterns that see SQL, values or the server's messages take linear time."""

import time
import timeit
from collections.abc import Callable

import pytest

from pyrqlite._plan.effects.on_conflict import raised_resolutions
from pyrqlite._protocol.error_mapping import statement_error
from pyrqlite._protocol.foreign_keys import raise_violation
from pyrqlite._sql.statement import parse
from pyrqlite._sql.tokenizer import significant

pytestmark = pytest.mark.slow

TRIGGER = """
CREATE TRIGGER g BEFORE INSERT ON t BEGIN
    SELECT RAISE(ABORT, NEW.a || ' in ' || NEW.b || ' is reserved');
END
"""


def _assert_linear(work: Callable[[str], object], unit: str) -> None:
    def cpu_time(length: int) -> float:
        text = unit * (length // len(unit))
        return min(timeit.repeat(lambda: work(text), timer=time.process_time, number=1, repeat=3))

    # Quadratic time gives a ratio of 100. The constant allows for a coarse clock.
    assert cpu_time(30_000) <= 40 * cpu_time(3_000) + 0.02


@pytest.mark.parametrize("unit", [":", ":a(", "[", "`", "'", "x'", "1_", "/* ", "$a::"])
def test_tokenizer(unit: str) -> None:
    _assert_linear(significant, unit)


@pytest.mark.parametrize("start", ["", "unknown special query: ", "bad JSON path: '"])
@pytest.mark.parametrize("unit", ["1", "A", " [", "JSON path", "cannot convert ", "no such "])
def test_error_messages(start: str, unit: str) -> None:
    _assert_linear(lambda text: statement_error(start + text), unit)


def test_foreign_key_message() -> None:
    _assert_linear(raise_violation, "<<a row of ")


def test_trigger_message_with_several_values() -> None:
    definition = parse(TRIGGER).tree
    _assert_linear(lambda text: raised_resolutions(text, [definition]), " in ")
