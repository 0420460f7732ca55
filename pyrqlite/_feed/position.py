"""Feed positions and their serialization as resume tokens.

A position includes the progress of the initial snapshot, so a restarted feed need not re-read whole
tables.
"""

import base64
import json
import zlib
from collections.abc import Sequence
from typing import Literal, NamedTuple

from pyrqlite._feed.log_reader import Anchor, LogPosition, Subset
from pyrqlite.errors import ProgrammingError
from pyrqlite.types import Value

_FORMAT = "1"


class CopyProgress(NamedTuple):
    """A feed's progress in copying whole tables.

    The feed finishes these copies before it continues reading the change log.
    """

    # The case-folded name of the table being copied.
    table: str
    which: Literal["one", "all", "without key"]
    # The key of the last row emitted. None before the table's reset is emitted, and empty
    # immediately afterwards.
    after: tuple[Value, ...] | None = None
    # The number of completed tables, and a digest of their names that detects a changed copy order.
    done: int = 0
    digest: int = 0

    def with_done(self, names: Sequence[str]) -> CopyProgress:
        """Return a new `CopyProgress` in which the tables in `names` are marked as fully copied."""
        text = "\0".join(sorted(names))
        return self._replace(done=len(names), digest=zlib.crc32(text.encode()))


class FeedPosition(NamedTuple):
    """The state needed to resume a feed."""

    log: LogPosition
    # The case-folded names of the followed tables, or None for all tables.
    tables: tuple[str, ...] | None
    copy: CopyProgress | None = None
    # Set when the schema version changes. The cause may have been a VACUUM, which can change the
    # rowids in tables without a primary key.
    may_be_renumbered: bool = False
    # The number of changes already delivered from the next log entry, which can produce several.
    handled: int = 0
    anchor: Anchor | None = None

    @property
    def subset(self) -> Subset | None:
        """The followed tables and their anchor, or None if the feed follows all tables."""
        return None if self.tables is None else Subset(self.tables, self.anchor)

    def text(self) -> str:
        """Serialize the position as a URL-safe token."""
        data = json.dumps(self, separators=(",", ":"), default=lambda blob: [blob.hex()]).encode()
        encoded = base64.urlsafe_b64encode(data).decode().rstrip("=")
        return f"{_FORMAT}.{encoded}.{zlib.crc32(data):x}"

    @classmethod
    def parse(cls, text: str) -> FeedPosition:
        """Parse a token produced by `text()`. Raise ProgrammingError if it is invalid."""
        try:
            data = base64.urlsafe_b64decode(text.split(".")[1] + "==")
            log, tables, copy, may_be_renumbered, handled, anchor = json.loads(data)

            if copy is not None:
                table, which, after, done, digest = copy
                if after is not None:
                    after = tuple(map(_value, after))
                copy = CopyProgress(str(table), which, after, int(done), int(digest))
            if tables is not None:
                tables = tuple(map(str, tables))
            if anchor is not None:
                anchor = Anchor(*map(int, anchor))

            log_position = LogPosition(*map(int, log))
            position = cls(log_position, tables, copy, may_be_renumbered, int(handled), anchor)
        except AttributeError, LookupError, TypeError, ValueError:
            position = None

        # Re-encoding verifies the checksum. A corrupted token could otherwise skip changes.
        if position is None or position.text() != text.strip():
            raise ProgrammingError(
                f"{text!r} is not a valid feed position: pass the `position` of a change, or 'now'"
            )
        return position


def _value(value: object) -> Value:
    if isinstance(value, int | float | str):
        return value

    # A blob is stored as a list that holds one hexadecimal string.
    return bytes.fromhex(*value)  # type: ignore[misc]
