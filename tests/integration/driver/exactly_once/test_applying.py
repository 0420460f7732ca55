"""Every branch of exactly-once delivery, tested with scripted responses."""

from collections.abc import Sequence
from typing import Any

import pytest
import tenacity

from pyrqlite import (
    IntegrityError,
    OperationalError,
    OutcomeUnknownError,
    ProgrammingError,
    SerializationError,
)
from pyrqlite._database.delivery.exactly_once import send_write
from pyrqlite._database.delivery.write_request import WriteForm
from pyrqlite._database.state.call_options import call_options
from pyrqlite._database.state.transaction_mode import Mode
from pyrqlite._engine.engine_session import EngineSession
from pyrqlite._engine.execute import execute
from pyrqlite._engine.transaction_control import commit_open
from pyrqlite._plan.binding.system_table_names import IDEMPOTENCY_KEYS
from pyrqlite._protocol.endpoints import EXECUTE
from pyrqlite._protocol.messages import BatchResult
from pyrqlite._transport.sans_io import NotSent, ResponseLost
from tests.support.canned_nodes import (
    CannedReply,
    Nodes,
    Reply,
    failed_request,
    no_leader,
    results,
    session,
    without_outside_changes,  # noqa: F401
)

pytestmark = pytest.mark.main

WRITE = "UPDATE t SET n = n + 1"
TARGET = "/db/execute?blob_array&errors=v1&norwrandom&norwtime&noparse"
CHANGED = {"rows_affected": 1, "last_insert_id": 9}
TAKEN = results({"error": f"NOT NULL constraint failed: {IDEMPOTENCY_KEYS}.sequence"})
REFUSED = results({"rows_affected": 1}, {"error": "CHECK constraint failed: n < 5"})
LOST = ResponseLost("the connection was reset")
CREATED = results(*[{}] * 8, {"last_insert_id": 1})


def success_response(*items: dict[str, Any]) -> Reply:
    """Return a successful response: results for the key, the statements and a single write's counts."""
    return results({"rows_affected": 1}, *items, *([{"rows_affected": 1}] * (len(items) == 1)))


def invalidation_response(counts: str | None) -> Reply:
    """Return the response to the request that invalidates a key and reads its counts."""
    return results(
        {"rows_affected": 0}, {"columns": ["counts"], "types": ["text"], "values": [[counts]]}
    )


def make_keyed_session(tries: int = 3, **options: Any) -> EngineSession:
    """Return a session whose cluster already has the key table and a known generation."""
    made = session(**options)
    made.database.idempotency_keys.set_generation(1)
    made.cluster.once = tenacity.Retrying(
        stop=tenacity.stop_after_attempt(tries),
        wait=tenacity.wait_fixed(7),
        retry=tenacity.retry_if_exception_type(OutcomeUnknownError),
    )
    return made


def play(
    nodes: Nodes, items: Sequence[Any] = (WRITE,), made: EngineSession | None = None, **more: Any
) -> BatchResult:
    flow = send_write(
        made or make_keyed_session(), list(items), EXECUTE, 3.0, (), WriteForm(None, **more)
    )
    try:
        return nodes.run(flow)
    finally:
        nodes.expect_all_used()


def counts_of(batch_result: BatchResult) -> list[tuple[int, int | None]]:
    return [(result.rows_affected, result.last_insert_id) for result in batch_result.results]


def sent_keys(nodes: Nodes) -> set[tuple[int, ...]]:
    """Return the idempotency keys that were sent."""
    return {
        tuple(statement[1:])
        for sent in nodes.sent
        for statement in sent.statements
        if isinstance(statement, list) and f"INTO {IDEMPOTENCY_KEYS}" in statement[0]
    }


def paths(nodes: Nodes) -> list[str]:
    return [sent.request.target.partition("?")[0] for sent in nodes.sent]


class TestSending:
    def test_without_the_option_nothing_is_added(self) -> None:
        nodes = Nodes(results(CHANGED))
        batch_result = play(nodes, made=session(exactly_once=False))
        assert counts_of(batch_result) == [(1, 9)]
        assert [(s.request.target, s.statements) for s in nodes.sent] == [
            (f"{TARGET}&transaction&redirect", [WRITE])
        ]

    def test_queued_writes_carry_no_id(self) -> None:
        nodes = Nodes(results(CHANGED))
        nodes.run(
            send_write(
                make_keyed_session(),
                [WRITE],
                EXECUTE._replace(is_queued=True),
                3.0,
                (),
                WriteForm(None),
            )
        )
        assert nodes.sent[0].statements == [WRITE]

    def test_key_is_written_first_and_counts_last(self) -> None:
        nodes = Nodes(success_response(CHANGED))
        assert counts_of(play(nodes)) == [(1, 9)]
        (sent,) = nodes.sent
        mark, write, count = sent.statements
        assert mark[0].startswith(f"REPLACE INTO {IDEMPOTENCY_KEYS}")
        assert write == WRITE
        assert count.startswith(f"UPDATE {IDEMPOTENCY_KEYS}")
        assert count.endswith(f"slot = {mark[1]}")
        assert "&transaction" in sent.request.target
        assert sent.request.timeout == 3.0
        assert not sent.request.kind.repeatable

    def test_several_statements_have_no_counts(self) -> None:
        nodes = Nodes(success_response(CHANGED, CHANGED))
        assert counts_of(play(nodes, [WRITE, WRITE])) == [(1, 9), (1, 9)]
        assert nodes.sent[0].statements[1:] == [WRITE, WRITE]

    @pytest.mark.parametrize("makes_rowid", [False, True])
    def test_rowid_is_stored_only_if_statement_generates_it(self, makes_rowid: bool) -> None:
        nodes = Nodes(success_response(CHANGED))
        play(nodes, makes_rowid=makes_rowid)
        assert ("last_insert_rowid" in nodes.sent[0].statements[2]) is makes_rowid

    def test_each_write_has_a_distinct_key(self) -> None:
        nodes = Nodes(success_response(CHANGED), success_response(CHANGED))
        made = make_keyed_session()
        for _ in range(2):
            nodes.run(send_write(made, [WRITE], EXECUTE, None, (), WriteForm(None)))
        assert len(sent_keys(nodes)) == 2

    def test_statement_error_is_returned(self) -> None:
        batch_result = play(Nodes(REFUSED))
        assert [result.error for result in batch_result.results] == [
            "CHECK constraint failed: n < 5"
        ]

    @pytest.mark.parametrize(
        ("reply", "error"),
        [
            (NotSent("refused"), OperationalError),
            (failed_request("FOREIGN KEY constraint failed"), IntegrityError),
            (Reply(400, b"bad"), ProgrammingError),
        ],
    )
    def test_definite_failure_of_the_first_attempt(
        self, reply: CannedReply, error: type[Exception]
    ) -> None:
        nodes = Nodes(reply)
        with pytest.raises(error) as caught:
            play(nodes)
        assert not isinstance(caught.value, OutcomeUnknownError)

    def test_missing_leader_is_retried_then_fails_definitely(self) -> None:
        with pytest.raises(OperationalError) as caught:
            play(Nodes(no_leader(), no_leader()))
        assert not isinstance(caught.value, OutcomeUnknownError)


class TestKeyTable:
    def fresh(self) -> EngineSession:
        made = make_keyed_session()
        made.database.idempotency_keys.expire()
        return made

    def test_is_created_once_per_cluster(self) -> None:
        nodes = Nodes(CREATED, success_response(CHANGED), success_response(CHANGED))
        made = self.fresh()
        for _ in range(2):
            nodes.run(send_write(made, [WRITE], EXECUTE, None, (), WriteForm(None)))
        assert [sent.statements[1][:12] for sent in nodes.sent[:1]] == ["CREATE TABLE"]
        assert "redirect" in nodes.sent[0].request.target

    def test_creation_is_retried_after_lost_response(self) -> None:
        nodes = Nodes(LOST, CREATED, success_response(CHANGED))
        assert counts_of(play(nodes, made=self.fresh())) == [(1, 9)]
        assert nodes.sent[0].statements == nodes.sent[1].statements

    def test_a_write_that_was_never_sent_has_failed(self) -> None:
        with pytest.raises(OperationalError, match="not sent") as caught:
            play(Nodes(LOST, LOST, LOST), made=self.fresh())
        assert not isinstance(caught.value, OutcomeUnknownError)

    def test_creation_error_is_raised(self) -> None:
        with pytest.raises(OperationalError, match="disk"):
            play(Nodes(results({"error": "database or disk is full"})), made=self.fresh())

    def test_dropped_table_is_recreated(self) -> None:
        made = make_keyed_session()
        gone = results({"error": f"no such table: {IDEMPOTENCY_KEYS}"})
        assert counts_of(play(Nodes(gone, CREATED, success_response(CHANGED)), made=made)) == [
            (1, 9)
        ]
        with pytest.raises(ProgrammingError, match=IDEMPOTENCY_KEYS):
            play(Nodes(gone, CREATED, gone), made=made)

    def test_table_that_was_just_created_is_not_created_again(self) -> None:
        gone = results({"error": f"no such table: {IDEMPOTENCY_KEYS}"})
        with pytest.raises(ProgrammingError, match=IDEMPOTENCY_KEYS):
            play(Nodes(CREATED, gone), made=self.fresh())

    def test_failure_to_store_counts_leaves_outcome_unknown(self) -> None:
        reply = results({}, CHANGED, {"error": "database or disk is full"})
        with pytest.raises(OutcomeUnknownError, match="disk"):
            play(Nodes(reply))


class TestLostResponses:
    def test_full_disk_at_the_retry(self) -> None:
        with pytest.raises(OutcomeUnknownError, match="Free disk space") as caught:
            play(Nodes(LOST, results({}, {"error": "database or disk is full"})))
        assert caught.value.sqlite_errorname == "SQLITE_FULL"

    def test_retry_is_the_same_request(self) -> None:
        nodes = Nodes(LOST, success_response(CHANGED))
        assert counts_of(play(nodes)) == [(1, 9)]
        assert nodes.sent[0].request == nodes.sent[1].request._replace(until=None)
        assert nodes.slept == [7]

    @pytest.mark.parametrize(
        ("stored", "counts"),
        [
            ("[3,null]", (3, None)),
            ("[1,12]", (1, 12)),
            ("[0,null]", (0, None)),
            ('[1,"b"]', (-1, None)),
            *((nonsense, (-1, None)) for nonsense in ("", "x", "3", "[1]", "{}", '["a","b"]')),
        ],
    )
    def test_retry_returns_counts_of_applied_first_attempt(
        self, stored: str, counts: tuple[int, int | None]
    ) -> None:
        nodes = Nodes(LOST, TAKEN, invalidation_response(stored))
        assert counts_of(play(nodes, makes_rowid=True)) == [counts]
        assert len(sent_keys(nodes)) == 1
        assert paths(nodes) == ["/db/execute", "/db/execute", "/db/request"]

    def test_retry_of_applied_batch_has_no_counts(self) -> None:
        batch_result = play(
            Nodes(LOST, TAKEN, invalidation_response("[-1,null]")), [WRITE, WRITE, WRITE]
        )
        assert sum(result.rows_affected for result in batch_result.results) == -1
        assert [result.error for result in batch_result.results] == [None] * 3

    @pytest.mark.parametrize(
        "batch_result", [results({"error": "no such table"}), invalidation_response(None)]
    )
    def test_dropped_key_table_leaves_outcome_unknown(self, batch_result: Reply) -> None:
        """The first attempt's key is lost, even if another client has recreated the table."""
        gone = results({"error": f"no such table: {IDEMPOTENCY_KEYS}"})
        with pytest.raises(OutcomeUnknownError, match="no such table"):
            play(Nodes(LOST, gone, batch_result))

    def test_request_duplicated_in_transit(self) -> None:
        assert counts_of(play(Nodes(TAKEN, invalidation_response("[1,4]")))) == [(1, 4)]

    def test_restore_during_retry_leaves_outcome_unknown(self) -> None:
        with pytest.raises(OutcomeUnknownError, match="replaced"):
            play(Nodes(LOST, TAKEN, invalidation_response(None)))

    def test_later_error_naming_key_table_is_not_a_duplicate(self) -> None:
        reply = results({}, {"error": f"NOT NULL constraint failed: {IDEMPOTENCY_KEYS}.sequence"})
        assert play(Nodes(reply)).results[0].error is not None

    @pytest.mark.parametrize(
        "reply",
        [
            Reply(502, b"bad gateway"),
            Reply(504, b""),
            Reply(200, b"<html>"),
            failed_request("leadership lost while committing log"),
        ],
    )
    def test_every_ambiguous_response_is_retried(self, reply: Reply) -> None:
        assert counts_of(play(Nodes(reply, success_response(CHANGED)))) == [(1, 9)]

    @pytest.mark.parametrize(
        "reply", [NotSent("refused"), Reply(401, b""), failed_request("stale read")]
    )
    def test_unreachable_cluster_is_waited_for_once_a_response_was_lost(
        self, reply: CannedReply
    ) -> None:
        assert counts_of(play(Nodes(LOST, reply, success_response(CHANGED)))) == [(1, 9)]

    @pytest.mark.parametrize("last", [LOST, NotSent("refused"), Reply(401, b"")])
    def test_exhausted_retries_leave_outcome_unknown(self, last: CannedReply) -> None:
        nodes = Nodes(LOST, LOST, last)
        with pytest.raises(OutcomeUnknownError, match="outcome of a write is unknown") as caught:
            play(nodes)
        assert "not sent again" not in str(caught.value)
        assert 'stays down, see "Recover nodes that do not start"' in str(caught.value)
        assert nodes.slept == [7, 7]

    def test_unknown_outcome_names_the_first_cause(self) -> None:
        first = ResponseLost("no response within 60 s", timed_out=True)
        with pytest.raises(OutcomeUnknownError, match=r"pyrqlite check.*within 60 s; then "):
            play(Nodes(first, LOST, LOST))


class TestInvalidation:
    def test_failure_after_lost_response_is_reported_after_invalidation(self) -> None:
        nodes = Nodes(LOST, REFUSED, invalidation_response(None))
        batch_result = play(nodes)
        assert [result.error for result in batch_result.results] == [
            "CHECK constraint failed: n < 5"
        ]
        invalidate, read = nodes.sent[-1].statements
        assert invalidate[0].startswith("REPLACE")
        assert read[0].startswith("SELECT")
        assert len(sent_keys(nodes)) == 1
        assert "&transaction&redirect" in nodes.sent[-1].request.target

    def test_request_level_error_is_raised_after_invalidation(self) -> None:
        nodes = Nodes(
            LOST, failed_request("FOREIGN KEY constraint failed"), invalidation_response(None)
        )
        with pytest.raises(IntegrityError):
            play(nodes)

    def test_first_attempt_was_applied_between_retry_and_invalidation(self) -> None:
        assert counts_of(play(Nodes(LOST, REFUSED, invalidation_response("[2,null]")))) == [
            (2, None)
        ]

    def test_applied_first_attempt_is_found_after_request_failure(self) -> None:
        nodes = Nodes(
            LOST, failed_request("FOREIGN KEY constraint failed"), invalidation_response("[2,null]")
        )
        assert counts_of(play(nodes)) == [(2, None)]

    @pytest.mark.parametrize("fault", [LOST, NotSent("refused"), Reply(502, b""), Reply(200, b"")])
    @pytest.mark.parametrize("stored", [None, "[2,null]"])
    def test_invalidation_is_retried_until_it_gets_a_response(
        self, fault: CannedReply, stored: str | None
    ) -> None:
        nodes = Nodes(LOST, REFUSED, fault, fault, invalidation_response(stored))
        batch_result = play(nodes)
        assert (batch_result.results[0].error is None) is (stored is not None)
        assert len({(sent.request.target, sent.request.body) for sent in nodes.sent[2:]}) == 1

    @pytest.mark.parametrize("before", [REFUSED, TAKEN])
    def test_lost_invalidation_responses_leave_outcome_unknown(self, before: Reply) -> None:
        with pytest.raises(OutcomeUnknownError):
            play(Nodes(LOST, before, LOST, LOST, LOST))

    @pytest.mark.parametrize(
        ("broken", "pattern"),
        [
            (results({"error": f"no such table: {IDEMPOTENCY_KEYS}"}), "no such table"),
            (Reply(400, b"not today"), "not today"),
            (failed_request("FOREIGN KEY constraint failed"), "FOREIGN KEY"),
        ],
    )
    @pytest.mark.parametrize("before", [REFUSED, Reply(400, b""), TAKEN])
    def test_failed_invalidation_leaves_outcome_unknown(
        self, before: Reply, broken: Reply, pattern: str
    ) -> None:
        with pytest.raises(OutcomeUnknownError, match=pattern):
            play(Nodes(LOST, before, broken))

    def test_definite_failures_without_a_lost_response_invalidate_nothing(self) -> None:
        nodes = Nodes(REFUSED)
        play(nodes)
        assert paths(nodes) == ["/db/execute"]


class TestCommits:
    """Exactly-once delivery of a transaction's commit."""

    def written(self, *replies: CannedReply) -> None:
        nodes = Nodes(Reply(401), *replies)  # the first reply is for the schema request
        made = make_keyed_session()
        made.mode = Mode()
        made.pipelines = 1
        nodes.run(execute(made, "CREATE TABLE u (a)", None, call_options(made.options)))
        made.pipelines = 0
        nodes.play(commit_open(made))

    def test_commit_is_confirmed_after_lost_response(self) -> None:
        self.written(LOST, TAKEN, invalidation_response("[-1,null]"))

    def test_internal_statement_failure_is_not_a_conflict(self) -> None:
        with pytest.raises(OutcomeUnknownError, match="disk") as caught:
            self.written(results({"error": "database or disk is full"}))
        assert not isinstance(caught.value, SerializationError)
