"""Give a repeated `executemany` the parameter sets that a failed call has read but not used.

`sqlite3` takes one parameter set at a time, so a program can skip a duplicate by passing the same
iterator again. The driver reads ahead, and an iterator cannot be rewound. The connection therefore
keeps the unused sets, and yields them first if it meets that iterator again, unless the
iterator has started over, like a cursor with a new query or the reader of a rewound file.

The iterator of a list or tuple needs none of this: the driver reads a copy, and advances the
original only past the used sets. For a retry with a new iterator, see `wrapped_iterators.py`.
"""

from __future__ import annotations

import weakref
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from copy import copy
from dataclasses import dataclass
from itertools import islice
from operator import length_hint
from types import GeneratorType
from typing import Any

from pyrqlite._engine.wrapped_iterators import Position, ReadAhead, sources_of
from pyrqlite.errors import ProgrammingError

# Most iterators other than generators allow no weak reference, so only the latest are kept.
_MAX_ITERATORS = 8
_COPYABLE: tuple[type, ...] = (type(iter([])), type(iter(())))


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


class UnusedSets:
    """The parameter sets that a connection has read ahead, by iterator."""

    def __init__(self) -> None:
        self._of_generators = weakref.WeakKeyDictionary[Any, deque[Any]]()
        # The key is the iterator's `id`, which the reference in the value keeps unique.
        self._of_others: dict[int, tuple[Iterator[Any], deque[Any]]] = {}
        #: What the latest failed call has read ahead.
        self.read_ahead: ReadAhead | None = None
        #: The latest list or tuple iterator at which a failed call has stopped early.
        self.stopped_early: Iterator[Any] | None = None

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
        self,
        unused_sets: UnusedSets,
        iterator: Iterator[Any],
        names: Sequence[str | None] | None = None,
    ) -> None:
        self._unused_sets = unused_sets
        self._original = iterator
        self._iterator = copy(iterator) if type(iterator) in _COPYABLE else iterator
        self._names = names
        self._sources: list[Iterator[Any]] = []
        self._taken: list[Any] = []
        self._has_position = True
        # The sets that an earlier call has left, and then the position of the iterator's end.
        self._waiting = unused_sets.take(iterator)

        self._end: Position | None = None
        if self._waiting and isinstance(self._waiting[-1], Position):
            self._check_end(self._waiting.pop())
        if unused_sets.read_ahead is not None:
            self._check_wrapping(unused_sets.read_ahead)

    def _check_end(self, end: Position) -> None:
        """Drop the waiting sets if the iterator has started over since it reached `end`."""
        first = list(islice(self._iterator, 1))
        if first or not end.is_same(Position.of(self._iterator)):
            self._waiting = deque(first)
        else:
            self._end = end

    def _check_wrapping(self, read_ahead: ReadAhead) -> None:
        """Raise ProgrammingError if the iterator lacks sets that went to another iterator."""
        if read_ahead.iterator() is self._original:
            self._unused_sets.read_ahead = None
        elif not self._waiting and read_ahead.is_continued_by(self._original):
            self._unused_sets.read_ahead = None
            if not read_ahead.is_partial:
                self._waiting.extend(islice(self._iterator, 1))
            if not self._waiting:
                raise ProgrammingError(
                    "a failed executemany() has read ahead in the source of this iterator, so rows "
                    "would be missing: pass the same iterator to both calls, or use lists"
                )

    @property
    def backlog(self) -> int:
        """The number of sets that a failed call has left, and that have not been yielded yet."""
        if self._unused_sets.stopped_early is self._original:
            return length_hint(self._iterator)
        return len(self._waiting)

    def __iter__(self) -> Iterator[Any]:
        while self._waiting:
            item = self._waiting.popleft()
            if isinstance(item, _Raised):
                self._taken.append(item)
                raise item.error
            yield self._remember(item)

        while True:
            try:
                item = next(self._iterator)
            except StopIteration:
                self._end = Position.of(self._iterator)
                return
            except BaseException as error:
                self._taken.append(_Raised(error))
                raise
            yield self._remember(item)

    def _remember(self, item: Any) -> Any:
        """Save the values of a set, because a generator may reuse one object. Return the set."""
        if not self._sources:  # a generator forgets them at its end
            self._sources = sources_of(self._original)

        if type(item) is tuple:
            self._taken.append(item)
            return item

        if self._names is not None and None not in self._names and isinstance(item, Mapping):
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
        self._waiting.clear()
        self._has_position = False

    def close(self) -> int:
        """Leave the unused sets to a retry, and return how many the iterator no longer has."""
        names = dict.fromkeys(self._names or ())
        for item in reversed(self._taken):
            if type(item) is _NamedValues:
                item = dict(zip(names, item, strict=True))
            self._waiting.appendleft(item)
        count = len(self._waiting)

        if self._iterator is not self._original:
            unused = count + length_hint(self._iterator) if self._has_position else 0
            used = max(length_hint(self._original) - unused, 0) if unused else None
            deque(islice(self._original, used), maxlen=0)
            if self._has_position:
                return 0

        if count and self._end is not None:
            self._waiting.append(self._end)
        self._unused_sets.keep(self._original, self._waiting)
        return count

    def close_after_error(self) -> bool:
        """Like `close`, but also prepare for a retry. Return whether sets were read ahead."""
        if not self.close():
            if self._iterator is not self._original:
                self._unused_sets.stopped_early = self._original
            return False

        sources = self._sources or [self._original]
        self._unused_sets.read_ahead = ReadAhead(sources, has_ended=self._end is not None)
        return True
