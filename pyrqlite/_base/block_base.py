"""The base class of the blocks that `transaction()` returns. It decides how a block ends."""

from pyrqlite._engine.engine_session import EngineSession
from pyrqlite._engine.transaction_control import open_block
from pyrqlite.errors import Rollback


class BaseBlock:
    """The state and logic shared by `TransactionBlock` and `AsyncTransactionBlock`."""

    _savepoint: str | None

    def __init__(self, session: EngineSession, *, force_rollback: bool) -> None:
        self._session = session
        #: Whether the block rolls back even if it ends without an exception.
        self.force_rollback = force_rollback

    def _open(self) -> None:
        """Begin the block's transaction, or set its savepoint."""
        session = self._session
        self._savepoint = open_block(session)

        self._outer_uncommittable = session.uncommittable
        if self.force_rollback:
            session.uncommittable = session.transaction

    def _leave(self, exc_type: type[BaseException] | None) -> bool:
        """Begin to exit the block, and return whether its changes are to be kept."""
        self._session.uncommittable = self._outer_uncommittable
        return exc_type is None and not self.force_rollback

    def _handles(self, error: BaseException | None) -> bool:
        """Return whether `error` is a `Rollback` that stops at this block."""
        return isinstance(error, Rollback) and error.transaction in (None, self)
