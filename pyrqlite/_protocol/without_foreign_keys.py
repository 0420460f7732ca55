"""A transaction with foreign keys off, on a server that enforces them.

SQLite changes that setting only between transactions, and all clients write through one connection of each node. So
the same entry of the Raft log has to turn it on again, also after an error. rqlite's own transactions end at an
error. These requests have their own BEGIN instead, and the server tries every item of them.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from pyrqlite._protocol.errors import statement_error
from pyrqlite._protocol.messages import Answer, Item, Result
from pyrqlite.errors import InternalError

# An item may have several statements, and ends at the first that fails.
_FAILURE = "PRAGMA foreign_keys has failed"
_FAIL = f"SELECT json_extract('{{}}', '{_FAILURE}')"
_ASSERT_OFF = f"{_FAIL} FROM pragma_foreign_keys WHERE foreign_keys"
# It does nothing. rqlite runs all statements of an item only if the first is a write; and it compiles the first on
# a connection for reads, where a PRAGMA would take effect. Its rewriter gives up at the empty statement.
_AS_WRITE = ";DROP VIEW IF EXISTS _pyrqlite_nothing"
# A node may replay the entry after a start without -fk. There this view notes that they have to stay off.
_WERE_OFF = "_pyrqlite_keys_were_off"
_OFF = (
    f"{_AS_WRITE}; {_ASSERT_OFF}; CREATE VIEW {_WERE_OFF} AS SELECT 1",
    f"{_AS_WRITE}; PRAGMA foreign_keys = OFF",
)
_END = (
    "ROLLBACK",
    f"{_AS_WRITE}; {_FAIL} FROM sqlite_schema WHERE name = '{_WERE_OFF}'; PRAGMA foreign_keys = ON",
    f"DROP VIEW IF EXISTS {_WERE_OFF}",
)
# Items for before and after SQL that changes the setting itself. See `is_expected`.
NOTE_SETTING = _OFF[0]
RESTORE_SETTING = (_OFF[1], *_END[1:])
# Each item needs a flag that the one before has set as its last step. So nothing runs after an error. The flag is a
# setting that means nothing without foreign keys, and ends with the transaction. A savepoint cannot serve: FTS5
# then writes its index, and the count of that replaces the count of the write.
_OK, _NOT_OK = "PRAGMA defer_foreign_keys = ON", "PRAGMA defer_foreign_keys = OFF"
_IF_OK = f"; {_FAIL} FROM pragma_defer_foreign_keys WHERE NOT defer_foreign_keys; {_NOT_OK}"
# A path without $ is an error, whose message has the path.
_FAIL_FOR_ROW = (
    "SELECT json_extract('{}', "
    "printf('<<a row of %s refers to a missing row of %s>>', \"table\", parent))"
)
_VIOLATION = re.compile("<<(a row of .*)>>")


def is_expected(result: Result) -> bool:
    """Return whether an item of NOTE_SETTING or RESTORE_SETTING has failed because it has nothing to do."""
    return _FAILURE in (result.error or "")


def check_keys(table: str = "") -> str:
    """Return a query that fails if a row violates a foreign key. `table` is a literal; without it, all count."""
    return f"{_FAIL_FOR_ROW} FROM pragma_foreign_key_check({table})"


def raise_violation(text: str) -> None:
    """Raise IntegrityError if this is the error of `check_keys`."""
    if found := _VIOLATION.search(text):
        error = statement_error("FOREIGN KEY constraint failed")
        error.args = (f"{error}: {found[1]}",)
        raise error from None


def write_request(items: Sequence[Item]) -> list[Item]:
    """Return the request that applies all statements or none. They return no rows."""
    begin = f"; {_NOT_OK}; BEGIN IMMEDIATE; {_ASSERT_OFF}; {_OK}"
    return [*_OFF, begin, *map(_chained, items), f"{_IF_OK}; COMMIT", *_END]


def _chained(item: Item) -> Item:
    if not isinstance(item, str):
        return [_chained(item[0]), *item[1:]]
    return f"{_IF_OK}; {item}\n; {_OK}"  # the statement may end with a comment


def write_answer(answer: Answer) -> Answer:
    """Return what one of rqlite's transactions would have answered in place of a `write_request`."""
    begin, *results, commit = answer.results[len(_OFF) : -len(_END)]
    if begin.error is not None:
        return Answer([begin])
    return Answer(until_error([*results[:-1], _first_failed(results[-1], commit)]))


def dry_run_request(items: Sequence[Item]) -> list[Item]:
    """Return the request that runs statements and rolls them back. They may return rows."""
    return [*_OFF, _ASSERT_OFF, *in_transaction(items), *_END]


def in_transaction(items: Sequence[Item]) -> list[Item]:
    """Return statements with a BEGIN before each. ROLLBACK has to follow."""
    # An error may end the transaction. Then the next BEGIN succeeds, so no statement is ever outside of one.
    return [each for item in items for each in ("BEGIN", item)]


def dry_run_answer(answer: Answer) -> Answer:
    """Return the results of the statements of a `dry_run_request`, also of those after an error."""
    is_off, *results = answer.results[len(_OFF) : -len(_END)]
    if is_off.error is not None:
        raise InternalError(f"the server has not turned foreign keys off: {is_off.error}")
    return Answer(results[1::2])


def _first_failed(result: Result, later: Result) -> Result:
    return later if result.error is None and later.error is not None else result


def until_error(results: list[Result]) -> list[Result]:
    """Return the results at which one of rqlite's transactions would have ended."""
    ends = (count for count, each in enumerate(results, 1) if each.error is not None)
    return results[: next(ends, None)]
