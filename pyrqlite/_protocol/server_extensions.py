"""List the functions and virtual table modules of a node whose results may vary."""

import json
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from pyrqlite._protocol.messages import WireResult

# The scalar functions that lack the flag SQLITE_DETERMINISTIC.
UNFLAGGED = "pragma_function_list WHERE type = 's' AND NOT flags & 2048"
# SQLite registers the module of a PRAGMA only at its first use.
MODULES = (
    "SELECT lower(name) AS name FROM pragma_module_list"
    " UNION SELECT 'pragma_' || name FROM pragma_pragma_list"
)
EXTENSIONS_QUERY = (
    f"SELECT (SELECT json_group_array(json_array(lower(name), narg)) FROM {UNFLAGGED}),"
    f" (SELECT json_group_array(name) FROM ({MODULES}))"
)


class Extensions(NamedTuple):
    """What a node's SQLite offers, including its built-in functions and modules."""

    # The numbers of arguments of each function in UNFLAGGED. A negative one stands for any number.
    unflagged: Mapping[str, Sequence[int]] = {}
    modules: frozenset[str] = frozenset()

    @classmethod
    def read(cls, result: WireResult) -> Extensions:
        """Parse the result of EXTENSIONS_QUERY."""
        [[functions, modules]] = result.check().values
        unflagged: dict[str, list[int]] = {}
        for name, count in json.loads(functions):
            unflagged.setdefault(name, []).append(count)
        return cls(unflagged, frozenset(json.loads(modules)))

    def may_vary(self, function: str, arguments: int | None) -> bool:
        """Return whether a call may use an unflagged function. None means any number of arguments."""
        counts = self.unflagged.get(function, ())
        return any(count < 0 or arguments in (None, count) for count in counts)
