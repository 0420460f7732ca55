"""A wrapper that can take the place of a built-in function."""

from collections.abc import Callable
from functools import partial, update_wrapper
from typing import Any


class BuiltinWrapper:
    """Calls `replacement` with the original function, followed by the caller's arguments.

    A Python function would not do:

        a built-in function             code that relies on it
        is not bound to an instance     `class Storage: opener = open`
        is found in sets of functions   `os.stat in os.supports_dir_fd`
        is pickled by its name          `pool.map(os.stat, paths)`

    It must also pass for a function. pyfakefs replaces only what `inspect` takes for one, and a
    test would otherwise write to real files.

    Args:
        name: The function's module and name, as in "os:stat".
    """

    def __init__(
        self, name: str, original: Callable[..., Any], replacement: Callable[..., Any]
    ) -> None:
        update_wrapper(self, original, updated=())
        self._name = name
        self._original = original
        self._call = partial(replacement, original)

    def __call__(self, /, *arguments: Any, **options: Any) -> Any:
        return self._call(*arguments, **options)

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        return type(self._original)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._original, name)

    def __repr__(self) -> str:
        return repr(self._original)

    def __eq__(self, other: object) -> bool:
        return self._original == other

    def __hash__(self) -> int:
        return hash(self._original)

    def __reduce__(self) -> tuple[Any, ...]:
        from pkgutil import resolve_name  # lazy, to keep child startup fast

        return resolve_name, (self._name,)
