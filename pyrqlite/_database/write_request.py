"""The request of a write: alone, or as one member of a group (`groups.py`).

    alone, in rqlite's transaction          in a group, as a chain (`_protocol/chains.py`)
    watermark, name; COMMIT; BEGIN          BEGIN; watermark, name, the checks of all, a token; COMMIT
    key, definitions, statements, note      BEGIN; is the token there? key, statements, note; COMMIT
                                            ... and so for each other member

Each member has a transaction of its own, so no failure reaches another one, and no reader sees its note without its
rows. What no member can change is checked once: definitions, the gate, the generation of keys. If that fails, no
member runs, and each goes alone to get its own error.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from functools import partial
from typing import Any

from pyrqlite._database import database_name, tickets, tracking, versions
from pyrqlite._database.idempotency_keys import IdempotencyKey
from pyrqlite._database.session import Session, send_statements
from pyrqlite._plan.counts import set_rowid
from pyrqlite._plan.definitions import Fingerprint
from pyrqlite._plan.regions import EVERYTHING, SCHEMA, Region
from pyrqlite._protocol.chains import KEYS_OFF, PLAIN, Chain
from pyrqlite._protocol.endpoints import EXECUTE, Endpoint
from pyrqlite._protocol.messages import Answer, Item, Result, dumps, loads
from pyrqlite._sql.schema import Schema
from pyrqlite._transport.io import Flow, Request, RequestKind, Response, Split

_WRITE = RequestKind.WRITE
# A server or a proxy has refused the body. That may be the fault of one member, or of the size of all.
_REFUSED_BODY = (400, 413)


def may_join(session: Session, writes: frozenset[Region]) -> bool:
    """Return whether INSERT, UPDATE and DELETE statements with this write set may be a member of a group."""
    database = session.database
    schema = database.schema_cache.schema
    # A server in this process has no log, and lets writes share a commit by itself.
    if schema is None or database.own_writes is None:
        return False
    return writes.isdisjoint(schema.keep(_written_alone, schema))


def _written_alone(schema: Schema) -> frozenset[Region]:
    """Return the regions of DDL, of unknown tables, and of those whose counts a savepoint may change."""
    virtual = [name for name, table in schema.tables.items() if table.kind == "virtual"]
    return frozenset({EVERYTHING, SCHEMA, *map(Region.whole_table, virtual)})


class WriteRequest:
    """The statements of a write between those of the driver. `send_write` explains the arguments."""

    __slots__ = (
        "_check", "_closing", "_head", "_kept", "_opening", "endpoint", "items", "key", "kind", "notes", "session",
        "start", "timeout",
    )  # fmt: skip

    def __init__(
        self,
        session: Session,
        endpoint: Endpoint,
        timeout: float | None,
        key: IdempotencyKey | None,
        items: Sequence[Item],
        notes: Sequence[Item],
        begins_with_write: bool,
        makes_rowid: bool,
        resets_rowid: bool,
        expected: Fingerprint | None,
        turn: int | None,
        joins: bool,
    ) -> None:
        self.session, self.endpoint, self.timeout = session, endpoint, timeout
        self.key, self.items, self.notes = key, items, notes
        self._check = None if expected is None else versions.assert_schema(expected)
        # They come first, and stay even if the write fails.
        self._kept: Sequence[Item] = ()
        # The other statements before and after those of the caller. Without a `turn` they have no values.
        self._opening = opening = set_rowid() if resets_rowid else []
        self._closing = closing = list[Item]()
        if key is not None and len(items) == 1:
            closing.append(key.store_counts(makes_rowid))
        database = session.database
        schema = database.schema_cache.schema
        if schema is not None and schema.tracked:
            opening.insert(0, tracking.BEGIN)
            closing.append(tracking.END)
        if turn is not None:
            self._kept, joins = tickets.leave(turn), False
            closing.append(tickets.release([turn]))
        # An error of `tickets.leave` is shown as that of the first statement, which so must be one of the driver.
        if turn is not None or not begins_with_write:
            opening.insert(0, versions.TAKE_LOCK)
        # Where the caller's statements are among the results.
        self.start = len(opening) + (key is not None) + (expected is not None)
        self.kind: Hashable = (database.clock, session.options.name) if joins else None

    def send(self) -> Flow[Answer]:
        """Send it once. The answer is for `results_in`."""
        endpoint = self.endpoint
        self._head = head = _head_of(self.session, endpoint, self._kept)
        sent = [*head] if self.key is None else [*head, self.key.use()]
        sent += self._opening
        if self._check is not None:
            sent.append(self._check)
        sent += (*self.items, *self._closing, *self.notes)
        if endpoint.has_keys_off:
            endpoint, sent = EXECUTE, KEYS_OFF.items([sent])
        share = None if self.kind is None else lambda _: self
        return send_statements(self.session, endpoint, sent, self.timeout, _WRITE, share)

    def results_in(self, answer: Answer) -> list[Result]:
        """Return the results from that of the key to the first error. If an earlier one has failed, only that."""
        results, head = answer.results, self._head
        if self.endpoint.has_keys_off:
            results = KEYS_OFF.results(results)
        if len(results) <= len(head):
            database_name.raise_other_name(self.session, results)
            return results[-1:]
        if head:
            self.session.database.clock.watermark = int(head[0][1])
        return results[len(head) :]

    def merge(self, parts: Sequence[WriteRequest], request: Request) -> tuple[Request, Split]:
        """Return the request for a group of writes, and how to split its response."""
        watermark, times = versions.times_of_group(self.session.database.clock, len(parts))
        leave_token, assert_token = versions.group_token()
        checks: list[Item | None] = []
        members = [
            each._as_member(assert_token, now, checks)
            for each, now in zip(parts, times, strict=True)
        ]
        distinct = {tuple(each): each for each in checks if each is not None}.values()
        head = [watermark, *database_name.record(self.session), *distinct, leave_token]
        chain = KEYS_OFF if self.endpoint.has_keys_off else PLAIN
        parameters = {**request.parameters, "transaction": False}
        merged = request._replace(body=dumps(chain.items([head, *members])), parameters=parameters)
        return merged, partial(_split, chain, parts, times, [len(head), *map(len, members)])

    def _as_member(self, assert_token: str, now: int, checks: list[Item | None]) -> list[Item]:
        """Return its items in a group, and add what the group has to check for it."""
        opening: list[Any] = [assert_token, *self._opening]
        if self.key is not None:
            key_check, use = self.key.use_in_group()
            opening.insert(1, use)
            checks.append(key_check)
        note_check, note = versions.note_in_group(self.notes[0], now)
        checks += (self._check, note_check)
        # The server spends time on each item. In a joined text only one statement may have values.
        note[0] = "; ".join([*self._closing, note[0]])  # type: ignore[list-item]
        later = [[each[0], now] for each in self.notes[1:]]
        return ["; ".join(opening), *self.items, note, *later]

    def answer_of(self, results: list[dict[str, Any]], now: int) -> dict[str, Any] | None:
        """Return the answer that it would have got alone, from its results in a group; None if it was not run."""
        opening, *own, commit = results
        if "error" in opening:
            return None
        count = len(self.items)
        own = (
            [{}] * (len(self._head) + self.start)
            + own[:count]
            + [{}] * len(self._closing)
            + own[count:]
        )
        if "error" not in commit:
            for note in self.notes:  # later reads have to see the time that it has got
                assert isinstance(note, list)
                note[1] = now
        if self.endpoint.has_keys_off:
            return {"results": KEYS_OFF.around([*own, commit])}
        if "error" not in commit:
            return {"results": own}
        for count, result in enumerate(own, 1):
            if "error" in result:
                return {"results": own[:count]}
        return {"results": [], "error": commit["error"]}  # a deferred foreign key


def _head_of(session: Session, endpoint: Endpoint, kept: Sequence[Item]) -> list[Item]:
    """Return what a lone write begins with: first of all, the look for a restore."""
    watermark = versions.raise_watermark(session.database.clock)
    if endpoint.is_queued:
        return [watermark]
    # The name stays even if the write fails, which it may do on some nodes only.
    return [watermark, *database_name.record(session), *kept, *versions.KEEP_SO_FAR]


def _split(
    chain: Chain,
    parts: Sequence[WriteRequest],
    times: Sequence[int],
    counts: Sequence[int],
    response: Response,
) -> Sequence[Response | None]:
    """Return the response of each member. What is not a complete answer to the chain holds for all."""
    if response.status != 200:
        return [None if response.status in _REFUSED_BODY else response] * len(parts)
    answer = loads(response.body)
    if answer.get("error") is not None:
        return [response] * len(parts)
    transactions = chain.split(answer["results"], counts)
    if transactions is None:
        raise ValueError("the server has not given one result for each statement")
    shares = map(WriteRequest.answer_of, parts, transactions[1:], times)
    return [each and Response(200, response.headers, dumps(each), response.node) for each in shares]
