"""A statement's options, merged from the connection, the cursor and the call."""

from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import Any, TypedDict

from pyrqlite._options.values import check_timeout, duration, seconds_of, suggest
from pyrqlite._plan.keyset_pagination import PaginationPlan
from pyrqlite._protocol.endpoints import (
    QUERY,
    Endpoint,
)
from pyrqlite._transport.sans_io import RequestKind
from pyrqlite.errors import InterfaceError
from pyrqlite.options import LEVELS, Options

DEFAULT: Any = object()
_KINDS = {"none": RequestKind.ANY_NODE, "auto": RequestKind.AUTO}


class StatementOptions(TypedDict, total=False):
    """Keyword arguments that override the connection's options for a cursor or statement."""

    level: str | None
    freshness: str | float | None
    freshness_strict: bool
    at_least: int | None
    timeout: float | None
    queue: bool
    wait: bool


@dataclass(frozen=True)
class CallOptions:
    """A statement's effective options, merged from the connection, the cursor and the call."""

    level: str | None = None
    freshness: str | float | None = None
    freshness_strict: bool = False
    at_least: int | None = None
    timeout: float | None = None
    queue: bool = False
    wait: bool = False
    # The write replaces a queued write, which would not have waited for the database lock.
    ignores_lock: bool = False
    # If nonzero, stream the result in batches of at most this many rows.
    batch_rows: int = 0
    # How to read a streamed query in pages, if that is possible.
    pages: PaginationPlan | None = field(default=None, compare=False)
    # See `Endpoint.foreign_keys`.
    foreign_keys: bool | None = None
    # The read has already waited for the replica, and need not see writes made during that wait.
    has_polled: bool = False
    # See `Endpoint.fallback_level`.
    fallback_level: str = "strong"
    # The driver chose `level`, not the application.
    has_driver_level: bool = False
    # Whether a read may reload an expired schema, which waits for any write in progress.
    may_load_schema: bool = True
    # The original multi-row INSERT, if it was converted to one parameter set per row.
    multi_row_sql: str = ""
    # The application's SQL for messages, if the statement has padded IN lists or a locking clause.
    original_sql: str = ""
    read_endpoint: Endpoint = field(default=QUERY, init=False)
    read_kind: RequestKind = field(default=RequestKind.READ, init=False)
    # Whether the replica may serve the read.
    allows_replica: bool = field(default=False, init=False)
    # Whether the replica may lack commits made elsewhere before the consistency scope began.
    allows_stale: bool = field(default=False, init=False)
    # `freshness` in seconds.
    max_age: float | None = field(default=None, init=False)
    # The results of `with_foreign_keys`, which every write calls.
    _by_setting: dict[bool, CallOptions] = field(
        default_factory=dict, init=False, compare=False, repr=False
    )

    def __post_init__(self) -> None:
        check_timeout("timeout", self.timeout)
        if not isinstance(self.at_least, (int, type(None))):
            raise InterfaceError(
                f"at_least={self.at_least!r} is invalid: pass the integer returned by last_write()"
            )

        kind = _KINDS.get((self.level or "").lower(), RequestKind.READ)
        object.__setattr__(self, "read_kind", kind)
        object.__setattr__(self, "read_endpoint", self._read_endpoint())
        if (freshness := self.read_endpoint.freshness) is not None:
            object.__setattr__(self, "max_age", seconds_of(freshness))

        object.__setattr__(self, "allows_stale", bool(freshness) or kind is RequestKind.ANY_NODE)
        allows_replica = self.level is None or not kind.needs_leader
        object.__setattr__(self, "allows_replica", allows_replica and not self.batch_rows)

    def with_foreign_keys(self, is_on: bool) -> CallOptions:
        """Return these options with a foreign key setting for the request. Once off, they stay off."""
        if self.foreign_keys is False:
            return self
        if is_on not in self._by_setting:
            self._by_setting[is_on] = self.replace(foreign_keys=is_on)
        return self._by_setting[is_on]

    def at_leader(self, level: str, fallback_level: str = "strong") -> CallOptions:
        """Return these options with a level at which only the leader responds."""
        has_driver_level = not self.read_endpoint.accepts_replay
        return self.replace(
            level=level,
            fallback_level=fallback_level,
            has_driver_level=has_driver_level,
            freshness=None,
            freshness_strict=False,
        )

    def _read_endpoint(self) -> Endpoint:
        level = None if self.level is None else self.level.lower()
        if level is not None and level not in LEVELS:
            raise InterfaceError(f"level {self.level!r} is not one of {', '.join(LEVELS)}")

        freshness = None if self.freshness is None else duration(self.freshness)
        if self.freshness_strict and freshness is None:
            raise InterfaceError("freshness_strict requires the freshness option")

        return QUERY._replace(
            level=level,
            freshness=freshness,
            is_strict=bool(self.freshness_strict),
            fallback_level=self.fallback_level,
            accepts_replay=level == "weak" and not self.has_driver_level,
        )

    def replace(self, **changes: Any) -> CallOptions:
        """Return these options with `changes` applied, ignoring values that are DEFAULT."""
        for value in changes.values():
            if value is not DEFAULT:
                break
        else:
            return self

        changes = {name: value for name, value in changes.items() if value is not DEFAULT}
        try:
            return replace(self, **changes)
        except TypeError:
            _check_names(changes)
            raise


def _check_names(names: Iterable[str]) -> None:
    """Raise TypeError if any name is not a valid cursor or statement option."""
    known = StatementOptions.__annotations__
    for name in names:
        if name in known:
            continue
        if name in Options.__dataclass_fields__:
            raise TypeError(f"{name!r} is not a statement option: pass it to connect()") from None
        raise TypeError(f"unknown statement option {name!r}. {suggest(name, known)}") from None


_cached_call_options = lru_cache(32, typed=True)(CallOptions)


def call_options(options: Options) -> CallOptions:
    """Return a connection's default call options.

    Raises InterfaceError if `freshness` would have no effect.
    """
    if options.freshness is not None:
        default_level = "none" if options.replica else "weak"
        level = (options.level or default_level).lower()
        if level not in ("none", "auto"):
            raise InterfaceError(
                f"freshness has no effect at level {level}, which reads from the leader: "
                'set level="none", or omit freshness'
            )

    return _cached_call_options(
        options.level,
        options.freshness,
        options.freshness_strict,
        options.at_least,
        options.timeout,
    )
