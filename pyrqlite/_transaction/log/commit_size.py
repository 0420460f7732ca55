"""Watch the size of a transaction's buffered writes, which its commit sends in one request."""

from collections.abc import Sequence

from pyrqlite._runtime.frames import warn
from pyrqlite._transaction.log.log_entries import Write
from pyrqlite.errors import PerformanceWarning

# In a smaller transaction, compacting the parameters is not worth the time.
_COMPACT_ABOVE_BYTES = 300_000


class CommitSize:
    """The approximate size of the writes, including any that were undone."""

    _bytes = 0
    _has_warned = False

    @property
    def is_worth_compacting(self) -> bool:
        """Whether the parameters of earlier writes should be stored compactly."""
        return self._bytes > _COMPACT_ABOVE_BYTES

    def count(self, write: Write, writes: Sequence[Write], limit: int) -> None:
        """Count a new write. Warn once if the buffered `writes` exceed `max_request_bytes`."""
        self._bytes += write.request_bytes
        if self._bytes <= limit or self._has_warned:
            return

        self._bytes = sum(kept.request_bytes for kept in writes)
        if self._bytes > limit:
            self._has_warned = True
            warn(
                f"this transaction has buffered more than {limit} bytes. Its commit is one request, "
                "which delays all other writes: commit more often, or raise max_request_bytes",
                PerformanceWarning,
            )
