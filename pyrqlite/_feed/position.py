"""The position at which a feed resumes, and its text form, which programs save.

It also holds the progress of an initial snapshot, so that a restart need not read whole tables again.
"""

from __future__ import annotations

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
    """The tables whose rows come before the next change of the log."""

    # The folded name of the table that `after` is about.
    table: str
    which: Literal["one", "all", "without key"]
    # The key of the last row; empty after the reset, and None before it.
    after: tuple[Value, ...] | None = None
    # So many tables are complete. The digest of their names shows whether they are still the first in the order.
    done: int = 0
    digest: int = 0

    def with_done(self, names: Sequence[str]) -> CopyProgress:
        """Return the state in which these tables are complete."""
        return self._replace(done=len(names), digest=zlib.crc32("\0".join(sorted(names)).encode()))


class FeedPosition(NamedTuple):
    """All that a feed needs to go on."""

    log: LogPosition
    # The folded names that it follows; None for all.
    tables: tuple[str, ...] | None
    copy: CopyProgress | None = None
    # The schema has changed, and a VACUUM may have given other rowids to the tables without a primary key.
    may_be_renumbered: bool = False
    # The next row of the log may give several changes. So many of them were handled.
    handled: int = 0
    anchor: Anchor | None = None

    @property
    def subset(self) -> Subset | None:
        """The tables that it follows; None for all."""
        return None if self.tables is None else Subset(self.tables, self.anchor)

    def text(self) -> str:
        """Return it as letters, digits, `.`, `-` and `_`."""
        data = json.dumps(self, separators=(",", ":"), default=lambda blob: [blob.hex()]).encode()
        encoded = base64.urlsafe_b64encode(data).decode().rstrip("=")
        return f"{_FORMAT}.{encoded}.{zlib.crc32(data):x}"

    @classmethod
    def parse(cls, text: str) -> FeedPosition:
        """Return the position of `text`. Raises ProgrammingError for anything else."""
        try:
            data = base64.urlsafe_b64decode(text.split(".")[1] + "==")
            log, tables, copy, may_be_renumbered, handled, anchor = json.loads(data)
            if copy is not None:
                table, which, after, done, digest = copy
                key = None if after is None else (*map(_value, after),)
                copy = CopyProgress(str(table), which, key, int(done), int(digest))
            names = None if tables is None else tuple(map(str, tables))
            anchor = None if anchor is None else Anchor(*map(int, anchor))
            found = cls(
                LogPosition(*map(int, log)), names, copy, may_be_renumbered, int(handled), anchor
            )
        except (AttributeError, LookupError, TypeError, ValueError):
            found = None
        # The text has a checksum: a damaged one might skip changes.
        if found is None or found.text() != text.strip():
            raise ProgrammingError(
                f"{text!r} is not a position: pass the `position` of a change, or 'now'"
            )
        return found


def _value(value: object) -> Value:
    return value if isinstance(value, int | float | str) else bytes.fromhex(*value)  # type: ignore[misc]
