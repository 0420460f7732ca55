"""Control which tasks may use a connection while a `transaction()` block is open.

Statements from unrelated tasks are rejected, because they could report success and then be undone
by the block's rollback. Tasks that are created inside a block belong to it, as `asyncio.wait_for`
requires. See `_engine/open_blocks.py`.
"""

from collections.abc import Sequence

from pyrqlite._engine.open_blocks import Block
from pyrqlite.errors import ProgrammingError


def other_task_error() -> ProgrammingError:
    """Return the error for a task that would interfere with another task's transaction."""
    return ProgrammingError(
        "another task is using this connection. Tasks cannot share a connection that has a "
        "transaction, a TEMP table or a Python function: open a connection for each task"
    )


def _has_current_task(block: Block) -> bool:
    task = block.task
    if task is None or block.is_joined:
        return True

    # An async pytest fixture opens a block in one task, and leaves it open for the test's task.
    return task.done() and not task.cancelled() and task.exception() is None


def admit_current_task(blocks: Sequence[Block]) -> bool:
    """Return whether all open blocks allow the current task to use the connection."""
    return all(block.is_orphaned or _has_current_task(block) for block in blocks)


def check_task(blocks: Sequence[Block]) -> None:
    """Raise an error unless the current task may use the connection."""
    for block in filter(_has_current_task, blocks):
        block.check_active()
    if not admit_current_task(blocks):
        raise other_task_error()
