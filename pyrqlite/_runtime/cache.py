"""Function caches that share one process-wide memory budget.

Limiting the number of entries would not bound memory, because a parsed statement can take anywhere
from a kilobyte to megabytes. Every cache keyed by application SQL therefore uses `sized_cache`.

Each cache has two levels. The front is a `functools.lru_cache`, which keeps hits cheap. Behind it,
a dict records each entry's estimated size and last use. After every `_SWEEP_BYTES` of new entries,
a sweep evicts the least recently used entries across all caches. The sweep also clears the fronts,
so that the next hit on each surviving entry is recorded.

There is no lock, so the caches are safe across forks and in signal handlers. At worst, a race
computes a value twice or delays a sweep.
"""

import weakref
from collections.abc import Callable
from dataclasses import dataclass
from functools import lru_cache
from itertools import count
from typing import Any, cast

MAX_BYTES = 18_000_000  # after a sweep
_SWEEP_BYTES = 2_000_000
# Estimated overheads: of an entry, of a container's item, and of a class and each of its members.
_ENTRY_BYTES = 2000
_ITEM_BYTES = 64
_CLASS_BYTES = 4000
_MEMBER_BYTES = 300


class SharedObject:
    """A large object that several entries may refer to. The budget counts it once."""

    estimated_bytes: int


def grow(shared: SharedObject, size: int) -> None:
    """Increase an object's estimated size by `size` bytes.

    Call this when an object that may already be cached computes and stores more data.
    """
    global _new_bytes
    shared.estimated_bytes += size
    _new_bytes += size


@dataclass(slots=True)
class _CacheEntry:
    value: Any
    size: int  # bytes, without `shared`
    shared: list[SharedObject]
    last_use: int


type _Entries = dict[tuple[Any, ...], _CacheEntry]
# Weak references let a per-schema cache and its entries be freed together with the schema.
_fronts: set[weakref.ref[Any]] = set()
_clock = count()
_new_bytes = 0


def sized_cache[F: Callable[..., Any]](function: F) -> F:
    """Cache a pure function of hashable, positional arguments within the shared budget."""
    entries: _Entries = {}

    def look_up(*arguments: Any) -> Any:
        if (entry := entries.get(arguments)) is not None:
            entry.last_use = next(_clock)
            return entry.value
        return _add(entries, arguments, function(*arguments))

    front: Any = lru_cache(None)(look_up)
    front.entries = entries
    _fronts.add(weakref.ref(front, _fronts.discard))
    return cast("F", front)


def _add(entries: _Entries, key: tuple[Any, ...], value: Any) -> Any:
    global _new_bytes

    shared: list[SharedObject] = []
    size = _ENTRY_BYTES + _estimate((*key, value), shared)
    shared_bytes = sum(shared_object.estimated_bytes for shared_object in shared)
    _new_bytes += size + shared_bytes

    if size < MAX_BYTES // 2:  # a larger entry would displace most others
        entries[key] = _CacheEntry(value, size, shared, next(_clock))

    if _new_bytes > _SWEEP_BYTES:
        _new_bytes = 0
        _sweep()
    return value


def _estimate(values: Any, shared: list[SharedObject]) -> int:
    """Return the estimated size of `values` in bytes, including nested containers.

    Each `SharedObject` found is appended to `shared`, so that the caller can count it only once.
    """
    size = _ITEM_BYTES * len(values)
    for value in values:
        if isinstance(value, str):
            size += value.__sizeof__()
        elif isinstance(value, (tuple, list, frozenset)):
            size += _estimate(value, shared)
        elif isinstance(value, SharedObject):
            shared.append(value)
            size += value.estimated_bytes // 8  # an allowance for derived data, such as a plan
        elif isinstance(value, type) and issubclass(value, tuple):  # a namedtuple class
            size += _CLASS_BYTES + _MEMBER_BYTES * len(vars(value))
    return size


def _sweep() -> None:
    candidates = []
    for reference in _fronts.copy():
        if (front := reference()) is not None:
            front.cache_clear()
            for key, entry in front.entries.copy().items():
                candidates.append((entry, key, front.entries))
    candidates.sort(key=lambda candidate: candidate[0].last_use, reverse=True)

    total = 0
    counted = set()
    for entry, key, entries in candidates:
        total += entry.size
        for shared_object in entry.shared:
            if shared_object not in counted:
                counted.add(shared_object)
                total += shared_object.estimated_bytes

        if total > MAX_BYTES:
            entries.pop(key, None)
