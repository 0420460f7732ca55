"""Build proxies for `sqlite3.Connection` and `sqlite3.Cursor` that use a file or a cluster.

Applications subclass the standard classes and call base methods explicitly, as in
`sqlite3.Cursor.execute(self, ...)`. Each proxy method therefore forwards to either the C class or a
wrapped driver object. Wrapping prevents subclass attributes from colliding with the driver's.

The proxies are defined in `proxy_connection.py` and `proxy_cursor.py`.
"""

from abc import ABCMeta
from collections.abc import Callable
from functools import cache
from types import MethodDescriptorType, WrapperDescriptorType
from typing import Any

from pyrqlite._facade.c_base_classes import DriverMarker, StandardConnection, StandardCursor


def forwarding(cls: type[Any]) -> type[Any]:
    """Class decorator that adds a forwarder for each C member the proxy does not override."""
    for name, member in vars(cls.__mro__[1]).items():
        is_private = name.startswith("_") and name not in _SPECIAL_METHODS
        if is_private or name in vars(cls):
            continue

        if isinstance(member, MethodDescriptorType | WrapperDescriptorType):
            setattr(cls, name, _method(name, member))
        elif not name.endswith(("Error", "Warning")):
            setattr(cls, name, _attribute(name, member))
    return cls


_SPECIAL_METHODS = ("__enter__", "__exit__", "__next__")


def _method(name: str, standard: Callable[..., Any]) -> Callable[..., Any]:
    def call(self: Any, /, *arguments: Any, **options: Any) -> Any:
        inner = self._pyrqlite
        if inner is None:
            return standard(self, *arguments, **options)

        result = getattr(inner, name)(*arguments, **options)
        return self if result is inner else result

    call.__name__ = name
    call.__doc__ = standard.__doc__
    return call


def _attribute(name: str, standard: Any) -> property:
    def get(self: Any) -> Any:
        if self._pyrqlite is None:
            return standard.__get__(self)
        return getattr(self._pyrqlite, name)

    def set(self: Any, value: Any) -> None:
        if self._pyrqlite is None:
            standard.__set__(self, value)
        else:
            setattr(self._pyrqlite, name, value)

    return property(get, set)


def driver_connection(connection: Any) -> Any:
    """Return the underlying driver connection, or None for a connection to a local file."""
    if isinstance(connection, DriverMarker) and isinstance(connection, StandardConnection):
        return connection
    return getattr(connection, "_pyrqlite", None)


def with_stand_in(factory: Callable[..., Any], stand_in: Any) -> Callable[..., Any]:
    """Return a version of `factory` that inherits from the proxy class `stand_in`.

    If `factory` is `sqlite3.Connection` or `sqlite3.Cursor`, return `stand_in` itself. For an
    application's subclass, derive a class with `stand_in` between the subclass and its C base
    class. Any other factory is returned unchanged.
    """
    if not isinstance(factory, type) or stand_in in factory.__mro__:
        return factory
    if issubclass(factory, DriverMarker):
        return factory
    if factory in stand_in.__mro__:
        return stand_in  # type: ignore[no-any-return]  # mypy cannot hash a class for the cache

    subclass: Any = factory
    if issubclass(subclass, (StandardConnection, StandardCursor)):
        return _derive(subclass, stand_in)
    return factory


@cache
def _derive(subclass: Any, stand_in: Any) -> Callable[..., Any]:
    return ABCMeta(subclass.__name__, (subclass, stand_in), {"__module__": subclass.__module__})
