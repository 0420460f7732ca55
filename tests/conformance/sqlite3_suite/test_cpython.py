"""Run CPython's `test.test_sqlite3` package with `pyrqlite.sqlite3` in place of `sqlite3`."""

import pkgutil
import sys
import unittest
import warnings
from collections.abc import Iterable, Iterator
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest

from pyrqlite import sqlite3
from tests.conformance.sqlite3_suite import known
from tests.support.known_differences import reason_for

PACKAGE = "test.test_sqlite3"


def find_tests() -> Iterator[Any]:
    """Yield CPython's tests as parameters, with marks for those that cannot pass."""
    with pytest.MonkeyPatch.context() as patch, warnings.catch_warnings():
        warnings.simplefilter("ignore")
        patch.setitem(sys.modules, "sqlite3", sqlite3)
        try:
            package = import_module(PACKAGE)
        except ImportError:
            yield skipped_param(
                "all", "this Python has no package test: on Debian, install libpython3-testsuite"
            )
            return
        if sys.version_info[:2] > known.NEWEST:
            yield skipped_param("all", "known.py is not made for the tests of this Python yet")
            return
        for module in pkgutil.iter_modules(package.__path__, f"{PACKAGE}."):
            name = module.name.removeprefix(f"{PACKAGE}.")
            reason = reason_for(name, known.NOT_RUN)
            if reason is not None:
                yield skipped_param(name, reason)
            elif name.startswith("test_"):
                suite = unittest.defaultTestLoader.loadTestsFromModule(import_module(module.name))
                yield from map(parameter, flatten_suite(suite))


def flatten_suite(suite: Iterable[Any]) -> Iterator[unittest.TestCase]:
    """Yield the tests of a suite, which may contain other suites."""
    for test in suite:
        if isinstance(test, unittest.TestCase):
            yield test
        else:
            yield from flatten_suite(test)


def parameter(test: unittest.TestCase) -> Any:
    """Return a test as a pytest parameter, marked if it is listed in known.py."""
    name = ".".join(test.id().split(".")[-2:])
    not_run = reason_for(name, known.NOT_RUN)
    if not_run is not None:
        return skipped_param(name, not_run)
    failing = reason_for(name, known.FAILING)
    marks = () if failing is None else pytest.mark.xfail(reason=failing, strict=True)
    return pytest.param(test, id=name, marks=marks)


def skipped_param(name: str, reason: str) -> Any:
    """Return a placeholder parameter for tests that are skipped."""
    return pytest.param(None, id=name, marks=pytest.mark.skip(reason=reason))


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("test", list(find_tests()))
def test_cpython_suite(
    test: unittest.TestCase, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)  # some tests write files
    result = unittest.TestResult()
    unittest.TestSuite([test]).run(result)
    problems = "\n".join(text for _, text in (*result.errors, *result.failures))
    if problems:
        # The output may contain undecodable file names, which pytest-xdist cannot send.
        pytest.fail(problems.encode(errors="backslashreplace").decode(), pytrace=False)
    if result.skipped:
        pytest.skip(result.skipped[0][1])
