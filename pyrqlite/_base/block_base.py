"""The base class of the blocks that `transaction()` returns. It decides how a block ends."""

from typing import Any

from pyrqlite._base.connection_base import BaseConnection
from pyrqlite._engine.open_blocks import Block
from pyrqlite.errors import ProgrammingError, Rollback


class BaseBlock[C: BaseConnection[Any]]:
    """The state and logic shared by `TransactionBlock` and `AsyncTransactionBlock`."""

    _block: Block

    def __init__(self, connection: C, *, force_rollback: bool = False) -> None:
        self._connection = connection
        self._session = connection._session
        #: Whether the block rolls back even if it ends without an exception.
        self.force_rollback = force_rollback

    def _handles(self, error: BaseException | None, *, was_current: bool) -> bool:
        """After the block's rollback, return whether `error` is a `Rollback` that stops here."""
        is_handled = isinstance(error, Rollback) and error.transaction in (None, self)
        if not was_current and (error is None or is_handled):
            raise ProgrammingError(
                "transaction() blocks were left out of order, and have been rolled back: leave an "
                "inner block before the block that encloses it"
            )
        return is_handled
