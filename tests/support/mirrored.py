"""Run each statement through the driver and in plain SQLite, and count what the driver fetches."""

from collections.abc import Iterator, Sequence
from contextlib import closing
from typing import Any

import apsw
import pytest

from pyrqlite import Connection, DatabaseError, events
from pyrqlite._plan.conflicts.predicate import Row
from pyrqlite._transaction.workspace import workspace
from pyrqlite._transaction.workspace.prefetch import KeptRows
from tests.support.clients import Connect, query
from tests.support.fetch_limits import fetch_limits


def fill(table: str, count: int, cells: str) -> str:
    """Return an INSERT of `count` rows. In `cells`, `i` is the row's number, starting at 1."""
    series = f"WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < {count})"
    return f"INSERT INTO {table} {series} SELECT {cells} FROM s;"


def marks(count: int) -> str:
    """Return a list of `count` placeholders, in parentheses."""
    return f"({', '.join('?' * count)})"


class Mirrored:
    """A connection in autocommit mode, and a plain SQLite database with the same contents."""

    def __init__(
        self, connection: Connection, plain: apsw.Connection, calls: list[events.Call]
    ) -> None:
        self.connection = connection
        self.plain = plain
        self.fetched: list[int] = []  # the number of rows of each fetched predicate
        self._calls = calls

    @property
    def dry_runs(self) -> int:
        """The number of dry runs since `begin`."""
        return sum(len(call.dry_runs) for call in self._calls)

    def script(self, sql: str) -> None:
        """Run a script in both databases."""
        self.connection.executescript(sql)
        self.plain.execute(sql).fetchall()

    def run_in_order(self, sql: str, values: Any = ()) -> None:
        """Assert that a statement returns SQLite's rows in SQLite's order."""
        cursor = self.connection.execute(sql, values)
        rows = cursor.fetchall() if cursor.description else []
        assert rows == self.plain.execute(sql, values).fetchall(), sql

    def begin(self, script: str) -> None:
        """Run a setup script, begin a transaction and reset the counts."""
        self.script(script)
        self.run("BEGIN")

        self._calls.clear()
        self.fetched.clear()

    def run(self, sql: str, *values: Any) -> None:
        """Assert that a statement returns SQLite's rows in any order, or violates the same constraint."""
        try:
            expected = self.plain.execute(sql, values).fetchall()
        except apsw.ConstraintError as error:
            with pytest.raises(DatabaseError, match=str(error)):
                self.connection.execute(sql, values)
            return

        cursor = self.connection.execute(sql, values)
        rows = cursor.fetchall() if cursor.description else []
        assert sorted(repr(tuple(row)) for row in rows) == sorted(map(repr, expected)), sql
        if sql.startswith(("UPDATE", "DELETE")):
            assert cursor.rowcount == self.plain.changes(), sql


@pytest.fixture
def both(
    connect: Connect, calls: list[events.Call], monkeypatch: pytest.MonkeyPatch
) -> Iterator[Mirrored]:
    """The server's database and its mirror in plain SQLite."""
    keep = KeptRows.keep

    def count_and_keep(kept: KeptRows, rows: Sequence[Row], size: int) -> Sequence[Row]:
        mirrored.fetched.append(len(rows))
        return keep(kept, rows, size)

    connection = connect(autocommit=True)
    with closing(apsw.Connection(":memory:")) as plain:
        [(enforces_keys,)] = query(connection, "PRAGMA foreign_keys")
        plain.pragma("foreign_keys", enforces_keys)
        mirrored = Mirrored(connection, plain, calls)
        monkeypatch.setattr(KeptRows, "keep", count_and_keep)
        yield mirrored


@pytest.fixture
def low_fetch_limits(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Fetch at most 200 rows per predicate and 2,000 per request, even after many dry runs."""
    monkeypatch.setattr(workspace, "scale_for", lambda cost: 1)
    with fetch_limits(200, 2000):
        yield
