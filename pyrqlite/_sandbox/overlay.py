"""Store a mapping as a few changes on top of a dict that other mappings use too."""

from collections.abc import ItemsView, Iterator, Mapping, Set, ValuesView
from math import isqrt


class _Overlay[T](Mapping[str, T]):
    """Like a read-only `ChainMap` of two dicts, but about ten times as fast to iterate over."""

    def __init__(self, base: dict[str, T], changes: dict[str, T]) -> None:
        self.base = base
        self.changes = changes
        self._length = len(base) + sum(name not in base for name in changes)

    def __getitem__(self, name: str) -> T:
        return self.changes[name] if name in self.changes else self.base[name]

    def __contains__(self, name: object) -> bool:
        return name in self.base or name in self.changes

    def __iter__(self) -> Iterator[str]:
        return iter(self.base | self.changes)

    def __len__(self) -> int:
        return self._length

    def items(self) -> ItemsView[str, T]:
        return (self.base | self.changes).items()

    def values(self) -> ValuesView[T]:
        return (self.base | self.changes).values()


def with_changes[T](
    old: Mapping[str, T], names: Set[str], new: Mapping[str, T], *, is_shared: bool
) -> Mapping[str, T]:
    """Return `old`, with the entries for `names` replaced by the entries of `new`.

    The result is a plain dict unless `is_shared` is true.
    """
    if isinstance(old, _Overlay):
        base = old.base
        changes = {name: value for name, value in old.changes.items() if name not in names}
    else:
        base = old if isinstance(old, dict) else dict(old)
        changes = {}
    changes.update(new)

    removed = [name for name in names if name in base and name not in new]
    if is_shared and not removed and len(changes) <= isqrt(len(base)):
        return _Overlay(base, changes) if changes else base

    merged = base | changes
    for name in removed:
        del merged[name]
    return merged
