"""A small application that checks its results and verifies that each option takes effect."""

import multiprocessing
import signal
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

import pyrqlite
from pyrqlite import sqlite3
from pyrqlite._sandbox.sandbox import Sandbox
from tests.integration.driver.feature_pairs.configurations import AT_LEADER, PLAIN, Configuration
from tests.support import io_modes
from tests.support.meter import count_requests
from tests.support.rqlited import wait_until

INTERFACES: dict[str, Any] = {"blocking": pyrqlite, "asyncio": io_modes, "sqlite3": sqlite3}
BALANCE = "SELECT balance FROM account WHERE id = 1"
DEPOSIT = "UPDATE account SET balance = balance + 1 WHERE id = 1"
ALL = "SELECT id, balance FROM account ORDER BY id"
INVOICES = """
CREATE TABLE invoice (id INTEGER PRIMARY KEY, due INT, reminders INT, note TEXT);
CREATE INDEX by_due ON invoice (due);
WITH s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < 600)
INSERT INTO invoice SELECT i, 1000 - i, 0, 'unpaid' FROM s ORDER BY i;
ANALYZE
"""


def connect(config: Configuration, url: str, folder: Path) -> Any:
    """Open a connection of this configuration."""
    is_none = (config["interface"], config["mode"]) == ("sqlite3", "AUTOCOMMIT")
    return INTERFACES[config["interface"]].connect(
        url,
        isolation_level=None if is_none else config["mode"],
        level=config["level"],
        freshness="1h" if config["freshness"] else None,
        replica=folder / "replica.db" if config["replica"] else None,
        timeout=60,
        **({"autocommit": False} if config["mode"] == "SERIALIZABLE" else {}),
    )


@contextmanager
def loading_rows(expected: range) -> Iterator[None]:
    """Check how many of the server's rows a block loads into sandboxes."""
    with mock.patch.object(Sandbox, "load", autospec=True, side_effect=Sandbox.load) as load:
        yield
    assert sum(len(call.args[2]) for call in load.call_args_list) in expected


class Application:
    """Test scenarios, each of which starts and ends outside a transaction.

    `other` is a second connection with the PLAIN configuration.
    """

    def __init__(self, config: Configuration, connection: Any, other: Any) -> None:
        self.config, self.connection, self.other = config, connection, other
        self.balances = {1: 100, 2: 50}
        self.sent = count_requests(connection).requests

    def rows(self, sql: str, **options: Any) -> Any:
        return self.connection.execute(sql, **options).fetchall()

    def targets(self, text: bytes) -> list[str]:
        return [request.target for request in self.sent if text in repr(request.body).encode()]

    def commit(self) -> None:
        self.connection.commit()
        assert dict(self.rows(ALL)) == self.balances
        self.connection.commit()
        assert dict(self.other.execute(ALL).fetchall()) == self.balances

    def read(self, **options: Any) -> list[str]:
        """Return the targets of the requests that a read has caused."""
        self.sent.clear()
        assert self.rows("SELECT balance + 987654 FROM account WHERE id = 2", **options) == [
            (987704,)
        ]
        targets = self.targets(b"987654")
        self.connection.commit()
        return targets

    def check_targets(self, targets: list[str]) -> None:
        level = self.config["level"]
        assert targets
        if level in (None, "weak"):  # the driver may raise the level after a write
            assert "level=none" not in targets[0], targets
        elif self.config["replica"] and "level=linearizable" in targets[0]:
            # This read replaces a replica poll, so it must see all earlier commits.
            assert level in ("auto", "linearizable") or self.config["freshness"], targets
        else:
            assert f"level={level}" in targets[0], targets
            assert ("freshness=1h" in targets[0]) == self.config["freshness"], targets

    def check_read_source(self, folder: Path) -> None:
        is_at_leader = self.config["level"] in AT_LEADER
        uses_replica = self.config["replica"] and self.config["mode"] != "READ COMMITTED"
        if is_at_leader or not uses_replica:
            self.check_targets(self.read())
        if uses_replica:
            options = {"level": "none"} if is_at_leader else {}
            assert not self.read(**options) or any(folder.iterdir()), "the replica is ignored"
            wait_until(lambda: not self.read(**options), what="a read from the replica")

    def write(self) -> None:
        assert self.connection.execute(DEPOSIT).rowcount == 1
        assert self.rows(BALANCE) == [(self.balances[1] + 1,)]
        self.balances[1] += self.config["mode"] == "AUTOCOMMIT"
        assert self.other.execute(BALANCE).fetchall() == [(self.balances[1],)]
        self.connection.rollback()
        self.connection.execute("INSERT INTO account VALUES (3, 30)")
        self.balances[3] = 30
        self.commit()

    def conflict(self) -> None:
        def overwrite() -> None:
            self.connection.execute("UPDATE account SET balance = 500 WHERE id = 1")
            self.connection.execute("COMMIT")

        self.connection.execute("BEGIN")
        assert self.rows(BALANCE) == [(self.balances[1],)]
        self.other.execute(DEPOSIT)
        if self.config["mode"] != "READ COMMITTED":
            with pytest.raises(pyrqlite.SerializationError):
                overwrite()
            self.connection.rollback()
            self.connection.execute("BEGIN")
            assert self.rows(BALANCE) == [(self.balances[1] + 1,)]
        overwrite()
        self.balances[1] = 500
        self.commit()

    def claim(self) -> None:
        first = f"{ALL} LIMIT 1 FOR UPDATE"
        self.other.execute("BEGIN")
        self.other.execute(f"{first} SKIP LOCKED")
        self.other.lock("report")
        self.connection.execute("BEGIN")
        assert self.rows(BALANCE) == [(self.balances[1],)]  # a replica begins its snapshot
        with pytest.raises(pyrqlite.OperationalError, match="database is locked"):
            self.rows(f"{first} NOWAIT")
        assert self.rows(f"{first} SKIP LOCKED") == [(2, 50)]
        if self.config["interface"] != "sqlite3":
            assert self.connection.lock("report", wait=False) is False
            assert self.connection.lock("backup", wait=False) is True
        self.connection.execute("UPDATE account SET balance = 50 WHERE id = 2")
        self.connection.execute("COMMIT")
        self.other.execute(DEPOSIT)
        self.other.execute("COMMIT")
        self.balances[1] += 1
        assert self.rows(f"{first} NOWAIT") == [(1, self.balances[1])]
        self.connection.execute(DEPOSIT)
        self.balances[1] += 1
        self.commit()

    def script(self) -> None:
        self.connection.executescript(
            "INSERT INTO account VALUES (4, 40); DELETE FROM account WHERE id = 3"
        )
        self.balances[4] = 40
        del self.balances[3]
        self.commit()

    def stream(self) -> None:
        self.sent.clear()
        rows = self.connection.cursor().stream(
            "SELECT id, balance FROM account WHERE balance < 987654"
        )
        assert sorted(rows) == sorted(self.balances.items())
        self.check_targets(self.targets(b"987654"))
        self.commit()

    def temp(self) -> None:
        self.connection.execute(
            "CREATE TEMP TABLE rich AS SELECT id FROM account WHERE balance > 60"
        )
        self.connection.execute(
            "UPDATE account SET balance = 200 WHERE id IN (SELECT id FROM rich)"
        )
        self.balances[1] = 200
        self.commit()
        with pytest.raises(pyrqlite.OperationalError, match="no such table"):
            self.other.execute("SELECT * FROM rich")

    def table_cache(self) -> None:
        self.sent.clear()
        self.connection.execute("BEGIN")
        for key in range(1, 61):
            cursor = self.connection.execute(
                "UPDATE invoice SET reminders = 1 WHERE id = ?", (key,)
            )
            assert cursor.rowcount == 1
        fetches = len(self.targets(b"invoice"))
        # At READ COMMITTED each statement has to see the latest rows.
        assert fetches >= 60 if self.config["mode"] == "READ COMMITTED" else fetches < 40
        self.connection.execute("COMMIT")
        assert self.other.execute("SELECT sum(reminders) FROM invoice").fetchall() == [(60,)]
        self.commit()

    def partial_fetch(self) -> None:
        self.connection.execute("BEGIN")
        self.connection.execute("UPDATE invoice SET due = 2000 WHERE id = 600")
        with loading_rows(range(2, 300)):
            assert self.rows("SELECT id FROM invoice ORDER BY due LIMIT 2") == [(599,), (598,)]
        self.connection.execute("COMMIT")
        self.commit()

    def pushdown(self) -> None:
        self.connection.execute("CREATE TEMP TABLE deadline AS SELECT 500 AS day")
        with loading_rows(range(1)):
            assert self.rows("SELECT count(*) FROM invoice JOIN deadline ON due < day") == [(100,)]
        self.commit()

    def queue(self) -> None:
        self.sent.clear()
        # In the modes of `sqlite3`, a queued write begins no transaction.
        if self.config["mode"] in ("SERIALIZABLE", "READ COMMITTED"):
            with pytest.raises(pyrqlite.NotSupportedError, match="queued write"):
                self.connection.execute(DEPOSIT, queue=True)
        else:
            self.connection.execute(DEPOSIT, queue=True)
            self.connection.execute(DEPOSIT, queue=True, wait=True)
            assert any("queue" in target for target in self.targets(b"balance + 1"))
            self.balances[1] += 2
        self.commit()

    def shared(self) -> None:
        def deposit(_: int) -> int:
            try:
                return int(self.connection.execute(DEPOSIT).rowcount)
            except pyrqlite.ProgrammingError:
                has_state = self.config["temp"] or self.config["mode"] != "AUTOCOMMIT"
                if self.config["interface"] == "asyncio" and has_state:
                    return 0  # tasks must not share a transaction or TEMP tables
                raise

        with ThreadPoolExecutor(3) as pool:
            deposits = sum(pool.map(deposit, range(3)))
        assert deposits
        self.balances[1] += deposits
        self.commit()

    def second(self, url: str, folder: Path) -> None:
        level = "none" if self.config["level"] == "strong" else "strong"
        config = PLAIN | {"level": level, "replica": self.config["replica"]}
        with closing(connect(config, url, folder)) as connection:
            Application(config, connection, self.other).check_read_source(folder)
            connection.execute(DEPOSIT)
            self.balances[1] += 1
            self.commit()


def run(config: Configuration, url: str, folder: Path) -> None:
    """Run every scenario that applies to the configuration."""
    with ExitStack() as stack:
        # Raise the time limits so that reads do not fall back to a node on a busy machine.
        stack.enter_context(
            mock.patch.multiple(
                "pyrqlite._replica.replica_reader", _MAX_SECONDS=60, _MAX_SECONDS_IN_LOOP=60
            )
        )
        stack.enter_context(mock.patch("pyrqlite._replica.replica_reads.WAIT_SECONDS", 60))
        connection = stack.enter_context(closing(connect(config, url, folder)))
        other = stack.enter_context(closing(connect(PLAIN, url, folder)))
        stack.callback(io_modes.restore_transports)
        application = Application(config, connection, other)
        changes = (
            list(connection.changes(tables=["account"], follow=False)) if config["feed"] else []
        )
        application.commit()
        if config["temp"]:
            application.temp()
            application.pushdown()
        application.table_cache()
        application.partial_fetch()
        application.write()
        if config["queue"]:
            application.queue()
        if config["shared"]:
            application.shared()
        if config["second"]:
            application.second(url, folder)
        application.claim()
        application.script()
        application.stream()
        application.conflict()
        if config["feed"]:
            changes += connection.changes(
                after=changes[-1].position, tables=["account"], follow=False
            )
            latest = {change.key: change.row for change in changes if not change.is_reset}
            assert {
                row["id"]: row["balance"] for row in latest.values() if row
            } == application.balances
        application.check_read_source(folder)  # last, so that an expected failure hides no step


def run_after_fork(config: Configuration, url: str, folder: Path) -> None:
    """Run the application in a forked child while the parent keeps using its connection."""
    with closing(connect(config, url, folder)) as connection:

        def balance() -> Any:
            rows = connection.execute(BALANCE).fetchall()
            connection.commit()
            return rows

        assert balance() == [(100,)]
        with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as child:
            child.submit(_run_in_child, config, url, folder).result()
        wait_until(lambda: balance() == [(500,)], what="the write of the child")


def _run_in_child(config: Configuration, url: str, folder: Path) -> None:
    signal.alarm(300)  # a deadlock must fail the test
    io_modes._start_loop.cache_clear()  # the event loop's thread does not survive the fork
    try:
        run(config, url, folder)
    except pytest.fail.Exception as error:  # the exception cannot be pickled
        raise AssertionError(str(error)) from error
