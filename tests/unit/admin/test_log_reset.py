"""The record of an old Raft log is removed only after every node has shortened its log."""

import json

import pytest

from pyrqlite import OperationalError
from pyrqlite.admin._backup.log_reset import shorten_logs
from tests.support.canned_nodes import Nodes, Reply, results, session

ADDRESSES = {"1": "http://a:4001"}
WRITTEN = results({}, {})
SNAPSHOT = Reply(200)
NO_SNAPSHOT = Reply(204)


def index(number):
    return Reply(200, str(number).encode())


def members(*ids):
    return Reply(200, json.dumps({"nodes": [{"id": name} for name in ids]}).encode())


def test_node_is_asked_until_it_has_a_snapshot_after_the_barrier():
    lagging = [WRITTEN, index(10)]
    busy = [WRITTEN, index(12), NO_SNAPSHOT]
    ready = [WRITTEN, index(13), SNAPSHOT]
    nodes = Nodes(index(10), *lagging, *busy, *ready, members("1"), results({}))

    nodes.play(shorten_logs(session(), ADDRESSES))

    snapshots = [sent.request.target for sent in nodes.sent if sent.request.path == "/snapshot"]
    assert snapshots == ["/snapshot?trailing_logs=2", "/snapshot?trailing_logs=3"]
    assert nodes.sent[-1].statements[-1].startswith("DELETE FROM")


def test_node_that_joins_meanwhile_keeps_the_record():
    nodes = Nodes(index(10), WRITTEN, index(11), SNAPSHOT, members("1", "2"))

    with pytest.raises(OperationalError, match="a node has joined"):
        nodes.play(shorten_logs(session(), ADDRESSES))
