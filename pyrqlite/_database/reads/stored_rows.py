"""Split rows into batches of limited size, and keep the batches out of memory."""

import marshal
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from itertools import chain, islice, zip_longest
from typing import Any

from pyrqlite._protocol.messages import Rows
from pyrqlite._protocol.spool import LazyRows, ScratchFile

# The default row limit and the approximate byte limit for a batch or page.
BATCH_ROWS = 10_000
BATCH_BYTES = 700_000
# A store keeps this many bytes in memory, so that a small result needs no temporary file.
_KEPT_BYTES = 1 << 20
# In newer formats, equal rows can have different encodings.
_MARSHAL_FORMAT = 2


def batched(rows: Iterable[tuple[Any, ...]], size: int) -> Iterator[Rows]:
    """Yield batches of at most `size` rows, each limited to roughly `BATCH_BYTES`."""
    source = iter(rows)
    part_size = 1
    while True:
        batch: Rows = []
        batch_bytes = 0
        while batch_bytes < BATCH_BYTES:
            wanted = min(part_size, size - len(batch))
            part = list(islice(source, wanted))
            if not part:
                break

            batch += part
            part_row_bytes = row_bytes(part)
            batch_bytes += len(part) * part_row_bytes
            part_size = min(2 * part_size, 500, 1 + BATCH_BYTES // part_row_bytes)

        if not batch:
            return
        yield batch


def row_bytes(rows: Sequence[tuple[Any, ...]]) -> int:
    """Estimate the average row size in bytes from a sample."""
    step = 1 + len(rows) // 16
    sample = list(rows[::step])
    return len(marshal.dumps(sample, _MARSHAL_FORMAT)) // len(sample)


def rows_per_batch(rows: StoredRows) -> int:
    """Return how many rows of the same average size as `rows` fill a batch."""
    return 1 + BATCH_BYTES * len(rows) // rows.size


class BatchStore:
    """Encoded batches, in memory at first and then in a temporary file."""

    def __init__(self) -> None:
        self.size = 0  # in bytes

    @cached_property
    def _file(self) -> ScratchFile:
        return ScratchFile()

    @property
    def has_file(self) -> bool:
        """Whether any batch is in the temporary file."""
        return self.size > _KEPT_BYTES

    def add(self, data: bytes) -> bytes | range:
        """Store a batch, and return the argument for `load`."""
        self.size += len(data)
        return self._file.append(data) if self.has_file else data

    def load(self, place: bytes | range) -> bytes:
        """Return a batch."""
        return place if isinstance(place, bytes) else self._file.read(place)


class StoredRows(LazyRows):
    """A copy of some rows in a `BatchStore`."""

    def __init__(self, store: BatchStore, rows: Iterable[tuple[Any, ...]]) -> None:
        self._store = store
        self._places: list[bytes | range] = []
        self._count = 0
        self.last: tuple[Any, ...] = ()

        for batch in batched(rows, BATCH_ROWS):
            self._places.append(store.add(_encode(batch)))
            self._count += len(batch)
            self.last = batch[-1]

    @property
    def size(self) -> int:
        """The size of the encoded rows in bytes."""
        return sum(map(len, self._places))

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[tuple[Any, ...]]:
        return chain.from_iterable(map(marshal.loads, self._encoded()))

    def matches(self, rows: Iterable[tuple[Any, ...]]) -> bool:
        """Return whether `rows` have the same values and types, in the same order."""
        others = map(_encode, batched(rows, BATCH_ROWS))
        return all(own == other for own, other in zip_longest(self._encoded(), others))

    def _encoded(self) -> Iterator[bytes]:
        return map(self._store.load, self._places)


def _encode(batch: Rows) -> bytes:
    return marshal.dumps(batch, _MARSHAL_FORMAT)
