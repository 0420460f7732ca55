"""The settings that the driver keeps for a connection, and how a PRAGMA's argument changes them.

Each setter takes the argument in lowercase.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass

UNTRUSTED = "untrusted_schema"  # among the `settings` while `trusted_schema` is off
# SQLite's default before 3.45, about 4 TB. Tuning scripts set this or more to mean "no quota".
_NO_QUOTA = 1_073_741_823
_SYNCHRONOUS_LEVELS = {"off": 0, "no": 0, "false": 0, "normal": 1, "full": 2, "extra": 3}
_CANONICAL = {
    "on": "1",
    "yes": "1",
    "true": "1",
    "off": "0",
    "no": "0",
    "false": "0",
    "reset": "0",
    "utf8": "utf-8",
}

type Setter = Callable[[PragmaSettings, str], None]


@dataclass
class PragmaSettings:
    """The values of a connection's emulated PRAGMAs."""

    # The switches that are on. While there is none, statements skip all emulation.
    settings: frozenset[str] = frozenset()
    has_read_only_mode: bool = False  # `mode=ro`: `query_only` stays on, but spares TEMP tables
    lock_timeout: float | None = None  # in seconds; set by PRAGMA busy_timeout
    # Set only for a redirected file. The PRAGMA cannot choose a shorter wait than this, except 0.
    min_busy_timeout: float | None = None
    analysis_limit: int = 0  # in rows per index; 0 means no limit
    synchronous: int = 2  # only reported: the Raft log, not SQLite, makes a commit durable
    secure_delete: bool = False  # applies only to attached files and TEMP tables
    is_exclusive: bool = False  # PRAGMA locking_mode
    max_pages: int = 0  # PRAGMA max_page_count; 0 means no quota
    hides_free_pages: bool = False  # PRAGMA auto_vacuum = FULL, which affects `page_count`

    def switch(self, name: str, *, is_on: bool) -> None:
        """Turn one of the `settings` on or off."""
        if is_on:
            self.settings |= {name}
        elif not (name == "query_only" and self.has_read_only_mode):
            self.settings -= {name}

    def make_read_only(self) -> None:
        """Turn `query_only` on, so that no PRAGMA can turn it off."""
        self.switch("query_only", is_on=True)
        self.has_read_only_mode = True

    def set_trusted_schema(self, argument: str) -> None:
        self.switch(UNTRUSTED, is_on=not boolean(argument))

    def set_busy_timeout(self, argument: str) -> None:
        seconds = _unsigned(argument) / 1000
        is_too_short = 0 < seconds < (self.min_busy_timeout or 0)
        self.lock_timeout = None if is_too_short else seconds

    def set_analysis_limit(self, argument: str) -> None:
        limit = integer(argument, default=-1)
        if limit >= 0:
            self.analysis_limit = limit

    def set_synchronous(self, argument: str) -> None:
        """As in SQLite, an unknown word or a negative number means NORMAL, and numbers wrap around."""
        if not re.match("[0-9]", argument):
            self.synchronous = _SYNCHRONOUS_LEVELS.get(argument, _SYNCHRONOUS_LEVELS["normal"])
            return

        number = integer(argument, default=0)
        level = number % 8
        self.synchronous = 0 if level == 7 or number >= 2**31 else level

    def set_secure_delete(self, argument: str) -> None:
        self.secure_delete = argument == "fast" or boolean(argument)

    def set_locking_mode(self, argument: str) -> None:
        if argument in ("exclusive", "normal"):
            self.is_exclusive = argument == "exclusive"

    def set_auto_vacuum(self, argument: str) -> None:
        self.hides_free_pages = argument == "full" or integer(argument, default=0) == 1

    def set_max_page_count(self, argument: str) -> None:
        pages = integer(argument, default=0)
        if pages > 0:
            self.max_pages = pages if pages < _NO_QUOTA else 0


def canonical(argument: str) -> str:
    """Return an argument as SQLite would report the setting."""
    return _CANONICAL.get(argument, argument)


def boolean(argument: str) -> bool:
    """Convert an argument to a Boolean, as SQLite does."""
    return _unsigned(canonical(argument)) > 0


def integer(argument: str, default: int) -> int:
    """Return a decimal or hexadecimal argument, or `default` if it is no number."""
    number = re.match("(?P<hex>0x[0-9a-f]+)|-?[0-9]+", argument)
    if number is None:
        return default
    return int(number[0], 16 if number["hex"] else 10)


def _unsigned(argument: str) -> int:
    """Return an argument without its fraction, or 0 if it is not an unsigned number."""
    digits = argument.partition(".")[0]
    return int(digits) if digits.isdecimal() else 0
