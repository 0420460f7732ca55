"""Compare the cost of statements through the driver and in plain SQLite, on identical data."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, nullcontext
from typing import Any, NamedTuple
from unittest.mock import patch

import apsw

import pyrqlite
from pyrqlite._transaction.workspace.prefetch import KeptRows
from tests.costs.steps import StepCounter, counted_server

# (SQL, parameters) pairs. A list of parameters is run with `executemany`.
Work = Sequence[tuple[str, Any]]


class Counts(NamedTuple):
    plain: int  # VM steps in plain SQLite
    rows: int  # rows returned or changed
    ours: int  # VM steps on the server
    fetched: int  # rows fetched into the sandbox


class DatabasePair:
    """A server and a plain SQLite with the same database."""

    def __init__(
        self, connection: pyrqlite.Connection, counter: StepCounter, plain: apsw.Connection
    ) -> None:
        self.connection, self.counter, self._plain = connection, counter, plain
        self._plain_counter = StepCounter(plain)
        [(_, _, path), *_] = connection.execute("PRAGMA database_list")
        with patch.object(apsw, "connection_hooks", []):
            self._file = apsw.Connection(path)
        self._file.config(apsw.SQLITE_DBCONFIG_ENABLE_TRIGGER, 0)
        self._file.set_busy_timeout(10_000)
        self._file.execute("PRAGMA synchronous = OFF; ATTACH ':memory:' AS original")
        self._file.deserialize("original", plain.serialize("main"))
        self._restore = "".join(
            f"DELETE FROM main.{table}; INSERT INTO main.{table} ({names}) SELECT {names} FROM original.{table};"
            for table, names in plain.execute(
                "SELECT t.name, group_concat(c.name) FROM sqlite_schema t, pragma_table_info(t.name) c "
                "WHERE t.rootpage AND t.name NOT LIKE 'sqlite%' GROUP BY 1"
            )
        )

    def close(self) -> None:
        self._file.close()

    def accepts(self, work: Work) -> bool:
        """Return whether SQLite does the work without an error."""
        try:
            self._run_plain(work)
        except apsw.Error:
            return False
        return True

    def count(self, work: Work, *, in_transaction: bool) -> Counts:
        """Measure `work` after a warm-up run that creates the plans and system tables."""
        rows: list[int] = []
        for _ in range(2):
            plain = self._plain_counter.steps(lambda: rows.append(self._run_plain(work)))
            with self._file:
                self._file.execute(self._restore)
            with patch.object(KeptRows, "keep", side_effect=lambda rows, size: rows) as keep:
                ours = self.counter.steps(lambda: self._run(work, in_transaction))
        return Counts(plain, rows[-1], ours, sum(len(call.args[0]) for call in keep.call_args_list))

    def _run(self, work: Work, in_transaction: bool) -> None:
        with self.connection.transaction() if in_transaction else nullcontext():
            for sql, values in work:
                if isinstance(values, list):
                    self.connection.executemany(sql, values)
                else:
                    self.connection.execute(sql, values)

    def _run_plain(self, work: Work) -> int:
        plain, rows = self._plain, -self._plain.total_changes()
        plain.execute("BEGIN")
        try:
            for sql, values in work:
                runs = values if isinstance(values, list) else [values]
                rows += len(plain.executemany(re.sub(" FOR UPDATE.*", "", sql), runs).fetchall())
            if plain.status(apsw.SQLITE_DBSTATUS_DEFERRED_FKS)[0]:
                plain.execute("COMMIT")  # raises
        finally:
            if plain.in_transaction:
                plain.execute("ROLLBACK")
        return rows + plain.total_changes()


@contextmanager
def database_pair(script: str, *, foreign_keys: bool) -> Iterator[DatabasePair]:
    """Yield a server and a plain SQLite database, both initialized by `script`."""
    with (
        counted_server(foreign_keys=foreign_keys) as (url, counter),
        closing(pyrqlite.connect(url, autocommit=True)) as connection,
        closing(apsw.Connection(":memory:")) as plain,
    ):
        plain.pragma("foreign_keys", foreign_keys)
        plain.execute(script)
        connection.executescript(script)
        with closing(DatabasePair(connection, counter, plain)) as both:
            yield both
