"""Pack the steps of an SQL file into the wire statements of one request.

| rule | without it |
|---|---|
| A wire statement has few SQL statements | quadratic time: a node copies the rest after each one |
| Each one takes the previous one's mark (`chained_transactions.py`) | the nodes would continue after an error |
| Only plain INSERTs or padded writes share one | most errors would need a second request to find their line |
| Outside a transaction, they share a savepoint | it would be unknown which of them were applied |
| So do short transactions of padded writes | a pad for each would add three quarters to its cost |
| RETURNING is removed | a node stops at the first row, and misses the error of the commit |
| Consecutive INSERTs into a table become one | a node would need several times as long as SQLite |
"""

from collections.abc import Iterable, Iterator, Sequence
from hashlib import blake2s
from itertools import batched, groupby
from typing import NamedTuple

from pyrqlite._protocol.chained_transactions import FLAGGED
from pyrqlite._protocol.foreign_keys import AS_WRITE
from pyrqlite._sql import tree
from pyrqlite._sql.statement import parse_once
from pyrqlite.admin._sql_files.script_digest import Step, byte_size, unfold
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
    parts = split_at_transactions(steps)
    for is_short, run in groupby(parts, lambda part: _is_short_transaction(part[0], guards)):
        if is_short:
            for joined in batched(run, _MAX_STATEMENTS, strict=False):
                batch = [step for part, _ in joined for step in unfold(part)]
                writes = [step for step in batch if step.statement.is_dml]
                yield Chunk(_together(writes, guards, merges_rows, is_open=False), batch)
            continue

        for part, is_open in run:
            for batch in _batches(unfold(part), guards, merges_rows, is_open=is_open):
                if len(batch) == 1 and not is_open:
                    yield _alone(batch[0], guards)
                else:
                    yield Chunk(_together(batch, guards, merges_rows, is_open=is_open), batch)


def one_by_one(steps: Iterable[Step], guards: IndexGuards) -> list[Chunk]:
    """Return a chunk for each step."""
    return [_alone(step, guards) for step in steps]


def chained(sql: str) -> str:
    """Return a wire statement that runs `sql` only if the previous one has succeeded."""
    # The semicolon keeps the newline, which ends a comment, out of a stored definition.
    return f"{FLAGGED.take_mark}; {sql};\n; {FLAGGED.set_mark}"


def _alone(step: Step, guards: IndexGuards) -> Chunk:
    """Return the chunk for a step that may be outside a transaction."""
    sql = _text([step], guards).decode()
    opening, closing = guards.pads([step])
    if not opening:
        return Chunk(chained(sql), [step])

    # The cleanup keeps the rows that FAIL has left. After a success, it finds a new savepoint.
    # It must not release that of an earlier step, whose other pads may still be in place.
    name = f"padded_{blake2s(closing.encode(), digest_size=8).hexdigest()}"
    sql = f"SAVEPOINT {name};{opening};{sql}\n;{closing};RELEASE {name};SAVEPOINT {name}"
    return Chunk(chained(sql), [step], f"{AS_WRITE};{closing};RELEASE {name}")


def _together(steps: list[Step], guards: IndexGuards, merges_rows: bool, *, is_open: bool) -> str:
    """Return the wire statement for steps that share their pads. A transaction may be open."""
    runs = groupby(steps, lambda step: id(step.statement if merges_rows and step.rows_at else step))
    sql = b";".join(_text(run, guards) for _, run in runs).decode()

    opening, closing = guards.pads(steps)
    if opening:
        sql = f"{opening};{sql}\n;{closing}"
    return chained(sql if is_open else f"SAVEPOINT chunk;{sql};RELEASE chunk")


def _is_short_transaction(part: list[Step], guards: IndexGuards) -> bool:
    # The nodes never see these two statements, so they could not report a syntax error in them.
    first = part[0].statement.tree
    last = part[-1].statement.tree
    if not (isinstance(first, tree.Begin) and isinstance(last, tree.Commit)):
        return False

    is_short = byte_size(part) * _MAX_STATEMENTS <= _MAX_BYTES
    return is_short and {guards.kind(step) for step in unfold(part[1:-1])} == {"padded"}


def _batches(
    steps: Iterable[Step], guards: IndexGuards, merges_rows: bool, *, is_open: bool
) -> Iterator[list[Step]]:
    batch: list[Step] = []
    size = 0
    count = 0
    last_kind = None
    for step in steps:
        kind = guards.kind(step, is_in_transaction=is_open)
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


def _text(steps: Iterable[Step], guards: IndexGuards) -> bytes:
    """Return a step's SQL with the rows of any further ones. Nobody reads those of RETURNING."""
    first, *others = steps
    text = guards.text(first)
    if first.statement.has_returning:
        text = parse_once(text.decode()).without_returning.encode()
    return b",".join([text, *(step.command.text[step.rows_at :] for step in others)])
