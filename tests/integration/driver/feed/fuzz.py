"""Compare the feed and a replica with the server, after random statements, DDL, restores and trimming.

For a long run:

    FEED_SEEDS=$(seq 50) pytest tests/integration/driver/feed -k test_random_statements
"""

import io
import tempfile
import warnings
from collections import Counter
from contextlib import ExitStack, closing, suppress
from itertools import islice
from pathlib import Path
from random import Random
from typing import Any
from unittest import mock

import apsw

import pyrqlite
from pyrqlite import quote_name
from pyrqlite._database.state.database import forget_clusters
from pyrqlite._database.system_tables import capture_triggers
from pyrqlite._feed import log_reader
from pyrqlite._feed.change_stream import FeedPosition
from pyrqlite._plan.binding.system_table_names import POSITION
from pyrqlite._replica import log_applier
from tests.integration.driver.feed.consumer import (
    Consumer,
    assert_same_rows,
    tables_in,
    user_tables,
)
from tests.integration.driver.feed.statements import Statements
from tests.support.clients import query
from tests.support.plain_http import download, execute_over_http, send_once
from tests.support.replica_sites import poll_next, replica_of
from tests.support.rqlited import wait_until
from tests.support.sqlite_oracle import open_serialized

_OBJECTS = (
    "SELECT type, name FROM sqlite_schema WHERE sql NOT NULL AND name GLOB '[tTn][0-9]*' ORDER BY 2"
)


class Replica:
    """A connection that reads from the replica at `path`."""

    def __init__(self, url: str, path: Path) -> None:
        self.path = path
        self.connection = pyrqlite.connect(url, autocommit=True, replica=path)
        # The numbers of the downloads that were compared.
        self.downloads: set[int] = set()

    def close(self) -> None:
        self.connection.close()

    def check(self, server_file: bytes) -> None:
        """Assert that reads match `server_file` immediately, and that the replica catches up."""
        with open_serialized(server_file) as server:
            queries = [f"SELECT * FROM {quote_name(name)}" for name in user_tables(server)]
            reads = {sql: server.execute(sql).fetchall() for sql in queries}
            expected = _content(server)
        state = replica_of(self.connection)

        def is_served_by_replica() -> bool:
            before = state.reader.hits
            for sql, rows in reads.items():
                assert_same_rows(query(self.connection, sql), rows, sql)
            return state.reader.hits - before == len(reads)

        wait_until(is_served_by_replica, what="the replica answers")
        with closing(apsw.Connection(str(self.path), apsw.SQLITE_OPEN_READONLY)) as file:
            file.set_busy_timeout(10_000)
            with file:
                assert_same_rows(_content(file), expected, "the replica")
                self.downloads.add(file.execute(f"SELECT download FROM {POSITION}").get)


def _content(database: apsw.Connection) -> list[object]:
    """Return the definitions, integrity check results, rowids and rows of all user tables."""
    rows: list[object] = []
    for name in user_tables(database):
        defined = "SELECT sql FROM sqlite_schema WHERE tbl_name = ? AND type != 'trigger'"
        has_rowid = not database.execute("SELECT wr FROM pragma_table_list(?)", (name,)).get
        rows += database.execute(defined, (name,))
        rows += database.execute("SELECT * FROM pragma_integrity_check(?)", (name,))
        rows += database.execute(
            f"SELECT ?, {'_rowid_, ' * has_rowid}* FROM {quote_name(name)}", (name,)
        )
    return rows


class Fuzzer:
    """One run on an empty database."""

    def __init__(
        self, url: str, connection: pyrqlite.Connection, replica: Replica, seed: int
    ) -> None:
        self.replica = replica
        self.url, self.connection, self.random = url, connection, Random(seed)
        self.statements = Statements(self.random)
        self.consumer = Consumer(connection)
        # No random statement touches `quiet`, so only a restore may invalidate this position.
        self.of_quiet = Consumer(connection, ["quiet"])
        self.counts: Counter[str] = Counter()
        # Actions since the last comparison.
        self.history: list[str] = []
        self._feed: pyrqlite.Feed | None = None
        self._backup: bytes | None = None
        self._was_restored = False

    def run(self, statements: int) -> None:
        """Run at least `statements` statements. Raise AssertionError at the first difference."""
        self.connection.execute("CREATE TABLE counter AS SELECT 0 AS n")
        self.connection.execute("CREATE TABLE quiet (id INTEGER PRIMARY KEY)")
        self.connection.admin.track()
        actions = {
            self.write_outside: 30,
            self.write_by_driver: 10,
            self.migrate: self.random.choice([1, 5]),
            self.migrate_and_undo: 3,
            self.read_some: 8,
            self.poll: 20,
            self.compare: 10,
            self.restore: 1,
        }
        while self.counts["statements"] < statements:
            if len(self.statements.tables) < 4:
                self.migrate("create")
            else:
                self.random.choices(list(actions), list(actions.values()))[0]()
        while not self.counts["restores"]:  # ensure that even a short run has a restore
            self.write_outside()
            self.restore()
        self.compare()
        self.counts["compared downloads"] = len(self.replica.downloads)

    def _record(self, who: str, statements: list[str]) -> list[str]:
        self.history += (f"{who}: {statement}" for statement in statements)
        self.counts["statements"] += len(statements)
        return statements

    def _writes(self, maximum: int) -> list[str]:
        count = self.random.randint(1, maximum)
        return [sql for _ in range(count) for sql in self.statements.generate("write")]

    def write_outside(self) -> None:
        writes = self._record("outside", self._writes(60))
        self.counts["applied outside"] += execute_over_http(self.url, *writes, may_fail=True)

    def write_by_driver(self) -> None:
        self._by_driver(self._writes(4))

    def _by_driver(self, statements: list[str]) -> None:
        way = self.random.choice(["autocommit", "transaction", "script"])
        has_replica = self.random.random() < 0.5
        connection = self.replica.connection if has_replica else self.connection
        self._record(way + " with the replica" * has_replica, statements)
        with suppress(pyrqlite.DatabaseError), ExitStack() as stack:
            if way == "transaction" and statements != ["VACUUM"]:
                stack.enter_context(connection.transaction())
            for statement in [";".join(statements)] if way == "script" else statements:
                with suppress(pyrqlite.IntegrityError):
                    (connection.executescript if way == "script" else connection.execute)(statement)
                    self.counts["applied by the driver"] += 1

    def migrate(self, rule: str = "migration") -> None:
        statements = self.statements.generate(rule)
        self.counts["migrations"] += 1
        if self.random.random() < 0.5:
            self._by_driver(statements)
        else:
            if statements[0].startswith("DROP"):
                self.connection.admin.track()  # a driver must have seen what is dropped
            execute_over_http(self.url, *self._record("outside", statements), may_fail=True)
        self._list_objects(download(self.url))

    def migrate_and_undo(self) -> None:
        """Maybe change rows, but restore the schema. The feed detects this only through the driver."""
        self.counts["undone migrations"] += 1
        self._by_driver(self.statements.generate("undone_migration"))
        self._list_objects(download(self.url))

    def _list_objects(self, file: bytes) -> None:
        with open_serialized(file) as database:
            objects = list[Any](database.execute(_OBJECTS))
        self.statements.tables = [name for kind, name in objects if kind == "table"]
        self.statements.others = [(kind, name) for kind, name in objects if kind != "table"]

    def restore(self) -> None:
        if self._backup is None:
            self._backup = download(self.url)
            return
        backup, self._backup = self._backup, None
        self.counts["restores"] += 1
        if self.random.random() < 0.5:
            self.history.append("admin.load")
            self.connection.admin.load(io.BytesIO(backup))
        else:
            self.history.append("load outside")
            self._read(None)  # detecting the restore requires a saved position
            assert send_once(self.url, "POST", "/db/load", backup).status == 200
            self.connection.admin.track()  # the log gets another stamp
        self._was_restored, self.of_quiet.position = True, None
        self._list_objects(backup)

    def read_some(self) -> None:
        """Apply a few changes, then maybe simulate a crash, possibly losing the new position."""
        saved = self.consumer.position
        is_continued = self._read(self.random.randrange(40))
        if self.random.random() < 0.6:
            self.history.append("crash")
            self._feed = None
            if is_continued and saved is not None and self.random.random() < 0.3:
                self.consumer.position = saved

    def _read(self, limit: int | None) -> bool:
        """Handle changes. Return False if the consumer had to begin again."""
        consumer = self.consumer
        self.history.append(f"read {limit}")
        try:
            # An existing iterator may stop at the end of the log as it last saw it.
            if self._feed is not None:
                self.counts["changes"] += len(consumer.apply(islice(self._feed, limit)))
            if self._feed is None or limit is None:
                self._feed = self.connection.changes(after=consumer.position, follow=False)
                self.counts["changes"] += len(consumer.apply(islice(self._feed, limit)))
        except pyrqlite.PositionLostError:
            assert self._was_restored or self._is_trimmed(), "the position is lost without a reason"
            self.counts["lost positions"] += 1
            self.consumer, self._feed = Consumer(self.connection), None
            self._read(limit)
            return False
        except pyrqlite.NotSupportedError:
            self._delete_null_keys()
            self._feed = None
            return self._read(limit)
        if limit is None:
            consumer.position, self._feed, self._was_restored = self._feed.position, None, False
        return True

    def _delete_null_keys(self) -> None:
        """Follow the advice of a feed that has met rows with the same key."""
        deletes = []
        with open_serialized(download(self.url)) as database:
            for name in user_tables(database):
                columns = database.execute("SELECT name FROM pragma_table_info(?) WHERE pk", [name])
                terms = [f"{pyrqlite.quote_name(str(column))} IS NULL" for (column,) in columns]
                rows = f"FROM {pyrqlite.quote_name(name)} WHERE {' OR '.join(terms) or 0}"
                if database.execute(f"SELECT count(*) {rows}").get > 1:
                    deletes.append(f"DELETE {rows}")

        assert deletes, "the feed has refused distinct keys"
        self.counts["shared keys"] += 1
        execute_over_http(self.url, *self._record("outside", deletes))

    def _is_trimmed(self) -> bool:
        with open_serialized(download(self.url)) as database:
            last: int = database.execute("SELECT max(seq) FROM _pyrqlite_changes").get
        return (
            last - capture_triggers.KEPT_ROWS
            >= FeedPosition.parse(self.consumer.position or "").log.seq
        )

    def poll(self) -> None:
        """Keep the replica current, so that it mostly applies changes instead of downloading."""
        self.history.append("poll")
        poll_next(self.replica.connection)
        self.replica.connection.execute("SELECT n FROM counter")

    def compare(self) -> None:
        if self.random.random() < 0.3:
            execute_over_http(
                self.url, *self._record("outside", ["INSERT INTO quiet VALUES (NULL)"])
            )
        # After either branch, replica reads must see all earlier writes.
        if self.random.random() < 0.5:
            self.history.append("own write")
            self.replica.connection.execute("UPDATE counter SET n = n + 1")
        else:
            poll_next(self.replica.connection)
        file = download(self.url)
        # Whichever reader runs first recreates the triggers after external DDL.
        if is_replica_first := self.random.random() < 0.5:
            self.replica.check(file)
        corrections = self.counts["shared keys"]
        self._read(None)
        if self.counts["shared keys"] > corrections:
            poll_next(self.replica.connection)
            file = download(self.url)
        self.consumer.check(tables := tables_in(file))
        self.of_quiet.read()
        self.of_quiet.check({"quiet": tables["quiet"]})
        if not is_replica_first:
            self.replica.check(file)
        self.counts["comparisons"] += 1
        self.history.clear()


def fuzz(url: str, seed: int, statements: int) -> Counter[str]:
    """Fuzz an empty database, using a short log and small pages. Return the action counts."""
    # Tiny pages cost many requests, and a replica that is more than ten pages behind downloads.
    rows, size = [(15, 10_000), (400, 3000), (150, 10_000), (400, 400), (400, 10_000)][seed % 5]
    with (
        mock.patch.object(capture_triggers, "KEPT_ROWS", 200 * (1 + seed % 3)),
        mock.patch.multiple(log_reader, PAGE_ROWS=rows, PAGE_BYTES=size),
        mock.patch.multiple(
            log_applier,
            RETRY_SECONDS=0.01,
            _FIRST_DELAY_SECONDS=0.0,
            _QUIET_SECONDS=0.0,
            STABLE_SCHEMA_SECONDS=0.0,
        ),
        warnings.catch_warnings(action="ignore"),
        closing(pyrqlite.connect(url, autocommit=True)) as connection,
        tempfile.TemporaryDirectory() as folder,
        ExitStack() as stack,
    ):
        stack.callback(forget_clusters)  # stops the replica's thread
        replica = stack.enter_context(closing(Replica(url, Path(folder, "replica.db"))))
        fuzzer = Fuzzer(url, connection, replica, seed)
        try:
            fuzzer.run(statements)
        except Exception as error:
            with open_serialized(download(url)) as database:
                texts = "SELECT sql FROM sqlite_schema WHERE name GLOB '[tTn][0-9]*'"
                schema = [str(sql) for (sql,) in database.execute(texts)]
            error.add_note("\n".join([f"seed {seed}", *schema, *fuzzer.history]))
            raise
    return fuzzer.counts
