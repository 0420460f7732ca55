"""Digests: checksums that stand for results of any size.

Validation compares a result with the one that the program has observed. Keeping all rows for that would make a
transaction's memory grow with everything it reads.
"""

from __future__ import annotations

import marshal
from collections.abc import Iterable, Sequence
from hashlib import sha256
from itertools import chain, repeat
from operator import length_hint
from typing import Any, NamedTuple

from pyrqlite._sql.schema import INTERNAL_PREFIX

# Like repr, marshal tells 1 from 1.0, but it is much faster. Later formats depend on the identity of objects.
_MARSHAL_FORMAT = 2
# Data of up to this size is its own digest. Hashes are padded to a greater length, so the two never collide.
_KEPT_BYTES = 63

# The rows of a result; or its counts, or its error, in the form of rows.
ResultRows = Sequence[tuple[Any, ...]]


class Digest(NamedTuple):
    """The checksum of a result, and how it was made."""

    value: bytes
    # The same rows in another order are another result.
    is_ordered: bool
    # The rows list the schema. Those about the driver's tables do not count: it creates them at any time.
    lists_schema: bool
    # A copy of the rows may not fit into memory. So they are hashed one by one, which is slower.
    is_large: bool

    @classmethod
    def of(
        cls,
        rows: ResultRows,
        is_ordered: bool = False,
        lists_schema: bool = False,
        is_large: bool = False,
    ) -> Digest:
        """Return the digest of these rows."""
        value = _hash(rows, is_ordered, lists_schema, is_large)
        return tuple.__new__(cls, (value, is_ordered, lists_schema, is_large))

    def matches(self, rows: ResultRows) -> bool:
        """Return whether these rows are the same result."""
        return self.value == _hash(rows, self.is_ordered, self.lists_schema, self.is_large)


def encode(rows: object) -> bytes:
    """Return bytes that are equal only for equal values of the same types."""
    return marshal.dumps(rows, _MARSHAL_FORMAT)  # type: ignore[arg-type]


def size_of(rows: Iterable[Iterable[Any]]) -> int:
    """Return about how many bytes the texts and blobs in these rows have."""
    return sum(map(length_hint, chain.from_iterable(rows)))


def _hash(rows: ResultRows, is_ordered: bool, lists_schema: bool, is_large: bool) -> bytes:
    if len(rows) == 1 and not (lists_schema or is_large):
        data = marshal.dumps(rows[0], _MARSHAL_FORMAT)
    else:
        encoded: Iterable[bytes] = map(marshal.dumps, rows, repeat(_MARSHAL_FORMAT))
        if lists_schema:
            encoded = (row for row in encoded if INTERNAL_PREFIX.encode() not in row)
        if is_large:
            return _hash_each(encoded, is_ordered)
        data = b"".join(encoded if is_ordered else sorted(encoded))
    return data if len(data) <= _KEPT_BYTES else sha256(data).digest().ljust(_KEPT_BYTES + 1)


def _hash_each(encoded: Iterable[bytes], is_ordered: bool) -> bytes:
    if not is_ordered:  # a sum is the same in any order
        return b"%x" % sum(int.from_bytes(sha256(row).digest()) for row in encoded)
    state = sha256()
    for row in encoded:
        state.update(row)
    return state.digest()
