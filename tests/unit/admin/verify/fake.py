"""A fake transport that simulates a cluster with SQLite databases and a shared log."""

import json
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any
from unittest.mock import patch

import apsw

from pyrqlite._runner import run
from pyrqlite._transport.sans_io import NotSent, Request, Response
from pyrqlite.admin import Report, verify
from pyrqlite.admin._verify.report import ComparedRow
from pyrqlite.node import Node
from tests.support.canned_nodes import LocalNode

WireStatement = str | list[Any]
Event = Callable[["FakeNode", Request], Response | None]


@dataclass
class FakeNode(LocalNode):
    """A node's database and applied log position. Setting `slow` pauses replication to it."""

    name: str
    applied: int = 0
    slow: bool = False
    down: bool = False
    listed: bool = True
    has_joined: bool = True

    def __post_init__(self) -> None:
        super().__init__()

    @property
    def address(self) -> str:
        return f"http://{self.name}:4001"

    def script(self, sql: str) -> None:
        """Run SQL on this node only, bypassing the log."""
        self.database.execute(sql).fetchall()

    def rows(self, sql: str) -> list[Any]:
        return self.database.execute(sql).fetchall()

    def apply(self, wire_statements: Sequence[WireStatement]) -> list[dict[str, Any]]:
        """Run a log entry in a transaction, which its first error ends."""
        self.script("BEGIN")
        results = []
        for statement in wire_statements:
            sql, *values = [statement] if isinstance(statement, str) else statement
            try:
                results.append({"values": self.database.execute(sql, values).fetchall()})
            except apsw.Error as error:
                self.script("ROLLBACK")
                return [*results, {"error": str(error)}]
        self.script("COMMIT")
        return results


class FakeCluster:
    """A cluster of nodes n1 (the leader), n2, and so on.

    The callbacks in `events` receive every request, and may return a response to intercept it.
    """

    def __init__(self, script: str = "", size: int = 3) -> None:
        self.nodes = [FakeNode(f"n{number}") for number in range(1, size + 1)]
        self.leader = self.nodes[0]
        self.log: list[list[WireStatement]] = []
        self.sent: list[tuple[str, str]] = []
        self.slept = 0.0
        self.events: list[Event] = []
        for node in self.nodes:
            node.script(script)

    def __getitem__(self, number: int) -> FakeNode:
        return self.nodes[number - 1]

    def write(self, *wire_statements: WireStatement) -> list[dict[str, Any]]:
        """Append a write to the log, and return the leader's results."""
        self.log.append(list(wire_statements))
        results = self._apply(self.leader)
        for node in self.nodes:
            if not node.slow:
                self._apply(node)
        return results

    def _apply(self, node: FakeNode) -> list[dict[str, Any]]:
        results: list[dict[str, Any]] = []
        while node.applied < len(self.log):
            results = node.apply(self.log[node.applied])
            node.applied += 1
        return results

    def catch_up(self, node: FakeNode) -> None:
        node.slow = False
        self._apply(node)

    # The transport.

    def send(self, node: Node, request: Request) -> Response:
        fake = next(member for member in self.nodes if member.name == node.host)
        self.sent.append((fake.name, request.target))
        for event in list(self.events):
            response = event(fake, request)
            if response is not None:
                return response
        if fake.down:
            raise NotSent("connection refused")
        if request.path == "/db/query":
            reader = fake if "level=none" in request.target else self.leader
            reply = reader(node, request)
            return Response(reply.status, {}, reply.body, node)
        document = self._respond(fake, request)
        return Response(200, {}, json.dumps(document).encode(), node)

    def sleep(self, seconds: float) -> None:
        self.slept += seconds

    def _respond(self, node: FakeNode, request: Request) -> Any:
        target = request.target
        if target.startswith("/nodes"):
            return {"nodes": [self._listed(member) for member in self.nodes if member.has_joined]}
        if target == "/status?key=store":
            return {
                "node_id": node.name,
                "addr": f"{node.name}:4002",
                "leader": {"node_id": self.leader.name},
            }
        if target.startswith("/db/execute"):
            return {"results": self.write(*json.loads(request.body))}
        return None

    def _listed(self, node: FakeNode) -> dict[str, Any]:
        listed = {"id": node.name, "addr": f"{node.name}:4002", "voter": True}
        if node.down:
            return {**listed, "reachable": False, "error": "connection refused"}
        address = node.address if node.listed else ""
        leads = node is self.leader
        return {**listed, "reachable": True, "leader": leads, "api_addr": address}

    # Test helpers.

    def close(self) -> None:
        """Do nothing: this transport holds no resources."""

    @contextmanager
    def connected(self) -> Iterator[None]:
        """Route new connections to this cluster."""
        with (
            patch("pyrqlite._transport.blocking.BlockingTransport", lambda wire: self),
            # The fake host names do not resolve.
            patch("pyrqlite._cluster.cluster.has_name", lambda node: False),
            patch("pyrqlite.connection.run", partial(run, sleep=self.sleep)),
            patch("time.sleep", self.sleep),
        ):
            yield

    def verify(self, *tables: str, wait: float = 5.0, max_rows: int = 1000) -> Report:
        with self.connected():
            return verify(self.leader.address, tables=tables, wait=wait, max_rows=max_rows)


def summarize_rows(report: Report, table: str) -> dict[str, str]:
    """Map each differing row's key (or content) to a summary such as "n2 changed a"."""
    [match] = [table_report for table_report in report.tables if table_report.name == table]
    return {
        repr(tuple(row.name.values())): ", ".join(
            f"{node} {_describe_difference(row, node)}" for node in sorted(row.others)
        )
        for row in match.shown
    }


def _describe_difference(row: ComparedRow, node: str) -> str:
    kind = row.kind(node)
    return f"changed {'+'.join(row.changes(node))}" if kind == "changed" else kind
