"""Chains: transactions in a request without `?transaction`, each of which is applied completely or not at all.

rqlite's own transaction is the whole request, and ends at the first error. That serves neither a group commit,
whose writes must not fail each other, nor a write that needs a PRAGMA such as `foreign_keys = OFF`, after which
that setting has to be undone.

Without `?transaction` the server tries every item (element of the request's list), even after an error, and would
commit half a transaction. But an item may have several statements, and ends at the first that fails. So each item
first removes a mark, here a savepoint, which the one before has set as its last step:

    BEGIN IMMEDIATE; INSERT ...; SAVEPOINT s
    RELEASE s; UPDATE ...; SAVEPOINT s
    RELEASE s; COMMIT
    ROLLBACK

Each item keeps its own values, count and rowid. The ROLLBACK fails unless something else has.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

from pyrqlite._protocol import foreign_keys_off
from pyrqlite._protocol.endpoints import (
    FOREIGN_KEYS_OFF,
    LEGACY_ALTER,
    RECURSIVE_TRIGGERS,
    Endpoint,
)
from pyrqlite._protocol.messages import WireResult, WireStatement


class Chain(NamedTuple):
    """One form of chained transactions.

    `begin` starts a transaction. `set_mark` ends each item, and `take_mark` begins the next and fails if the
    mark is missing. `before` and `after` are items around all transactions.
    """

    begin: str
    set_mark: str
    take_mark: str
    before: Sequence[WireStatement] = ()
    after: Sequence[WireStatement] = ()

    def wire_statements(
        self, transactions: Iterable[Sequence[WireStatement]]
    ) -> list[WireStatement]:
        """Return the request for these transactions. Their statements return no rows."""
        # A statement may end with a comment. Else the line break must not be a part of it: an index stores that.
        end = f";\n; {self.set_mark}"
        chained = [*self.before]
        for wire_statements in transactions:
            start = self.begin
            for each in wire_statements:
                if isinstance(each, str):
                    chained.append(f"{start}; {each}{end}")
                else:
                    chained.append([f"{start}; {each[0]}{end}", *each[1:]])
                start = self.take_mark
            chained += (f"{self.take_mark}; COMMIT", "ROLLBACK")
        return [*chained, *self.after]

    def split(self, results: list[Any], counts: Sequence[int]) -> list[list[Any]] | None:
        """Return the results of transactions with so many items, with those of COMMIT; None if any is missing."""
        parts, start = [], len(self.before)
        for count in counts:
            parts.append(results[start : start + count + 1])
            start += count + 2
        return parts if start + len(self.after) == len(results) else None

    def around(self, results: list[Any]) -> list[Any]:
        """Pad the JSON results of one transaction with empty ones for the chain's own items."""
        return [*[{}] * len(self.before), *results, *[{}] * (1 + len(self.after))]

    def results(self, results: list[WireResult]) -> list[WireResult]:
        """Return what rqlite's own transaction would have answered in place of a chain of one."""
        *own, commit = results[len(self.before) : -1 - len(self.after)]
        return until_error([*own[:-1], commit if commit.error and not own[-1].error else own[-1]])


# At a savepoint a virtual table may write, as FTS5 does. The count of that replaces the count of the statement.
PLAIN = Chain("BEGIN IMMEDIATE", "SAVEPOINT s", "RELEASE s")
# This mark is a setting that means nothing without foreign keys, and ends with the transaction. Any table suits.
_UNMARK = "PRAGMA defer_foreign_keys = OFF"
KEYS_OFF = Chain(
    f"; {_UNMARK}; BEGIN IMMEDIATE; {foreign_keys_off.ASSERT_OFF}",
    "PRAGMA defer_foreign_keys = ON",
    f"; {foreign_keys_off.FAIL} FROM pragma_defer_foreign_keys WHERE NOT defer_foreign_keys; {_UNMARK}",
    foreign_keys_off.TURN_OFF,
    foreign_keys_off.TURN_BACK,
)
# This mark is that triggers are not recursive. So they are while a statement runs, and stay so if it fails.
_RECURSE, _END_RECURSION = "PRAGMA recursive_triggers = ON", "PRAGMA recursive_triggers = OFF"
RECURSION_ON = f"{foreign_keys_off.AS_WRITE}; {_RECURSE}"
RECURSION_OFF = f"{foreign_keys_off.AS_WRITE}; {_END_RECURSION}"
_RECURSIVE = Chain(
    f"; {_RECURSE}; BEGIN IMMEDIATE",
    _END_RECURSION,
    f"; {foreign_keys_off.FAIL} FROM pragma_recursive_triggers WHERE recursive_triggers; {_RECURSE}",
    after=(RECURSION_OFF,),
)
_RECURSIVE_KEYS_OFF = _RECURSIVE._replace(
    begin=f"{_RECURSIVE.begin}; {foreign_keys_off.ASSERT_OFF}",
    before=KEYS_OFF.before,
    after=(RECURSION_OFF, *KEYS_OFF.after),
)
_END_LEGACY_ALTER = "PRAGMA legacy_alter_table = OFF"
LEGACY_ALTER_OFF = f"{foreign_keys_off.AS_WRITE}; {_END_LEGACY_ALTER}"
# This mark is a setting that has no effect without a shared cache. Unlike a savepoint, it preserves row counts.
_CLEAR_FLAG = "PRAGMA read_uncommitted = OFF"
_FLAGGED = Chain(
    f"; {_CLEAR_FLAG}; BEGIN IMMEDIATE",
    "PRAGMA read_uncommitted = ON",
    f"; {foreign_keys_off.FAIL} FROM pragma_read_uncommitted WHERE NOT read_uncommitted; {_CLEAR_FLAG}",
)


def as_legacy_alter(sql: str) -> str:
    """Wrap an ALTER TABLE in `legacy_alter_table`. The request must have LEGACY_ALTER among its PRAGMAs."""
    return f"PRAGMA {LEGACY_ALTER}; {sql}; {_END_LEGACY_ALTER}"


def chain_of(endpoint: Endpoint) -> Chain | None:
    """Return the chain that gives a transaction the settings of an endpoint; None if it has none."""
    if not (pragmas := endpoint.pragmas):
        return None
    if RECURSIVE_TRIGGERS in pragmas:
        chain = _RECURSIVE_KEYS_OFF if FOREIGN_KEYS_OFF in pragmas else _RECURSIVE
    else:
        chain = KEYS_OFF if FOREIGN_KEYS_OFF in pragmas else _FLAGGED
    if LEGACY_ALTER in pragmas:
        return chain._replace(after=(LEGACY_ALTER_OFF, *chain.after))
    return chain


def until_error(results: list[WireResult]) -> list[WireResult]:
    """Return the results at which one of rqlite's transactions would have ended."""
    ends = (count for count, each in enumerate(results, 1) if each.error is not None)
    return results[: next(ends, None)]
