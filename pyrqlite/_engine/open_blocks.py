"""Track a connection's `transaction()` blocks. A block that does not end normally stores nothing.

| rule                                                   | without it                           |
|--------------------------------------------------------|--------------------------------------|
| only the block ends its transaction or savepoint       | its rollback would miss some writes  |
| a block that has been undone takes no more statements  | they would run outside a transaction |
| a block that is left before an inner block is undone   | it would commit half of that block   |
| an unrelated thread cannot open a block inside a block | each could undo the other's writes   |

`transaction_control.py` enforces the first rule, and `aio/connection.py` has the rules for tasks.
A context variable holds membership, so a block's tasks and `asyncio.to_thread` inherit it.
"""

import threading
from contextvars import ContextVar
from typing import Any
from weakref import ref

from pyrqlite._transaction.transaction import Transaction
from pyrqlite.errors import OperationalError, ProgrammingError

_joined: ContextVar[tuple[ref[Block], ...]] = ContextVar("pyrqlite_blocks", default=())


class Block:
    """One use of a context manager that `transaction()` has returned."""

    def __init__(self, manager: ref[object], transaction: Transaction, savepoint: str | None):
        self.manager = manager  # weak, so that `rollback()` can tell if it will never exit
        self.transaction = transaction
        self.savepoint = savepoint  # None if the block owns the transaction
        # The number of savepoints that the block's statements must leave in place.
        self.depth = len(transaction.log.savepoints)
        self.thread = threading.get_ident()
        self.task: Any = None  # on an asyncio connection, the task that opened the block
        self.is_orphaned = False  # an enclosing block has been left, and has undone this one
        self.join()

    def join(self) -> None:
        """Make the current context, and those that are copied from it, members of this block."""
        alive = [joined for joined in _joined.get() if joined() is not None]
        _joined.set((*alive, ref(self)))

    @property
    def is_joined(self) -> bool:
        """Whether the current context is a member of this block."""
        return ref(self) in _joined.get()

    def check_active(self) -> None:
        """Raise OperationalError if the block's changes have already been undone."""
        if self.is_orphaned or self.transaction.is_cleaned_up:
            raise OperationalError(
                "this transaction() block has been rolled back: leave it before you run another "
                "statement, and wait for child tasks before you leave an enclosing block"
            )

    def check_thread(self) -> None:
        """Raise ProgrammingError unless the current thread may open a block inside this block."""
        if self.thread != threading.get_ident() and not self.is_joined:
            raise ProgrammingError(
                "another thread has a transaction() block open on this connection: give each thread "
                "a connection, or replace the outer block with BEGIN and commit()"
            )
