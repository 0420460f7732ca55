"""Report the batches of queued writes that nodes have dropped, as they do from rqlite 10.4."""

from collections.abc import Iterator
from contextlib import suppress

from pyrqlite._cluster.node_info import document
from pyrqlite._transport.sans_io import Request, Response
from pyrqlite.admin._diagnosis.findings import Finding, abbreviate
from pyrqlite.admin._diagnosis.survey import Survey, part
from pyrqlite.errors import InternalError

_COUNTERS = Request("GET", "/debug/vars", parameters={"key": "http"})


def find_dropped_batches(survey: Survey) -> Iterator[Finding]:
    """Yield advice if a node has dropped a batch.

    This is not an error, because only a restart resets a node's count.
    """
    nodes = [node for node in survey.examined if node.store]
    replies = survey.ask([(node.address, _COUNTERS) for node in nodes])

    counts = []
    for node, reply in zip(nodes, replies, strict=True):
        if isinstance(reply, Response) and reply.status == 200:
            with suppress(InternalError):  # a proxy's own page
                if count := part(document(reply), "http.queued_executions_retry_limited"):
                    counts.append(f"{count} on node {node.name}")

    if counts:
        yield Finding(
            "dropped",
            f"Batches of queued writes were dropped since rqlited started: {abbreviate(counts)}. "
            "Their writes were acknowledged, and may be lost. The node's log shows when.",
            "Start rqlited with a higher -write-queue-retry. For writes that must not be lost, "
            "add `wait=True`, or do not use `queue=True`.",
            is_error=False,
        )
