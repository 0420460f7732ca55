"""Keep sandboxes between transactions: to make their tables and hooks takes longer than most of them."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING

from pyrqlite._forks import fork_barrier
from pyrqlite._sql.schema import Schema

if TYPE_CHECKING:
    from pyrqlite._sandbox.transaction_sandbox import TransactionSandbox

_MOST_IDLE = 16


def _new_pool(encoding: str) -> deque[TransactionSandbox]:
    return deque(maxlen=_MOST_IDLE)


def take_sandbox(schema: Schema, encoding: str, *, is_in_file: bool = False) -> TransactionSandbox:
    """Return a sandbox without rows. Do not give one back that `is_in_file`: forked processes would share it."""
    idle: deque[TransactionSandbox] = deque() if is_in_file else schema.keep(_new_pool, encoding)
    try:
        return idle.pop()
    except IndexError:
        from pyrqlite._sandbox.transaction_sandbox import TransactionSandbox  # it imports apsw

        return TransactionSandbox(schema, encoding, is_in_file=is_in_file)


def give_back(schema: Schema, encoding: str, sandbox: TransactionSandbox) -> None:
    """Keep a sandbox for another transaction of any connection, as long as the schema holds."""
    with fork_barrier():  # a rollback is not a flow
        sandbox.reset()
    schema.keep(_new_pool, encoding).append(sandbox)
