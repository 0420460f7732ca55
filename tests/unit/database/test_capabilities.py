"""What the driver does when it finds that a node is old."""

from __future__ import annotations

from dataclasses import replace

import pytest

from pyrqlite import NotSupportedError
from pyrqlite._engine.execute import execute
from pyrqlite._engine.session import EngineSession
from pyrqlite._protocol.capabilities import CAPABILITIES_QUERY, Capabilities
from pyrqlite._transport.io import Request
from pyrqlite.node import Node
from tests.unit.canned_writes import without_outside_changes  # noqa: F401
from tests.unit.local_node import LocalNode
from tests.unit.nodes import Nodes, Reply, Sent, options_of, session


@pytest.fixture
def new() -> EngineSession:
    made = session()
    made.database.capabilities = Capabilities()
    return made


def read(by: EngineSession, version: str, level: str = "weak") -> list[Sent]:
    """Return the requests of one read from a node of this version."""

    def answer(node: Node, request: Request) -> Reply:
        return replace(LocalNode()(node, request), headers={"x-rqlite-version": version})

    nodes = Nodes(*[answer] * 5)
    outcome = nodes.run(execute(by, "SELECT 0.1 + 0.2", (), options_of(by, level=level)))
    assert outcome.rows == [(0.1 + 0.2,)]
    return nodes.sent


@pytest.mark.parametrize("version", ["v10.2.7", "10", ""])
def test_learned_once_without_a_request(new: EngineSession, version: str) -> None:
    [first], [second] = read(new, version), read(new, version)
    assert first.statements == [*second.statements, CAPABILITIES_QUERY]


def test_one_old_node_among_new_ones(new: EngineSession) -> None:
    def forms(version: str) -> list[bool]:
        return ["printf" in sent.statements[0] for sent in read(new, version)]

    assert forms("v10.2.7") == [False]
    assert forms("v9.4.5") == [False, True]
    assert forms("v10.2.7") == forms("v9.4.5") == [True]


@pytest.mark.parametrize(("version", "level"), [("v8.31.3", "strong"), ("v8.32.0", "linearizable")])
def test_linearizable_is_never_weak(new: EngineSession, version: str, level: str) -> None:
    assert f"level={level}" in read(new, version, "linearizable")[-1].request.target
    assert len(read(new, version, "linearizable")) == 1


def test_too_old(new: EngineSession) -> None:
    with pytest.raises(NotSupportedError, match=r"8\.30\.5 .* 8\.31 or later"):
        read(new, "v8.30.5")
    with pytest.raises(NotSupportedError):
        Nodes().run(execute(new, "INSERT INTO t VALUES (?)", [b"a"], options_of(new)))
