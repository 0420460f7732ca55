"""The SQL that turns foreign keys off for one transaction, on a server that enforces them.

Migrations need this: with foreign keys on, dropping a table to rebuild it would cascade to its children.

SQLite changes the setting only between transactions, and all clients write through one connection of each node.
So the same entry of the Raft log has to turn it on again, also after an error: else it would stay off for
everyone. rqlite's own transactions end at an error. These requests have their own BEGIN instead
(`chained_transactions.py`), and the server tries every item of them.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from pyrqlite._protocol.error_mapping import statement_error
from pyrqlite._protocol.messages import BatchResult, WireResult, WireStatement
from pyrqlite._protocol.sql_errors import fail_with, fail_with_value
from pyrqlite.errors import InternalError

# An item may have several statements, and ends at the first that fails.
_FAILURE = "PRAGMA foreign_keys has failed"
FAIL = f"SELECT {fail_with(_FAILURE)}"
ASSERT_OFF = f"{FAIL} FROM pragma_foreign_keys WHERE foreign_keys"
# A write without effect, to begin an item with. rqlite runs all statements of an item only if the first is a
# write; and it compiles the first on a connection for reads, where a PRAGMA would take effect. Its rewriter gives
# up at the empty statement.
AS_WRITE = ";DROP VIEW IF EXISTS _pyrqlite_nothing"
# A node may replay the entry after a start without -fk. There this view notes that they have to stay off.
_WERE_OFF = "_pyrqlite_keys_were_off"
TURN_OFF = (
    f"{AS_WRITE}; {ASSERT_OFF}; CREATE VIEW {_WERE_OFF} AS SELECT 1",
    f"{AS_WRITE}; PRAGMA foreign_keys = OFF",
)
# Each is an item of its own, after the end of the transaction: so no error before them keeps foreign keys off.
TURN_BACK = (
    f"{AS_WRITE}; {FAIL} FROM sqlite_schema WHERE name = '{_WERE_OFF}'; PRAGMA foreign_keys = ON",
    f"DROP VIEW IF EXISTS {_WERE_OFF}",
)
# Items for before and after SQL that changes the setting itself. See `is_expected`.
RECORD_SETTING = TURN_OFF[0]
RESTORE_SETTING = (TURN_OFF[1], *TURN_BACK)
_FAIL_FOR_ROW = "SELECT " + fail_with_value(
    "printf('<<a row of %s refers to a missing row of %s>>', \"table\", parent)"
)
_VIOLATION = re.compile("<<(a row of .*)>>")


def is_expected(result: WireResult) -> bool:
    """Return whether an item of RECORD_SETTING or RESTORE_SETTING has failed because it has nothing to do."""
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


def dry_run_request(wire_statements: Sequence[WireStatement]) -> list[WireStatement]:
    """Return the request that runs statements and rolls them back. They may return rows."""
    return [*TURN_OFF, ASSERT_OFF, *in_transaction(wire_statements), "ROLLBACK", *TURN_BACK]


def in_transaction(wire_statements: Sequence[WireStatement]) -> list[WireStatement]:
    """Return statements with a BEGIN before each. ROLLBACK has to follow."""
    # An error may end the transaction. Then the next BEGIN succeeds, so no statement is ever outside of one.
    return [each for wire_statement in wire_statements for each in ("BEGIN", wire_statement)]


def dry_run_result(batch_result: BatchResult) -> BatchResult:
    """Return the results of the statements of a `dry_run_request`, also of those after an error."""
    is_off, *results = batch_result.results[len(TURN_OFF) : -1 - len(TURN_BACK)]
    if is_off.error is not None:
        raise InternalError(f"the server has not turned foreign keys off: {is_off.error}")
    return BatchResult(results[1::2])
