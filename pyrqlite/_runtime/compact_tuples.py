"""Store parameter sets or keys that are rarely needed again, in about a tenth of the memory."""

import marshal
import zlib
from collections.abc import Iterator, Sequence
from typing import Any

_TUPLES_PER_CHUNK = 1000


class CompactTuples(Sequence[tuple[Any, ...]]):
    """An immutable sequence of tuples. Each access decodes a chunk, so read them in slices.

    >>> tuples = CompactTuples([(n, "x") for n in range(2500)])
    >>> len(tuples), tuples[-1], tuples[999:1001]
    (2500, (2499, 'x'), [(999, 'x'), (1000, 'x')])
    """

    def __init__(self, tuples: Sequence[Sequence[Any]]) -> None:
        self._length = len(tuples)
        self._chunks = []
        for start in range(0, len(tuples), _TUPLES_PER_CHUNK):
            chunk = list(map(tuple, tuples[start : start + _TUPLES_PER_CHUNK]))
            # Later formats look for shared objects, which is slow.
            self._chunks.append(zlib.compress(marshal.dumps(chunk, 2), level=1))

    def __len__(self) -> int:
        return self._length

    def __iter__(self) -> Iterator[tuple[Any, ...]]:
        for number in range(len(self._chunks)):
            yield from self._decode(number)

    def __getitem__(self, place: int | slice) -> Any:
        wanted = range(self._length)[place]
        if isinstance(wanted, int):
            return self[wanted : wanted + 1][0]

        numbers = {index // _TUPLES_PER_CHUNK for index in wanted}
        chunks = {number: self._decode(number) for number in numbers}
        return [chunks[index // _TUPLES_PER_CHUNK][index % _TUPLES_PER_CHUNK] for index in wanted]

    def _decode(self, number: int) -> Any:
        return marshal.loads(zlib.decompress(self._chunks[number]))
