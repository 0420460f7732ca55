"""A transaction by the rules of the history on a local database: what the engine does, without requests."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial

from pyrqlite._engine.transaction import versions
from pyrqlite._engine.transaction.history import History
from pyrqlite._engine.transaction.mode import Isolation
from pyrqlite._engine.transaction.prediction import Prediction, effect_of, predict
from pyrqlite._engine.transaction.steps import Observation, Write
from pyrqlite._plan.access import Access
from pyrqlite._plan.plan import access_of
from pyrqlite._plan.row_keys import reservation, unkeyed_insert
from pyrqlite._protocol.messages import item
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.statement import Statement, parse
from pyrqlite.types import Value
from tests.unit.transaction.random_sql import Database, Shown, Sql


class ConflictError(Exception):
    """Another client has written something that the transaction's own writes conflict with."""


class LocalTransaction:
    """`seen` is what the application has seen of each statement, as it was sent."""

    def __init__(self, database: Database) -> None:
        self.database = database
        self.history = History(Isolation.SERIALIZABLE)
        self.seen: list[tuple[Sql, Shown]] = []
        self.predicted = 0

    @contextmanager
    def _after_writes(self) -> Iterator[None]:
        with self.database.rolled_back():
            for each in self.history.items:
                try:
                    self.database.ask(each)
                except sqlite3.Error as error:
                    raise ConflictError from error
            yield

    def _observe(self, sql: Sql, names: Access, keys: Sequence[object], shown: Shown) -> None:
        [(time, _)] = self.database.ask(versions.CLOCK)
        find_access = partial(access_of, parse(sql.text), [sql.values])
        is_error = shown.error is not None
        self.history.observe(
            Observation(
                sql.text,
                find_access,
                names,
                keys,
                time or 0,
                (),
                (),
                lambda _: (),
                is_wide=is_error,
            )
        )

    def read(self, sql: Sql) -> None:
        """Run a query: after the own writes only if these can have changed what it shows."""
        names = access_of(parse(sql.text), [sql.values], self.database.schema)

        def look() -> tuple[Shown, Sequence[Sequence[Value]]]:
            keys = [] if names.keys is None else self.database.ask(names.keys)
            return self.database.show(sql), keys

        with self._after_writes():
            shown, keys = look()
            rows = [] if shown.error is not None else self.database.ask([*sql[:1], *sql.values])
        if not self.history.has_changed(names.read_set):
            plain, plain_keys = look()
            if names.keys is None or not self.history.has_changed(names.with_keys(plain_keys)):
                assert plain == shown, (sql, self.seen)
                keys = plain_keys
        if shown.error is None:
            self._observe(sql, names, keys, shown)
            self.history.own.note_rows(parse(sql.text), sql.values, self.database.schema, rows)
            self.seen.append((sql, shown))

    def write(self, sql: Sql) -> None:
        """Run a write, and hold its prediction, if there is one, against what it really does."""
        original = sql
        statement, values, keys = self._with_keys(parse(sql.text), sql.values)
        sql, schema = Sql(statement.text, values), self.database.schema
        names = access_of(statement, [values], schema)
        find_access = partial(access_of, statement, [values])
        write = Write(sql.text, [item(*sql)], find_access, names, True)
        prediction = None
        if write.has_known_tables:
            is_changed = self.history.has_changed(names.read_set)
            own, is_reserved = self.history.own, keys is not None
            prediction = predict(
                statement, values, schema, own, is_reserved=is_reserved, is_changed=is_changed
            )
        count = self._count(prediction)
        with self._after_writes():
            shown = self.database.show(sql)
            if keys is not None and shown.error is not None:
                assert self.database.show(original).error == shown.error, (sql, self.seen)
        if prediction is not None and count is not None:
            self.predicted += 1
            rows = tuple(sorted(map(repr, prediction.returned or ())))
            assert shown.is_like(Shown(rows, count)), (prediction, shown, sql, self.seen)
            effect = prediction.effect
            if effect is not None and effect.keys:
                assert effect.keys[-1] == shown.key
        elif shown.error is None:
            if keys is None:
                keys = () if not shown.key else (shown.key,)
            effect = effect_of(statement, schema, keys)
        if prediction is None or prediction.query is not None or count is None:
            self._observe(sql, names, (), shown)
        self.seen.append((sql, shown))
        if shown.error is None:
            self.history.add_write(replace(write, effect=effect))

    def _with_keys(
        self, statement: Statement, values: tuple[Value, ...]
    ) -> tuple[Statement, tuple[Value, ...], Sequence[int] | None]:
        """An INSERT with reserved keys, if it leaves them open."""
        insert = unkeyed_insert(statement, self.database.schema)
        if insert is None or insert.has_keys([values]):
            return statement, values, None
        name, count = fold(insert.table.name), len(insert.numbers)
        if not self.history.own.unknown_keys.isdisjoint({name, "sqlite_sequence"}):
            return statement, values, None
        *writes, last = reservation(insert.table, count, self.history.own.largest.get(name, 0))
        for each in writes:
            self.database.ask(each)
        is_reserved = self.database.ask("SELECT changes()") == [(1,)]
        [(following,)] = self.database.ask(last)
        if not is_reserved or following >= 1 << 62:  # no room for more
            return statement, values, None
        first = following - count
        keyed: list[Value] = insert.with_keys(values, first)
        return insert.keyed, tuple(keyed), range(first, following)

    def _count(self, prediction: Prediction | None) -> int | None:
        """The predicted count; None if the question's answer does not confirm it."""
        if prediction is None or prediction.query is None:
            return None if prediction is None else prediction.rows
        try:
            [(count, stands_in_the_way)] = self.database.ask(prediction.query)
        except sqlite3.Error:
            return None
        return None if stands_in_the_way else count

    def savepoint(self) -> None:
        """Set a savepoint."""
        self.history.savepoint("s")
        self.seen.append((Sql("SAVEPOINT s"), Shown()))

    def rollback_to(self) -> None:
        """Go back to the last savepoint, if there is one."""
        if self.history.has_savepoint("s"):
            self.history.rollback_to("s")
            self.seen.append((Sql("ROLLBACK TO s"), Shown()))

    def commit(self) -> bool:
        """Apply the writes; False if something that was seen is newer, or a write fails."""
        connection = self.database.connection
        connection.execute("BEGIN")
        try:
            for each in self.history.items:
                self.database.ask(each)
            self.database.ask(
                versions.check_and_note(self.history.write_set, self.history.observed(), 0)
            )
            connection.execute("COMMIT")
        except sqlite3.Error:
            connection.execute("ROLLBACK")
            return False
        return True
