"""Remember the results of guarded functions, because joins and replays repeat their calls."""

from collections.abc import Callable
from marshal import dumps
from operator import length_hint
from typing import Any

from pyrqlite.types import Value

# This is enough for one call on each row of the largest table that a transaction can fetch, and
# takes up to 30 MB.
_MAX_CALLS = 130_000
_MAX_CALL_BYTES = 200
# Arguments are compared as bytes, which distinguish 1 from 1.0. In later formats, the bytes also
# depend on the identity of objects.
_MARSHAL_VERSION = 2


class KnownCalls:
    """The calls for which the server would return the same result as the sandbox."""

    def __init__(self) -> None:
        self._results: dict[str, dict[bytes, Value]] = {}  # by function, then by arguments
        self._size = 0
        self.lookups = 0  # the number of calls, known or not

    def wrap(self, function: str, evaluate: Callable[..., Value]) -> Callable[..., Any]:
        """Return a callback for SQLite that passes only unknown calls to `evaluate`."""
        results = self._results.setdefault(function, {})

        def call(*arguments: Value) -> Value:
            self.lookups += 1
            key = dumps(arguments, _MARSHAL_VERSION)
            if key in results:
                return results[key]
            return evaluate(*arguments)

        return call

    def add(self, function: str, arguments: tuple[Value, ...], result: Value) -> None:
        """Remember a call of a wrapped function, unless its values are large."""
        key = dumps(arguments, _MARSHAL_VERSION)
        if len(key) + length_hint(result) > _MAX_CALL_BYTES:
            return

        if self._size >= _MAX_CALLS:
            self.clear()
        self._results[function][key] = result
        self._size += 1

    def clear(self) -> None:
        """Forget all results."""
        for results in self._results.values():
            results.clear()
        self._size = 0
