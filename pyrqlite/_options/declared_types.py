"""Check the options' values against their type annotations."""

import dataclasses
import functools
import os
from collections.abc import Callable, Mapping
from types import NoneType, SimpleNamespace
from typing import Any, get_type_hints

from pyrqlite.errors import InterfaceError
from pyrqlite.row import RowFactory

# Maps an option's type, without `| None`, to the accepted classes and their description in errors.
_TYPES: dict[Any, tuple[Any, str]] = {
    str: (str, "a str"),
    int: (int, "an int"),
    float: ((int, float), "a number of seconds"),
    bool: (int, "True or False"),
    bool | int: (int, "True or False"),
    str | float: ((str, int, float), "a number of seconds, or a string such as '1.5s'"),
    str | os.PathLike[str]: ((str, os.PathLike), "the path of a file"),
    str | Callable[[], str]: ((str, Callable), "a str, or a function that returns one"),
    Callable[[], float]: (Callable, "a function"),
    Callable[[str], str | None]: (Callable, "a function"),
    RowFactory: (Callable, "a function such as pyrqlite.dict_row"),
    Mapping[str, Any]: (Mapping, "a dict such as {'fk': True}"),
}


def check_types(options: Any) -> None:
    """Raise InterfaceError if an attribute of the dataclass `options` has the wrong type."""
    for name, classes, wanted in _type_checks(options.__class__):
        value = getattr(options, name)
        if not isinstance(value, classes):
            # The value may be a password.
            raise InterfaceError(f"{name} must be {wanted}, not {type(value).__name__}")


@functools.cache
def _type_checks(declaration: type) -> list[tuple[str, Any, str]]:
    """Return the name, accepted classes and their description for each option of the `_TYPES`."""
    # These modules are slow to import, so the options that use their classes are checked separately.
    deferred = SimpleNamespace(SSLContext=object, Session=object, Retrying=object)
    modules = dict.fromkeys(("ssl", "requests", "tenacity"), deferred)
    hints = get_type_hints(declaration, localns=modules)

    checks = []
    for option in dataclasses.fields(declaration):
        hint = hints[option.name]
        for declared, (classes, wanted) in _TYPES.items():
            if hint not in (declared, declared | None):
                continue

            allows_none = hint != declared or option.default is False
            if allows_none:
                classes = (classes, NoneType)
            checks.append((option.name, classes, wanted))

    return checks
