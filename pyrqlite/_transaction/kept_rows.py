"""Where the rows of covers are kept: in memory, and beyond a limit the wide ones in a temporary file.

To give them up would make each later write a dry run, and a loop quadratic.
"""

from __future__ import annotations

import marshal
from collections.abc import Iterable, Sequence
from typing import Any

from pyrqlite._plan.covers import Row
from pyrqlite._protocol.spool import ScratchFile
from pyrqlite.errors import OperationalError

_MOST_BYTES = 2 << 20
# For a smaller row, its place in the file and its regions take as much memory as it does.
_WIDE_ROW = 512


class _RowsInFile(Sequence[Row]):
    def __init__(self, file: ScratchFile, rows: Iterable[Row]) -> None:
        self._file = file
        self._spans = [file.append(marshal.dumps(tuple(row))) for row in rows]

    def __len__(self) -> int:
        return len(self._spans)

    def __getitem__(self, place: int | slice) -> Any:
        if isinstance(place, slice):
            return [marshal.loads(self._file.read(span)) for span in self._spans[place]]
        return marshal.loads(self._file.read(self._spans[place]))


class KeptRows:
    """The rows of all covers of a transaction."""

    def __init__(self) -> None:
        self._wide_bytes = 0
        self.file: ScratchFile | None = None  # if they are too many for memory

    def keep(self, rows: Sequence[Row], size: int) -> Sequence[Row]:
        """Return what to keep for rows of so many bytes."""
        if size <= _WIDE_ROW * len(rows):
            return rows
        self._wide_bytes += size
        if self._wide_bytes <= _MOST_BYTES:
            return rows
        try:
            self.file = self.file or ScratchFile()
            return _RowsInFile(self.file, rows)
        except OperationalError:  # a container may have no folder to write to
            return rows
