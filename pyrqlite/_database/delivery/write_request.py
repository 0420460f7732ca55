"""The request of a write: alone, or as one member of a group commit (`_database/group_commit.py`).

    alone, in rqlite's transaction          in a group, as a chain (`_protocol/chained_transactions.py`)
    watermark, name; COMMIT; BEGIN          BEGIN; watermark, name, the checks of all, a token; COMMIT
    key, definitions, statements, note      BEGIN; is the token there? key, statements, note; COMMIT
                                            ... and so for each other member

The "note" records the write in the version table. The "key" is its idempotency key.

Each member has a transaction of its own, so no failure reaches another one, and no reader sees its note without its
rows. What no member can change is checked once: definitions, the lock, the generation of keys. If that fails, no
member runs, and each goes alone to get its own error.

If no other write is under way, a write bypasses the group commit. So two writers never wait for each other.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from pyrqlite._database.delivery import database_name
from pyrqlite._database.state.session import Session, send_statements
from pyrqlite._database.system_tables import capture_triggers, lock_tickets, version_table
from pyrqlite._database.system_tables.idempotency_keys import IdempotencyKey
from pyrqlite._plan.conflicts.conflict_ranges import SCHEMA, WRITES_ALL, ConflictRange
from pyrqlite._plan.conflicts.schema_fingerprint import Fingerprint
from pyrqlite._plan.effects.change_counters import set_rowid
from pyrqlite._protocol.chained_transactions import KEYS_OFF, PLAIN, Chain, chain_of
from pyrqlite._protocol.endpoints import (
    EXECUTE,
    FOREIGN_KEYS_OFF,
    Endpoint,
)
from pyrqlite._protocol.error_mapping import is_disk_error
from pyrqlite._protocol.messages import BatchResult, WireResult, WireStatement, dumps, loads
from pyrqlite._sql.schema import Schema
from pyrqlite._transport.sans_io import Flow, Request, RequestKind, Response, ResponseSplitter

_WRITE = RequestKind.WRITE
# A server or a proxy has refused the body. That may be the fault of one member, or of the size of all.
_REFUSED_BODY = (400, 413)


def may_join(schema: Schema | None, writes: frozenset[ConflictRange]) -> bool:
    """Return whether INSERT, UPDATE and DELETE statements with this write set may join a group commit."""
    return schema is not None and writes.isdisjoint(schema.keep(_written_alone, schema))


def _written_alone(schema: Schema) -> frozenset[ConflictRange]:
    """Return the regions of DDL, of unknown tables, and of those whose counts a savepoint may change."""
    virtual = [name for name, table in schema.tables.items() if table.kind == "virtual"]
    return frozenset({WRITES_ALL, SCHEMA, *map(ConflictRange.whole_table, virtual)})


class WriteForm:
    """The statements of the driver around a write that do not depend on its values. A plan keeps its form.

    The write fails unless the definitions are the `expected` ones.

    `begins_with_write` says that the first statement is an INSERT, UPDATE or DELETE, which takes SQLite's write
    lock. If not, a statement of the driver takes it first.

    `makes_rowid` says that a single statement makes a rowid. If it `resets_rowid`, results have NO_ROWID until a
    statement inserts a row. If it `joins`, it may go in one request with other writes: see `may_join`.

    `capture` has the statements that begin and end the capture of the rows of a RETURNING
    (`_plan/packing/captured_returning.py`). These rows are stored with the idempotency key.
    """

    __slots__ = ("check", "closing", "joins", "keeps_rows", "makes_rowid", "opening")

    def __init__(
        self,
        schema: Schema | None,
        expected: Fingerprint | None = None,
        *,
        begins_with_write: bool = True,
        makes_rowid: bool = False,
        resets_rowid: bool = False,
        joins: bool = False,
        capture: tuple[str, str] | None = None,
    ) -> None:
        self.makes_rowid, self.joins, self.keeps_rows = makes_rowid, joins, capture is not None
        self.check: list[WireStatement] = (
            [] if expected is None else [version_table.assert_schema(expected)]
        )
        # These have no values.
        self.opening: list[WireStatement] = [] if begins_with_write else [version_table.TAKE_LOCK]
        self.closing: list[WireStatement] = []
        if schema is not None and schema.tracked:
            self.opening.append(capture_triggers.BEGIN)
            self.closing.append(capture_triggers.END)
        if resets_rowid:
            self.opening += set_rowid()
        if capture is not None:
            self.check.append(capture[0])  # after the assertion, since its table may be gone
            self.closing.append(capture[1])


@dataclass(slots=True, eq=False)
class WriteRequest:
    """The statements of a write between those of the driver. `send_write` explains the fields."""

    session: Session
    wire_statements: Sequence[WireStatement]
    endpoint: Endpoint
    timeout: float | None
    version_bumps: Sequence[WireStatement]
    form: WriteForm
    ticket_id: int | None
    key: IdempotencyKey | None
    # `send` sets the fields below. `start` is the index of the first of `wire_statements` in the list of
    # `results_in`.
    start: int = 0
    kind: Hashable = None
    _head: Sequence[Any] = ()
    _closing: Sequence[WireStatement] = ()
    _chain: Chain | None = None

    def send(self) -> Flow[BatchResult]:
        """Send the request once. Pass the answer to `results_in`."""
        session, endpoint, form, key = self.session, self.endpoint, self.form, self.key
        self._head = head = _head_of(session, endpoint, self.ticket_id)
        sent, closing, share = [*head], form.closing, None
        if key is not None:
            sent.append(key.use())
            if form.keeps_rows:
                closing = [*key.store_rows(), *closing]
            elif len(self.wire_statements) == 1:
                closing = [key.store_counts(form.makes_rowid), *closing]
        if self.ticket_id is not None:
            # An error of `lock_tickets.leave` is reported for the first statement, which must be the driver's.
            sent.append(version_table.TAKE_LOCK)
            closing = [*closing, lock_tickets.release([self.ticket_id])]
        elif len(session.database.writes) > 1 and self._may_join():
            self.kind, share = (session.database.clock, session.options.name), lambda _: self
        sent += form.opening
        sent += form.check
        self.start, self._closing = len(sent) - len(head), closing
        sent += self.wire_statements
        sent += closing
        sent += self.version_bumps
        version_bump, index = (
            self.version_bumps[0] if self.version_bumps else None,
            -len(self.version_bumps),
        )
        self._chain = chain = chain_of(endpoint)
        if chain is not None:
            endpoint, sent = EXECUTE, chain.wire_statements([sent])
            index -= 2 + len(chain.after)  # the chain also appends COMMIT and ROLLBACK
        return send_statements(
            session, endpoint, sent, self.timeout, _WRITE, share, True, version_bump, index
        )

    def _may_join(self) -> bool:
        # A server in this process lets writes share a commit by itself.
        return self.form.joins and not (
            self.endpoint.pragmas - {FOREIGN_KEYS_OFF} or self.session.options.is_embedded
        )

    def results_in(self, batch_result: BatchResult) -> list[WireResult]:
        """Return the results without those of the head (see `_head_of`). If the head has failed, only its error."""
        results, head = batch_result.results, self._head
        if self._chain is not None:
            results = self._chain.results(results)
        if len(results) <= len(head):
            database_name.raise_other_name(self.session, results)
            return results[-1:]
        if head:
            self.session.database.clock.watermark = head[0][1]
        return results[len(head) :]

    def merge(
        self, parts: Sequence[WriteRequest], request: Request
    ) -> tuple[Request, ResponseSplitter]:
        """Return the request for a group of writes, and how to split its response."""
        watermark, times = version_table.times_of_group(self.session.database.clock, len(parts))
        leave_token, assert_token = version_table.group_token()
        checks: list[WireStatement | None] = []
        members = [
            each._as_member(assert_token, now, checks)
            for each, now in zip(parts, times, strict=True)
        ]
        distinct = {tuple(each): each for each in checks if each is not None}.values()
        head = [watermark, *database_name.record(self.session), *distinct, leave_token]
        chain = KEYS_OFF if FOREIGN_KEYS_OFF in self.endpoint.pragmas else PLAIN
        parameters = {**request.parameters, "transaction": False}
        merged = request._replace(
            body=dumps(chain.wire_statements([head, *members])), parameters=parameters
        )
        return merged, partial(_split, chain, parts, times, [len(head), *map(len, members)])

    def _as_member(
        self, assert_token: str, now: int, checks: list[WireStatement | None]
    ) -> list[WireStatement]:
        """Return this write's statements for a group commit, and append its preconditions to `checks`."""
        opening: list[Any] = [assert_token, *self.form.opening]
        if self.key is not None:
            key_check, use = self.key.use_in_group()
            opening.insert(1, use)
            checks.append(key_check)
        bump_check, version_bump = version_table.version_bump_in_group(self.version_bumps[0], now)
        checks += (*self.form.check, bump_check)
        # The server spends time on each item. In a joined text only one statement may have values.
        version_bump[0] = "; ".join([*self._closing, version_bump[0]])  # type: ignore[list-item]
        later = [[each[0], now] for each in self.version_bumps[1:]]
        return ["; ".join(opening), *self.wire_statements, version_bump, *later]

    def response_of(self, results: list[dict[str, Any]], now: int) -> dict[str, Any] | None:
        """Convert this write's results in a group commit to the answer that it would have got alone.

        `now` is the time that it was recorded with. Return None if it was not run, and has to be sent alone.
        """
        opening, *own, commit = results
        if "error" in opening:
            return None
        count = len(self.wire_statements)
        own = (
            [{}] * (len(self._head) + self.start)
            + own[:count]
            + [{}] * len(self._closing)
            + own[count:]
        )
        if "error" not in commit:
            # later reads have to see the time that it has got
            for version_bump in self.version_bumps:
                assert isinstance(version_bump, list)
                version_bump[1] = now
        if FOREIGN_KEYS_OFF in self.endpoint.pragmas:
            return {"results": KEYS_OFF.around([*own, commit])}
        if "error" not in commit:
            return {"results": own}
        for count, result in enumerate(own, 1):
            if "error" in result:
                return {"results": own[:count]}
        return {"results": [], "error": commit["error"]}  # a deferred foreign key


def _head_of(session: Session, endpoint: Endpoint, ticket_id: int | None) -> list[WireStatement]:
    """Return the first statements of a write that is sent alone. The watermark leads: it detects a restore."""
    watermark = version_table.raise_watermark(session.database.clock)
    if endpoint.is_queued:
        return [watermark]
    if session.options.name is None and ticket_id is None:  # each item costs both sides some time
        return [[f"{watermark[0]}; {version_table.COMMIT_AND_BEGIN}", watermark[1], watermark[2]]]
    kept = () if ticket_id is None else lock_tickets.leave(ticket_id)
    # These stay even if the write fails, which it may do on some nodes only.
    return [watermark, *database_name.record(session), *kept, version_table.COMMIT_AND_BEGIN]


def _split(
    chain: Chain,
    parts: Sequence[WriteRequest],
    times: Sequence[int],
    counts: Sequence[int],
    response: Response,
) -> Sequence[Response | None]:
    """Split the response to a group commit into one for each member; None for one that has to be sent alone.

    Unless the body was refused, a failure of the whole request is passed to every member.
    """
    if response.status != 200:
        return [None if response.status in _REFUSED_BODY else response] * len(parts)
    batch_result = loads(response.body)
    if batch_result.get("error") is not None:
        return [response] * len(parts)
    transactions = chain.split(batch_result["results"], counts)
    if transactions is None:
        raise ValueError("the server has not given one result for each statement")
    shares = [*map(WriteRequest.response_of, parts, transactions[1:], times)]
    if failed := [at for at, results in enumerate(transactions[1:]) if "error" in results[-1]]:
        errors = (result.get("error") for result in batch_result["results"])
        if disk_error := next(filter(is_disk_error, errors), None):
            # Other nodes may have applied any member that failed here, so none may be sent again.
            for at in failed:
                shares[at] = {"results": [], "error": disk_error}
    return [
        None if each is None else Response(200, response.headers, dumps(each), response.node)
        for each in shares
    ]
