"""Run one program through the driver, and have the model judge each step."""

import io
import threading
import warnings
from collections import Counter
from collections.abc import Sequence
from contextlib import ExitStack, closing
from itertools import cycle
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest import mock

import pyrqlite
from pyrqlite._database.state.database import forget_clusters
from pyrqlite._replica import replica_reader
from pyrqlite._replica.freshness import ReplicaFreshness
from pyrqlite._transaction.workspace import table_cache
from tests.conformance.model.client import Client, Faults
from tests.conformance.model.low_limits import counted_paths, lowered_limits, only_large_values
from tests.conformance.model.model import MissedRestore, Model
from tests.conformance.model.oracle import OBJECTS, Oracle, contents_of, first_state
from tests.conformance.model.program import Difference, Outcome, Program
from tests.support.clients import as_process
from tests.support.fake_clock import installed_clock
from tests.support.generators.steps import Step
from tests.support.limits import large_batches_above, without_timeouts
from tests.support.plain_http import download, post, send_once
from tests.support.replica_sites import poll_next, wait_for_download
from tests.support.rqlited import wait_until
from tests.support.sqlite_oracle import without_wal

# External writes of more rows move the clock so far past the watermark that a restore shows.
FEW_ROWS = 1000
# A commit may miss a write to an untracked table in its last 20 ms, so more time must pass.
UNTRACKED_SECONDS = 0.021
CAPTURES_BEFORE_INSERT = """
    SELECT 1 FROM sqlite_master
    WHERE tbl_name = ? AND name GLOB '_pyrqlite_*' AND sql LIKE '% BEFORE INSERT %'
"""


def check(program: Program, urls: Sequence[str], counts: Counter[str]) -> None:
    """Replace the database of these nodes and run the program. Raise the first Difference."""
    with warnings.catch_warnings(), ExitStack() as stack:
        warnings.simplefilter("ignore", pyrqlite.errors.DeterminismWarning)
        # Simulate a new process, so that the previous program's schema is not cached.
        forget_clusters()
        # A fake clock makes transaction age depend on the program, not on machine load.
        # Waits still use real time, so that leases are renewed.
        clock = stack.enter_context(installed_clock())
        if program.copies:
            stack.enter_context(mock.patch.object(table_cache, "_FETCHES_BEFORE_COPY", 0))
            stack.enter_context(mock.patch.object(table_cache, "_PREDICATES_BEFORE_CACHE", 0))
        if program.large_batch:
            stack.enter_context(large_batches_above(program.large_batch))
        if program.low_limits:
            stack.enter_context(lowered_limits())
            stack.enter_context(counted_paths(counts))
        if program.stand_ins:
            stack.enter_context(only_large_values(counts))
        run = Run(program, urls, counts, stack)
        for step in program.steps:
            clock.advance(step.pause)
            try:
                run.take(step)
            except MissedRestore:
                counts["missed restores"] += 1
                return
            if step.call == "shell" and not program.tracks:
                clock.advance(UNTRACKED_SECONDS)
        run.compare_nodes()


class Replica:
    """A real replica that polls at a `follow` step or on demand, and downloads in the background."""

    def __init__(self, url: str, stack: ExitStack) -> None:
        stack.enter_context(without_timeouts())
        stack.enter_context(mock.patch.object(ReplicaFreshness, "warn"))  # downloads warn
        self.path = str(Path(stack.enter_context(TemporaryDirectory())).resolve() / "file")
        self.mode = "follow"
        # Index of the oldest model state that the replica may contain.
        self.state = 0
        stack.callback(_end_threads)
        connection = pyrqlite.connect(url, autocommit=True, replica=self.path)
        self._connection = stack.enter_context(closing(connection))

    @property
    def hits(self) -> int:
        """The number of reads served by the replica."""
        reader = replica_reader._files.get(self.path)
        return reader.hits if reader else 0

    def update(self, newest: int, *, is_locked: bool) -> None:
        """Poll the server if the mode calls for it, and wait for any download."""
        if self.mode == "follow":
            poll_next(self._connection)
            self._connection.execute("SELECT 1")
            if not is_locked:  # a download may have to add triggers, and would wait for the lock
                wait_for_download(self._connection)
            self.mode, before = "lag", self.hits
            self._connection.execute("SELECT 1")
            if self.hits > before:
                self.state = newest


def _end_threads() -> None:
    """Stop the replica threads, so that a download cannot track the next program's tables."""
    forget_clusters()
    for thread in threading.enumerate():
        if thread.name == "pyrqlite file":
            thread.join(10)


class Run:
    """The connections of a program, each with its model."""

    def __init__(
        self, program: Program, urls: Sequence[str], counts: Counter[str], stack: ExitStack
    ) -> None:
        self.urls = urls
        self.counts = counts
        self.tracks = program.tracks
        self.states = [first_state(program.setup)]
        self._load(self.states[0])
        self.operator = stack.enter_context(closing(pyrqlite.connect(urls[0], autocommit=True)))
        self.shell = Oracle("autocommit", program.fk)
        self.models = [Model(mode, program.fk, self.states, counts) for mode in program.modes]
        self.rival_model = Model("autocommit", program.fk, self.states, counts)
        # The garbage collector cannot see reference cycles through SQLite user functions.
        for oracle in (
            self.shell,
            self.rival_model.oracle,
            *(model.oracle for model in self.models),
        ):
            stack.callback(oracle.db.close)
        self.file = Replica(urls[0], stack) if program.replica else None
        # The state after the last client write. An older replica must not serve reads.
        self._own_state = 0
        self._outside_rows = 0  # written without the driver
        path = self.file.path if self.file else None
        # A replica recognizes its cluster by address, so its clients must use the same URL.
        client_urls = urls[:1] if self.file else urls
        self.clients = [
            stack.enter_context(closing(Client(url, mode, program, path)))
            for url, mode in zip(cycle(client_urls), program.modes)
        ]
        plain = Program((), (), ())
        rival = Client(urls[-1], "autocommit", plain, None, lock_timeout=0, **as_process(1))
        self.rival = stack.enter_context(closing(rival))

        calls = {step.call for step in program.steps}
        if ("shell" in calls and program.tracks) or program.replica:
            self._track(program.setup)
        if "restore" in calls:
            self._back_up()

    def take(self, step: Step) -> None:
        if self.file is not None:
            self._update_replica(self.file)
        if step.call in ("lag", "follow"):
            assert self.file is not None
            self.file.mode = step.call
            if step.call == "follow":  # a poll must notice any restore
                for model in self.models:
                    model.silently_replaced = None
        elif step.call == "backup":
            self._back_up()
        elif step.call == "restore":
            self._restore(step)
        elif step.call == "shell":
            self._write_without_driver(step)
        else:
            hits = self.file.hits if self.file else 0
            self._call(self.clients[step.client], self.models[step.client], step)
            if self.file is not None:
                self.counts["replica reads"] += self.file.hits - hits

    def _update_replica(self, file: Replica) -> None:
        is_locked = any(model.may_have_lock for model in self.models)
        file.update(len(self.states) - 1, is_locked=is_locked)
        for model in self.models:
            model.file_state = max(file.state, self._own_state)

    def compare_nodes(self) -> None:
        truth = contents_of(self.states[-1])
        if len(self.urls) > 1:
            self._wait_for_followers()
        for url in self.urls:
            found = contents_of(without_wal(download(url, "/db/backup?noleader")))
            for name in sorted(truth.keys() | found.keys()):
                if found.get(name) != truth.get(name):
                    detail = f"{name}\nnode:   {found.get(name)}\nSQLite: {truth.get(name)}"
                    raise Difference("final data", detail)

    def _wait_for_followers(self) -> None:
        # A write through the driver would wait for any client that still holds the lock.
        send_once(self.urls[0], "POST", "/db/execute", b'["PRAGMA user_version = 2"]')
        target = "/db/query?level=none&q=SELECT+*+FROM+pragma_user_version"
        wait_until(
            lambda: all("[[2]]" in send_once(url, "GET", target).text for url in self.urls),
            what="all nodes have the last write",
        )

    def _track(self, setup: tuple[str, ...]) -> None:
        for kind, name in self.operator.execute(OBJECTS).fetchall():
            if kind == "table" and name != "search":
                self.operator.admin.track(name)
                # Any trigger changes the order in which SQLite visits rows, so the model needs some too.
                events = ["AFTER INSERT", "AFTER UPDATE", "AFTER DELETE"]
                # This one makes a STRICT table check types before it skips a duplicate row.
                found = post(self.urls[0], "/db/query", [[CAPTURES_BEFORE_INSERT, name]])
                if "values" in found["results"][0]:
                    events.append("BEFORE INSERT")
                setup += tuple(
                    f"CREATE TRIGGER _pyrqlite_{number}_{name} {event} ON {name} BEGIN SELECT 1; END"
                    for number, event in enumerate(events)
                )
        self.states[0] = first_state(setup)

    def _load(self, file: bytes) -> None:
        response = send_once(self.urls[0], "POST", "/db/load", file)
        assert response.json == {"results": []}, response

    def _back_up(self) -> None:
        file = io.BytesIO()
        self.operator.admin.backup(file)
        self._backup = file.getvalue(), len(self.states) - 1

    def _restore(self, step: Step) -> None:
        file, state = self._backup
        if step.client:
            self.operator.admin.load(io.BytesIO(file))
        else:
            self._load(file)
        undoes_little = self._own_state <= state and self._outside_rows < FEW_ROWS
        is_silent = undoes_little and not step.client
        for model in self.models:
            model.has_met_restore = True
            model.has_stale_keys = True
            model.silently_replaced = len(self.states) - 1 if is_silent else None
        self.states.append(self.states[state])

    def _write_without_driver(self, step: Step) -> None:
        error = post(self.urls[0], "/db/execute", [step.sql])["results"][0].get("error", "")
        self.shell.load(self.states[-1], (0, 0))
        truth = self.shell.run(step)
        if bool(error) != bool(truth.error):
            raise Difference("shell", f"{step}\nnode: {error}\nSQLite: {truth}")
        self.states.append(self.shell.db.serialize("main"))
        self._outside_rows += self.shell.db.changes()
        if not (step.is_write or error):
            for model in self.models:
                model.has_met_outside_ddl = True
        if not (self.tracks or error):
            self.counts["untracked writes"] += 1
            for model in self.models:
                model.has_met_untracked_write = True

    def _judge(self, model: Model, step: Step, observed: Outcome) -> bool:
        others = [other for other in self.models if other is not model]
        if observed.message == "database is locked" and any(
            other.may_have_lock for other in others
        ):
            return model.judge_locked(step, observed)
        before = self.states[-1]
        has_failed = model.judge(step, observed)
        must_wait = step.call != "queue" and any(other.has_lock for other in others)
        after = self.states[-1]
        if before != after and contents_of(before) != contents_of(after):
            if must_wait:
                raise Difference("write in spite of a lock", str(step))
            if model is not self.rival_model:
                self._record_own_write(step)
        return has_failed

    def _record_own_write(self, step: Step) -> None:
        self._own_state = len(self.states) - 1
        if step.call != "queue":  # a queued write has no idempotency key
            for model in self.models:
                model.has_stale_keys = False

    def _judge_with_rival(
        self, model: Model, step: Step, observed: Outcome, faults: Faults
    ) -> bool:
        """Judge a step and its rival's write in the order in which the server applied them."""
        if step.rival and faults.rival_before:
            self.counts["rivals before a commit"] += 1
            self._judge(self.rival_model, step.rival.step, faults.rival_before)

        has_failed = self._judge(model, step, observed)

        if step.rival and faults.rival_after:
            self.counts["rivals after a commit"] += 1
            self._judge(self.rival_model, step.rival.step, faults.rival_after)
        return has_failed

    def _call(self, client: Client, model: Model, step: Step) -> None:
        if not client.can_run(step) or (step.uses_state and not model.knows_functions):
            return
        is_plain_commit = step.call == "commit" and not client.block
        faults = Faults(step, self.rival.run)
        with faults.injected(client.connection):
            observed = client.run(step)
        observed = observed._replace(has_lost_response=faults.has_lost_response)

        self.counts["lost responses"] += faults.has_lost_response
        self.counts["statements"] += bool(step.sql)
        self.counts["errors"] += bool(observed.error)
        for other in self.models:
            other.has_rival_for_keys |= bool(step.keys) and other is not model
        if step.call == "rollback":
            if observed != Outcome():
                raise Difference("rollback", str(observed))
            model.roll_back()
        elif self._judge_with_rival(model, step, observed, faults):
            # After RAISE(ROLLBACK) outside of a block the transaction may be over, as in SQLite.
            must_fail = is_plain_commit or client.block or observed.in_transaction
            if must_fail and not client.run(Step(step.client, "commit")).error:
                raise Difference("commit of a failed transaction", f"after {step}\n{observed}")
            self._call(client, model, Step(step.client, "rollback"))
