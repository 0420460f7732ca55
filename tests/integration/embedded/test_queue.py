"""Queued writes."""

from unittest.mock import Mock

import pytest

from rqlite_embedded._store.execution import BatchError, StatementBatch
from tests.integration.embedded.api_client import ApiClient

TABLE = "CREATE TABLE t (a)"
INSERT = "INSERT INTO t VALUES (1)"


def count(api: ApiClient) -> int:
    (number,) = api.column("SELECT count(*) FROM t")
    assert isinstance(number, int)
    return number


def test_a_write_is_applied_at_once(api: ApiClient) -> None:
    api.execute(TABLE)
    first = api.execute(INSERT, q="queue").json
    second = api.execute(INSERT, q="queue&timings").json
    assert first["results"] == second["results"] == []
    assert second["sequence_number"] >= first["sequence_number"] > 2**60
    assert second["time"] > 0
    assert count(api) == 2


def test_waiting_for_a_write(api: ApiClient) -> None:
    api.execute(TABLE)
    for number in range(1, 4):
        reply = api.execute(INSERT, q="queue&wait&transaction&associative&raft_index")
        assert reply.json.keys() == {"results", "sequence_number"}
        assert count(api) == number


def test_errors_are_not_returned(api: ApiClient, monkeypatch: pytest.MonkeyPatch) -> None:
    api.execute(TABLE)
    assert api.execute("INSERT INTO nope VALUES (1)", INSERT, q="queue&wait").results == []
    assert count(api) == 1

    with monkeypatch.context() as patch:
        patch.setattr(StatementBatch, "check", Mock(side_effect=BatchError("refused")))
        assert api.execute(INSERT, q="queue&wait").results == []
    assert api.execute(INSERT, q="queue&wait").results == []
    assert count(api) == 2


def test_empty_and_invalid_bodies(api: ApiClient) -> None:
    assert api("POST", "/db/execute?queue", b"[]").refusal == (400, "no statements\n")
    for target, body in (("queue", b"{broken"), ("queue&wait", b"")):
        assert api("POST", f"/db/execute?{target}", body).refusal == (400, "invalid JSON body\n")
    assert api("POST", "/db/execute?queue&wait", b"[]").results == []


def test_an_open_transaction_does_not_capture_the_next_write(api: ApiClient) -> None:
    api.execute(TABLE)
    api.execute("BEGIN", q="queue")
    api.execute(INSERT, q="queue")
    assert count(api) == 1
