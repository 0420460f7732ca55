"""Pack the steps of an SQL file into the wire statements of one request.

| rule | without it |
|---|---|
| A wire statement has few SQL statements | quadratic time: a node copies the rest after each one |
| Each one takes the previous one's mark (`chained_transactions.py`) | the nodes would continue after an error |
| Only plain INSERTs share a wire statement | the error of another statement would have no line |
| Outside a transaction, they share a savepoint | it would be unknown which of them were applied |
| RETURNING is removed | a node stops at the first row, and misses the error of the commit |
| Consecutive INSERTs into a table become one | a node would need several times as long as SQLite |
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from typing import NamedTuple

from pyrqlite._protocol.chained_transactions import FLAGGED
from pyrqlite._sql.statement import parse_once
from pyrqlite.admin._sql_files.script_digest import Step, unfold
from pyrqlite.admin._sql_files.script_progress import split_at_transactions

_MAX_BYTES = 1 << 15
_MAX_STATEMENTS = 20


class Chunk(NamedTuple):
    """A wire statement, and the steps in it."""

    sql: str
    steps: list[Step]


def pack(steps: Sequence[Step], *, merges_rows: bool) -> Iterator[Chunk]:
    """Yield the chunks for these steps. The first one must follow `FLAGGED.set_mark`."""
    for part, is_transaction in split_at_transactions(steps):
        for batch in _batches(unfold(part), merges_rows=merges_rows):
            if merges_rows:
                runs = groupby(batch, lambda step: id(step.statement))
                sql = b";".join(_merged(run) for _, run in runs)
            else:
                sql = b";".join(map(_text, batch))

            if len(batch) > 1 and not is_transaction:
                sql = b"SAVEPOINT chunk;%s;RELEASE chunk" % sql
            yield Chunk(chained(sql.decode()), batch)


def one_by_one(steps: Iterable[Step]) -> list[Chunk]:
    """Return a chunk for each step."""
    return [Chunk(chained(_text(step).decode()), [step]) for step in steps]


def chained(sql: str) -> str:
    """Return a wire statement that runs `sql` only if the previous one has succeeded."""
    # The semicolon keeps the newline, which ends a comment, out of a stored definition.
    return f"{FLAGGED.take_mark}; {sql};\n; {FLAGGED.set_mark}"


def _batches(steps: Iterable[Step], *, merges_rows: bool) -> Iterator[list[Step]]:
    batch: list[Step] = []
    size = 0
    count = 0
    for step in steps:
        is_full = size >= _MAX_BYTES or count >= _MAX_STATEMENTS
        if batch and (is_full or not (step.rows_at and batch[-1].rows_at)):
            yield batch
            batch = []
            size = 0
            count = 0

        if not (merges_rows and batch and batch[-1].statement is step.statement):
            count += 1
        size += len(step.command.text)
        batch.append(step)

    if batch:
        yield batch


def _text(step: Step) -> bytes:
    """Return a step's SQL without RETURNING, whose rows nobody reads."""
    if not step.statement.has_returning:
        return step.command.text
    return parse_once(step.command.text.decode()).without_returning.encode()


def _merged(inserts: Iterable[Step]) -> bytes:
    first, *others = inserts
    return b",".join([_text(first), *(step.command.text[step.rows_at :] for step in others)])
