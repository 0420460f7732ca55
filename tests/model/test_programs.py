"""A short run of the model checker."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from itertools import islice

import pytest

from tests.model.histories import random_program, small_programs
from tests.model.program import Program
from tests.model.search import Checker, refuses_too_much
from tests.properties import SCALE


def expect_no_difference(checker: Checker, programs: Iterable[Program]) -> None:
    counts: Counter[str] = Counter()
    for program in programs:
        if difference := checker.difference(program, counts):
            pytest.fail(checker.report(program, difference), pytrace=False)
    assert counts["commits"] > counts["conflicts"] > 0
    assert not refuses_too_much(counts), counts


@pytest.mark.parametrize(
    ("checker", "programs"),
    [
        ("embedded", 20),
        pytest.param("rqlited", 6, marks=pytest.mark.rqlited),
        pytest.param("cluster", 4, marks=pytest.mark.cluster),
    ],
    indirect=["checker"],
)
def test_random_programs(checker: Checker, programs: int) -> None:
    expect_no_difference(checker, map(random_program, range(round(programs * SCALE))))


def test_small_histories(checker: Checker) -> None:
    expect_no_difference(checker, islice(small_programs(), 0, None, max(1, round(499 / SCALE))))
