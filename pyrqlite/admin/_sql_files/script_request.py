"""Pack the steps of an SQL file into the wire statements of one request.

| rule | without it |
|---|---|
| A wire statement has few SQL statements | quadratic time: a node copies the rest after each one |
| Each one takes the previous one's mark (`chained_transactions.py`) | the nodes would continue after an error |
| Only plain INSERTs or padded writes share one | most errors would need a second request to find their line |
| Outside a transaction, they share a savepoint | it would be unknown which of them were applied |
| RETURNING is removed | a node stops at the first row, and misses the error of the commit |
| Consecutive INSERTs into a table become one | a node would need several times as long as SQLite |
"""

from collections.abc import Iterable, Iterator, Sequence
from hashlib import blake2s
from itertools import groupby
from typing import NamedTuple

from pyrqlite._protocol.chained_transactions import FLAGGED
from pyrqlite._protocol.foreign_keys import AS_WRITE
from pyrqlite._sql.statement import parse_once
from pyrqlite.admin._sql_files.script_digest import Step, unfold
from pyrqlite.admin._sql_files.script_indexes import IndexGuards
from pyrqlite.admin._sql_files.script_progress import split_at_transactions

_MAX_BYTES = 1 << 15
_MAX_STATEMENTS = 20


class Chunk(NamedTuple):
    """A wire statement, and the steps in it."""

    sql: str
    steps: list[Step]
    cleanup: str = ""  # a wire statement that follows, even after an error


def pack(steps: Sequence[Step], guards: IndexGuards, *, merges_rows: bool) -> Iterator[Chunk]:
    """Yield the chunks for these steps. The first one must follow `FLAGGED.set_mark`."""
    for part, is_transaction in split_at_transactions(steps):
        batches = _batches(
            unfold(part), guards, merges_rows=merges_rows, is_in_transaction=is_transaction
        )
        for batch in batches:
            if len(batch) == 1 and not is_transaction:
                yield _alone(batch[0], guards)
                continue

            if merges_rows:
                runs = groupby(batch, lambda step: id(step.statement if step.rows_at else step))
                sql = b";".join(_merged(run, guards) for _, run in runs)
            else:
                sql = b";".join(_text(step, guards) for step in batch)

            text = sql.decode()
            opening, closing = guards.pads(batch)
            if opening:
                text = f"{opening};{text}\n;{closing}"
            if not is_transaction:
                text = f"SAVEPOINT chunk;{text};RELEASE chunk"
            yield Chunk(chained(text), batch)


def one_by_one(steps: Iterable[Step], guards: IndexGuards) -> list[Chunk]:
    """Return a chunk for each step."""
    return [_alone(step, guards) for step in steps]


def chained(sql: str) -> str:
    """Return a wire statement that runs `sql` only if the previous one has succeeded."""
    # The semicolon keeps the newline, which ends a comment, out of a stored definition.
    return f"{FLAGGED.take_mark}; {sql};\n; {FLAGGED.set_mark}"


def _alone(step: Step, guards: IndexGuards) -> Chunk:
    """Return the chunk for a step that may be outside a transaction."""
    sql = _text(step, guards).decode()
    opening, closing = guards.pads([step])
    if not opening:
        return Chunk(chained(sql), [step])

    # The cleanup keeps the rows that FAIL has left. After a success, it finds a new savepoint.
    # It must not release that of an earlier step, whose other pads may still be in place.
    name = f"padded_{blake2s(closing.encode(), digest_size=8).hexdigest()}"
    sql = f"SAVEPOINT {name};{opening};{sql}\n;{closing};RELEASE {name};SAVEPOINT {name}"
    return Chunk(chained(sql), [step], f"{AS_WRITE};{closing};RELEASE {name}")


def _batches(
    steps: Iterable[Step], guards: IndexGuards, *, merges_rows: bool, is_in_transaction: bool
) -> Iterator[list[Step]]:
    batch: list[Step] = []
    size = 0
    count = 0
    last_kind = None
    for step in steps:
        kind = guards.kind(step, is_in_transaction=is_in_transaction)
        # A pad costs more than the copying of a long wire statement.
        is_full = size >= _MAX_BYTES or (kind == "plain" and count >= _MAX_STATEMENTS)
        if batch and (is_full or kind is None or kind != last_kind):
            yield batch
            batch = []
            size = 0
            count = 0

        if not (merges_rows and batch and batch[-1].statement is step.statement):
            count += 1
        size += len(step.command.text)
        batch.append(step)
        last_kind = kind

    if batch:
        yield batch


def _text(step: Step, guards: IndexGuards) -> bytes:
    """Return a step's SQL without RETURNING, whose rows nobody reads."""
    text = guards.text(step)
    if not step.statement.has_returning:
        return text
    return parse_once(text.decode()).without_returning.encode()


def _merged(inserts: Iterable[Step], guards: IndexGuards) -> bytes:
    first, *others = inserts
    rows = (step.command.text[step.rows_at :] for step in others)
    return b",".join([_text(first, guards), *rows])
