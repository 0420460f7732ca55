"""Control which tasks may use a connection while a `transaction()` block is open.

Statements from unrelated tasks are rejected, because they could report success and then be undone
by the block's rollback. Membership is stored in a context variable, so tasks created inside a block
inherit it, as `asyncio.wait_for` requires.
"""

import asyncio
from contextvars import ContextVar

from pyrqlite.errors import OperationalError, ProgrammingError

_joined: ContextVar[tuple[Block, ...]] = ContextVar("pyrqlite_blocks", default=())


def other_task_error() -> ProgrammingError:
    """Return the error for a task that would interfere with another task's transaction."""
    return ProgrammingError(
        "another task is using this connection. Tasks cannot share a connection that has a "
        "transaction, a TEMP table or a Python function: open a connection for each task"
    )


class Block:
    """An open transaction block, and the task that opened it."""

    def __init__(self) -> None:
        self.opener = asyncio.current_task()
        # True if another task exited the enclosing block while this block was still open.
        self.is_orphaned = False

    def join(self) -> None:
        """Allow the current task to use the connection while this block is open.

        Tasks that it creates from now on inherit this permission.
        """
        still_open = [block for block in _joined.get() if block.opener is not None]
        _joined.set((*still_open, self))

    def admits_current_task(self) -> bool:
        """Return whether this block allows the current task to use the connection."""
        opener = self.opener
        if opener is None or self.is_orphaned or self in _joined.get():
            return True

        # An async pytest fixture opens a block in one task, and leaves it open for the test's task.
        return opener.done() and not opener.cancelled() and opener.exception() is None


class OpenBlocks(list[Block]):
    """A connection's open blocks, outermost first."""

    def admit_current_task(self) -> bool:
        """Return whether all open blocks allow the current task to use the connection."""
        return all(block.admits_current_task() for block in self)

    def check(self) -> None:
        """Raise an error unless the current task may use the connection."""
        if any(block.is_orphaned and block in _joined.get() for block in self):
            # Otherwise the rest of the block would run outside any transaction.
            raise OperationalError(
                "another task has ended the enclosing transaction block: wait for child tasks "
                "before leaving a block"
            )

        if not self.admit_current_task():
            raise other_task_error()

    def open(self) -> Block:
        """Add a block that belongs to the current task."""
        block = Block()
        block.join()
        self.append(block)
        return block

    def close(self, block: Block) -> None:
        """Remove a block, and mark the blocks still open inside it as orphaned."""
        if not block.is_orphaned:
            for inner in self[self.index(block) + 1 :]:
                inner.is_orphaned = True

        self.remove(block)
        block.opener = None  # contexts may outlive the block, and must not keep its task alive
