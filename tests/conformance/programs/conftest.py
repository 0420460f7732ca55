"""Fixtures that run the third-party programs in examples/programs/README.md as subprocesses.

A test module is skipped if its program is not installed. The `program` fixture follows the section
of that page named by the module's `PROGRAM` constant. The `compare` fixture runs an unmodified
program twice: on a SQLite file, and on a cluster through `pyrqlite run`.
"""

import re
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from pyrqlite import errors
from rqlite_embedded import EmbeddedServer
from tests.conformance.programs.running import PAGE, Program, ScenarioComparison, ScenarioSite
from tests.support.pages import reader, steps
from tests.support.rqlited import NodeOptions, RqlitedCluster
from tests.support.servers import ClusterFactory

# The start of each warning that a program is known to cause, by test module.
# examples/programs/README.md explains them.
EXPECTED_WARNINGS: dict[str, tuple[str, ...]] = {
    "test_dbt": ("DeterminismWarning: a write uses the rowid of history,",),
    "test_dlt": (
        "DeterminismWarning: a write uses the rowid of orders",
        "NotReplicatedWarning: writes to the attached file",
    ),
}
_CATEGORIES = "|".join(name for name in errors.__all__ if re.fullmatch(r"\w+Warning", name))


@pytest.fixture(autouse=True)
def only_expected_warnings(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[None]:
    """Fail if any of the test's processes has printed a warning that is not listed."""
    yield
    for log in tmp_path.rglob("process-*.log"):
        for warning in re.findall(rf"\b(?:{_CATEGORIES}): .*", log.read_text()):
            assert warning.startswith(EXPECTED_WARNINGS.get(request.path.stem, ())), warning


@pytest.fixture(params=["embedded", pytest.param("cluster", marks=pytest.mark.cluster)])
def program(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Program]:
    """The test module's program, parametrized over the embedded server and a real cluster."""
    _, found, rest = PAGE.read_text().partition(f"\n## {request.module.PROGRAM}")
    assert found
    part = tmp_path / "part.md"
    part.write_text(rest.partition("\n## ")[0])
    with reader(tmp_path) as follower:
        if request.param == "embedded":
            leader, url = None, follower.stack.enter_context(EmbeddedServer()).url
        else:
            cluster = request.getfixturevalue("cluster_factory")()
            leader, url = cluster.leader(), cluster.followers()[0].url
        follower.ports["4001"] = url.rpartition(":")[2]
        for step in steps(part):
            follower.follow(step)
        command, *_ = [step.text.strip() for step in steps(part) if step.language == "bash"]
        with closing(ScenarioSite(tmp_path)) as site:
            yield Program(site, url, leader, command.replace("4001", follower.ports["4001"]))

    # A reader who follows the recipe should not be told to change its URL.
    for process in site.processes:
        assert "Foreign keys are not enforced" not in process.log.read_text(), process.args


@pytest.fixture
def compare(tmp_path: Path, cluster_factory: ClusterFactory) -> ScenarioComparison:
    """Compare a program's behaviour on a file and on a cluster that loses its leader."""
    return ScenarioComparison(tmp_path, cluster_factory)


@pytest.fixture(params=[False, True], ids=["without-fk", "with-fk"])
def foreign_keys(request: pytest.FixtureRequest) -> bool:
    """Whether the nodes are started with -fk."""
    return bool(request.param)


@pytest.fixture
def three_nodes(cluster_factory: ClusterFactory, foreign_keys: bool) -> RqlitedCluster:
    """A cluster with rqlite's default timeouts, with and without `-fk`."""
    return cluster_factory(options=NodeOptions(foreign_keys=foreign_keys, raft_timeout="1s"))
