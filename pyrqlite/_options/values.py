"""Parse and check the values of connection and statement options."""

import dataclasses
import functools
import math
import os
import re
import threading
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import Field
from types import NoneType, SimpleNamespace
from typing import Any, get_type_hints

from pyrqlite._runtime.fork_safety import fork_barrier
from pyrqlite.errors import InterfaceError
from pyrqlite.row import RowFactory

# The options by name, as in a dataclass.
type Fields = Mapping[str, Field[Any]]

DEFAULT_TIMEOUT = 60.0
TLS_OPTIONS = ("ca_cert", "client_cert", "client_key", "insecure", "ssl_context")
TRUE = ("1", "true", "yes", "on")
FALSE = ("0", "false", "no", "off")
_DURATION = r"(?:\d+(?:\.\d*)?(?:ns|us|µs|ms|s|m|h))+"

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


class Secret(str):
    """A string whose `repr` is `'***'`.

    This hides a password when an error report prints a dict or tuple that contains it.
    """

    __slots__ = ()

    def __repr__(self) -> str:
        return "'***'"


def parse_boolean(text: str) -> bool:
    if text.lower() not in TRUE + FALSE:
        raise ValueError(f"{text!r} is neither true nor false")
    return text.lower() in TRUE


def parse_seconds(text: str) -> float | None:
    return None if text.lower() == "none" else float(text)


def parse_freshness(text: str) -> str | float:
    return text if re.fullmatch(_DURATION, text) else float(text)


def parse_option(fields: Fields, key: str, text: str) -> Any:
    """Parse a URL parameter. Raise InterfaceError if its name or value is invalid.

    An empty value gives the option's default.
    """
    parsers = {}
    for option in fields.values():
        if option.metadata["parse"]:
            parsers[option.name] = option.metadata["parse"]

    if key not in parsers:
        if key in fields:
            raise InterfaceError(
                f"{key!r} is not a valid URL option: pass it as a keyword argument"
            )

        # A key that does not look like an option name may be part of a password.
        if key.isidentifier() and text and "@" not in text:
            shown = repr(key)
        else:
            shown = "a query parameter"
        raise InterfaceError(f"{shown} is not a valid URL option. {suggest(key, sorted(parsers))}")

    if not text:  # as from an unset variable in a template
        return fields[key].default

    with suppress(ValueError):  # the ValueError would quote the value
        return parsers[key](text)

    doc = fields[key].metadata["doc"]
    raise InterfaceError(f"invalid value for the URL option {key}. Help for this option: {doc}")


def suggest(name: str, known: Collection[str]) -> str:
    """Return a hint for an unknown option: the closest match and the list of valid names."""
    with fork_barrier():
        from difflib import get_close_matches

    guesses = get_close_matches(str(name).lower(), known, n=1, cutoff=0.65)
    guess = f"Did you mean {guesses[0]!r}? " if guesses else ""
    return f"{guess}The options are {', '.join(known)}"


def is_database_name(name: object) -> bool:
    """Return whether `name` is a plain database name, rather than a file path or URL prefix."""
    return isinstance(name, str) and re.fullmatch(r"[\w-]+", name) is not None


def normalize_level(name: str | None) -> str | None:
    """Return an isolation level in upper case, with spaces for underscores."""
    if not name:
        return name
    return name.upper().replace("_", " ")


def duration(value: str | float) -> str:
    """Validate a duration (seconds, or a string such as `1.5s`) and format it for rqlite."""
    if isinstance(value, str):
        if not re.fullmatch(_DURATION, value) or not re.search("[1-9]", value):
            raise InterfaceError(
                f"{value!r} is not a valid duration: pass a positive number of seconds, or a "
                "string such as '1.5s' or '300ms'"
            )
        return value

    nanoseconds = round(value * 1e9) if math.isfinite(value) else 0
    if nanoseconds < 1:
        raise InterfaceError(f"{value} is not a valid duration: pass a positive number of seconds")
    return f"{nanoseconds}ns"


def seconds_of(text: str) -> float:
    """Convert a string returned by `duration` to seconds."""
    units = {"ns": 1e-9, "us": 1e-6, "µs": 1e-6, "ms": 1e-3, "s": 1, "m": 60, "h": 3600}
    return sum(float(count) * units[unit] for count, unit in re.findall(r"([\d.]+)(\D+)", text))


def check_timeout(name: str, seconds: float | None) -> None:
    """Raise InterfaceError unless `seconds` is a valid positive timeout or None."""
    if seconds is None:
        return
    if not isinstance(seconds, (int, float)) or not 0 < seconds <= threading.TIMEOUT_MAX:
        raise InterfaceError(
            f"{name}={seconds!r} is not a valid timeout: pass a positive number of seconds, or "
            "None to wait forever"
        )


def check_policy(name: str, policy: object) -> None:
    """Raise InterfaceError unless `policy` is a `tenacity.Retrying` or None."""
    if policy is None:
        return

    with fork_barrier():
        import tenacity

    if isinstance(policy, tenacity.Retrying):
        return
    if isinstance(policy, tenacity.AsyncRetrying):
        raise InterfaceError(
            f"{name} cannot be a tenacity.AsyncRetrying: pass a tenacity.Retrying, which also "
            "works with asyncio"
        )
    raise InterfaceError(f"{name}={policy!r} is not a retry policy: pass a tenacity.Retrying")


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
