"""Check foreign keys after a test without replaying its fixture.

Django's TestCase runs `PRAGMA foreign_key_check` after each test. Inside a transaction, the PRAGMA
needs a dry run, which resends every write from `setUpTestData`. Two cheaper checks cover the same
rows:

- An ordinary query, which can run in the sandbox, checks foreign keys that involve written tables.
- The PRAGMA, on a second connection, checks committed rows and all foreign key definitions.

The second check is outside the transaction's read set, so use this module only for transactions
that will be rolled back.
"""

from contextlib import closing
from typing import Any

import pyrqlite
from pyrqlite.hooks import transaction_hooks

# For fewer written rows, a dry run costs about as much as the two checks.
_MIN_ROWS = 50


def passes_quick_check(wrapper: Any) -> bool:
    """Return True if all foreign keys can be shown to hold without a dry run.

    False does not imply a violation: the caller must then run the full check.
    """
    query = _orphan_query(wrapper.connection)
    if query is None:
        return False

    params = wrapper.get_connection_params()
    with closing(pyrqlite.connect(**params, autocommit=True)) as committed:
        if committed.execute("PRAGMA foreign_key_check").fetchall():
            return False

    has_orphans = wrapper.connection.execute(query).fetchone()[0]
    return not has_orphans


def _orphan_query(connection: pyrqlite.Connection) -> str | None:
    """Return a query that tells whether the transaction has violated a foreign key.

    Return None if the caller should run `PRAGMA foreign_key_check` instead.
    """
    foreign_keys = transaction_hooks.affected_foreign_keys(connection, min_rows=_MIN_ROWS)
    if foreign_keys is None:
        return None

    conditions = ["0"]
    for names in foreign_keys:
        quoted_names = map(pyrqlite.quote_name, names)
        conditions.append(_has_orphan(*quoted_names))
    return f"SELECT 1 IN ({', '.join(conditions)})"  # Unlike OR, a list has no depth limit.


def _has_orphan(child: str, column: str, parent: str, parent_column: str) -> str:
    # The unary plus makes the parent column's affinity apply, as it does in a foreign key:
    # https://sqlite.org/foreignkeys.html
    match = f"SELECT 1 FROM main.{parent} AS p WHERE p.{parent_column} = +c.{column}"
    return f"EXISTS (SELECT 1 FROM main.{child} AS c WHERE c.{column} NOT NULL AND NOT EXISTS ({match}))"
