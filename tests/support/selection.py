"""Leave out the tests that cannot run here or would repeat others, and say so in one line.

Most of a run's time goes into further cases of parametrized tests. So `--cases=one` takes one case of each test,
and `--cases=others` the rest. Cheap tables always run in full: most unit tests, and tests marked `every_case`.
"""

from __future__ import annotations

import re
import zlib
from collections import Counter, defaultdict
from collections.abc import Generator
from pathlib import Path
from typing import Any

import pytest

from tests.support.rqlited import version_of

# The markers for real servers, and the fixtures that imply them.
_NEEDS = {
    "rqlited": {"rqlited_binary", "rqlited_node", "rqlited_factory"},
    "cluster": {"rqlited_cluster", "cluster_factory"},
}
_SERVER_IN_ID = re.compile(r"(?<=[\[-])(embedded|rqlited)(_server|_node)?(?=[\]-])")
# Unit tests take about a millisecond per case, except in these two folders.
_CHEAP_TABLES = re.compile(r"tests/unit/(?!transport/|transaction/)")
NOT_FOUND = "no rqlited on PATH or in RQLITED_PATH"


class Selection:
    """`binary` is the real server, if there is one."""

    def __init__(self, binary: Path | None) -> None:
        self._binary = binary
        self._left_out = Counter[str]()

    @pytest.hookimpl(wrapper=True)
    def pytest_collection_modifyitems(
        self, config: pytest.Config, items: list[pytest.Item]
    ) -> Generator[None, None, None]:
        for item in items:
            for marker, fixtures in _NEEDS.items():
                if fixtures.intersection(getattr(item, "fixturenames", ())):
                    item.add_marker(marker)
        in_source_order = [*items]  # a plugin may shuffle them
        yield  # -m and -k choose first, so `-m "not rqlited"` still gives the embedded server
        reasons = {item: reason for item in items if (reason := self._obstacle(item))}
        judged = {_on_any_server(each) for each in items if _is_real(each) and each not in reasons}
        for item in items:
            is_counterpart = not _is_real(item) and _on_any_server(item) in judged
            if is_counterpart and not item.nodeid.startswith("tests/embedded/"):
                reasons[item] = "run on rqlited in place of the embedded server"
        if (cases := config.getoption("--cases")) != "all":
            runnable = {*items} - {*reasons}
            quick = _one_case_of_each([item for item in in_source_order if item in runnable])
            if cases == "one":
                reasons |= dict.fromkeys(runnable - quick, "further cases: make test-more")
            else:
                reasons |= dict.fromkeys(quick, "cases of make test")
        items[:] = [item for item in items if item not in reasons]
        config.hook.pytest_deselected(items=[*reasons])
        self._left_out.update(reasons.values())
        if hasattr(config, "workeroutput"):
            config.workeroutput["left_out"] = dict(self._left_out)

    def _obstacle(self, item: pytest.Item) -> str | None:
        """Return why a test cannot run here; None if it can."""
        if _is_real(item):
            if self._binary is None:
                return NOT_FOUND
            since = item.get_closest_marker("since")
            if since is not None and version_of(self._binary) < since.args:
                return "this rqlited is too old"
        marks = item.iter_markers("skipif")
        return next((mark.kwargs["reason"] for mark in marks if mark.args[0]), None)

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node: Any) -> None:
        """Take the counts of a worker of pytest-xdist. All workers collect the same tests."""
        self._left_out |= Counter(getattr(node, "workeroutput", {}).get("left_out"))

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        for report in terminalreporter.getreports("skipped"):
            reason = report.longrepr[2].removeprefix("Skipped: ")
            is_import = reason.startswith("could not import")
            self._left_out["an optional package is missing" if is_import else reason] += 1
        if parts := [f"{count} ({reason})" for reason, count in self._left_out.most_common()]:
            terminalreporter.write_line(f"Left out: {', '.join(parts)}", yellow=True)


def _one_case_of_each(items: list[pytest.Item]) -> set[pytest.Item]:
    """Choose by a hash of the test's name: the first case would never be that of asyncio."""
    by_test = defaultdict(list)
    for item in items:
        is_own_test = item.get_closest_marker("every_case") or _CHEAP_TABLES.match(item.nodeid)
        by_test[item.nodeid if is_own_test else item.nodeid.partition("[")[0]].append(item)
    return {cases[zlib.crc32(name.encode()) % len(cases)] for name, cases in by_test.items()}


def _is_real(item: pytest.Item) -> bool:
    return any(map(item.get_closest_marker, _NEEDS))


def _on_any_server(item: pytest.Item) -> str:
    """Return the id of a test without the name of its server."""
    return _SERVER_IN_ID.sub("", item.nodeid)
