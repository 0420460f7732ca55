"""Give a repeated `executemany` the parameter sets that a failed call has read but not used.

`sqlite3` takes one parameter set at a time, so a program can skip a duplicate by passing the same
iterator again. The driver reads ahead, and an iterator cannot be rewound. The connection therefore
keeps the unused sets, and yields them first if it meets that iterator again, unless the
iterator has started over, like a cursor with a new query or the reader of a rewound file.
"""

import weakref
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from types import GeneratorType
from typing import Any

from pyrqlite.errors import ProgrammingError

# Most iterators other than generators allow no weak reference, so only the latest are kept.
_MAX_ITERATORS = 8


@dataclass(slots=True)
class AdaptedSets:
    """Like `map(adapt, parameter_sets)`, but a retry can recognize the application's iterator."""

    adapt: Callable[[Any], Any]
    parameter_sets: Iterable[Any]
    #: Called with a count, after that many of the adapted sets have run.
    on_run: Callable[[int], None] | None = None

    def __iter__(self) -> Iterator[Any]:
        return map(self.adapt, self.parameter_sets)


@dataclass(slots=True)
class _Raised:
    """An exception that takes the place of a parameter set."""

    error: BaseException


class _NamedValues(tuple[Any, ...]):
    """The values that a statement takes from a mapping, in the order of its parameter names."""

    __slots__ = ()


@dataclass(slots=True)
class _End:
    """Follows the last parameter set of an iterator. If that is a cursor, it identifies the result."""

    description: Any
    rowcount: int

    @classmethod
    def of(cls, iterator: Iterator[Any]) -> _End:
        return cls(getattr(iterator, "description", None), getattr(iterator, "rowcount", -1))

    def is_same(self, other: _End) -> bool:
        if self.rowcount < 0:  # `sqlite3` counts no rows, but describes each result anew
            return self.description is other.description
        return self == other


class UnusedSets:
    """The parameter sets that a connection has read ahead, by iterator."""

    def __init__(self) -> None:
        self._of_generators = weakref.WeakKeyDictionary[Any, deque[Any]]()
        # The key is the iterator's `id`, which the reference in the value keeps unique.
        self._of_others: dict[int, tuple[Iterator[Any], deque[Any]]] = {}

    def take(self, iterator: Iterator[Any]) -> deque[Any]:
        """Remove and return the sets that come before the next item of `iterator`."""
        if isinstance(iterator, GeneratorType):
            return self._of_generators.pop(iterator, deque())
        _, unused = self._of_others.pop(id(iterator), (iterator, deque()))
        return unused

    def keep(self, iterator: Iterator[Any], unused: deque[Any]) -> None:
        """Store the sets that come before the next item of `iterator`."""
        if not unused:
            return
        if isinstance(iterator, GeneratorType):
            self._of_generators[iterator] = unused
            return

        self._of_others[id(iterator)] = (iterator, unused)
        if len(self._of_others) > _MAX_ITERATORS:
            del self._of_others[next(iter(self._of_others))]


class ParameterSource:
    """Yields the parameter sets of one call, and remembers them until they are used.

    `names` are the statement's parameter names. The other items of a mapping are not remembered.
    """

    def __init__(
        self, unused_sets: UnusedSets, iterator: Iterator[Any], names: Sequence[str | None] = ()
    ) -> None:
        self._unused_sets = unused_sets
        self._iterator = iterator
        self._names = [] if None in names else list(dict.fromkeys(names))
        self._taken: list[Any] = []
        #: The sets that an earlier call has left.
        self.waiting = unused_sets.take(iterator)

        self._end: _End | None = None
        if self.waiting and isinstance(self.waiting[-1], _End):
            self._check_end(self.waiting.pop())

    def _check_end(self, end: _End) -> None:
        """Drop the waiting sets if the iterator has started over since it reached `end`."""
        first = list(islice(self._iterator, 1))
        if first or not end.is_same(_End.of(self._iterator)):
            self.waiting = deque(first)
        else:
            self._end = end

    def __iter__(self) -> Iterator[Any]:
        while self.waiting:
            item = self.waiting.popleft()
            if isinstance(item, _Raised):
                self._taken.append(item)
                raise item.error
            yield self._remember(item)

        while True:
            try:
                item = next(self._iterator)
            except StopIteration:
                self._end = _End.of(self._iterator)
                return
            except BaseException as error:
                self._taken.append(_Raised(error))
                raise
            yield self._remember(item)

    def _remember(self, item: Any) -> Any:
        """Save the values of a set, because a generator may reuse one object. Return the set."""
        if type(item) is tuple:
            self._taken.append(item)
            return item

        if self._names and isinstance(item, Mapping):
            with suppress(KeyError):  # binding the set reports the missing name
                item = {name: item[name] for name in self._names}
                self._taken.append(_NamedValues(item.values()))
                return item

        self._taken.append(item.copy() if isinstance(item, (list, dict)) else item)
        return item

    def peek(self) -> Any:
        """Return the first parameter set or None, and leave it for the next call."""
        try:
            return next(iter(self), None)
        except BaseException:
            self.mark_used()
            raise
        finally:
            self.close()

    def mark_used(self, count: int | None = None) -> None:
        """Forget the oldest `count` sets that were yielded. By default, forget all of them."""
        del self._taken[:count]

    def lose_position(self) -> None:
        """Make a retry fail, because it is unknown which parameter sets it should get."""
        error = ProgrammingError(
            "an earlier executemany() has read ahead in this iterator, and cannot tell where it "
            "stopped: pass a new iterator"
        )
        self._taken = [_Raised(error)]
        self.waiting.clear()

    def close(self) -> int:
        """Leave the unused sets to a retry, and return their number."""
        for item in reversed(self._taken):
            if type(item) is _NamedValues:
                item = dict(zip(self._names, item, strict=True))
            self.waiting.appendleft(item)

        count = len(self.waiting)
        if count and self._end is not None:
            self.waiting.append(self._end)
        self._unused_sets.keep(self._iterator, self.waiting)
        return count
