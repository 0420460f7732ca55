"""The runner for third-party suites accepts exactly the listed differences."""

import pytest

from tests.conformance.packages.__main__ import SuiteResult, compare
from tests.conformance.packages.known import KNOWN


@pytest.mark.parametrize(
    ("passed", "used_rqlite", "accepted"),
    [
        pytest.param(["ordinary"], True, True, id="as listed"),
        pytest.param([], True, False, id="unlisted difference"),
        pytest.param(["ordinary", "listed"], True, False, id="difference has disappeared"),
        pytest.param(["ordinary"], False, False, id="database was not redirected"),
    ],
)
def test_verdict(
    monkeypatch: pytest.MonkeyPatch, passed: list[str], used_rqlite: bool, accepted: bool
) -> None:
    monkeypatch.setitem(KNOWN, "dataset", {"a documented limit": ["listed"]})
    sqlite = SuiteResult(["ordinary", "listed"], 1.0, used_rqlite=False)
    assert compare("dataset", sqlite, SuiteResult(passed, 1.0, used_rqlite)) is accepted
