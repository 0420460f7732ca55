"""Answer a query that the server's read connections deny, if need be on a downloaded copy."""

import os
import tempfile
import threading
from contextlib import closing, suppress
from functools import partial

from pyrqlite._cluster.failover import send_request
from pyrqlite._database.delivery.backup_request import (
    BACKUP,
    SILENT_SECONDS,
    FileSink,
    wait_for_backup,
)
from pyrqlite._database.delivery.send import send_repeatable
from pyrqlite._database.state.session import Session
from pyrqlite._protocol.endpoints import REQUEST
from pyrqlite._protocol.error_mapping import Denial
from pyrqlite._protocol.messages import WireResult
from pyrqlite._runtime.fork_safety import fork_barrier, pause_for_fork
from pyrqlite._sql.parameters import ParameterSets
from pyrqlite._sql.pragmas.pragma_statements import pragma_name
from pyrqlite._sql.statement import Statement
from pyrqlite._transport.background import call_in_thread
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import AccessDeniedError, NotSupportedError

_STEPS_PER_CHECK = 100_000
_NEEDS_EXTENSION = (
    "no such function",
    "unknown function",
    "no such collation",
    "no such tokenizer",
)


def read_denied(session: Session, pragma: Statement) -> Flow[WireResult]:
    """Return the result of the application's PRAGMA, which a read connection has denied."""
    if not session.may_send_writes and pragma_name(pragma) in ("collation_list", "freelist_count"):
        return (yield from run_on_copy(session, pragma, [()]))

    [result] = (yield from send_repeatable(session, [pragma.text], REQUEST)).results
    if isinstance(result.error, Denial):
        raise NotSupportedError(
            f"{result.error.server} does not allow PRAGMA {pragma_name(pragma)}: run it on a backup"
        )
    return result


def without_free_pages(session: Session, page_count: WireResult) -> Flow[WireResult]:
    """Return the `page_count` that `auto_vacuum = FULL` would give. Caches evict by it."""
    if session.may_send_writes and page_count.error is None:
        with suppress(AccessDeniedError):  # a reader cannot set `auto_vacuum` in SQLite either
            pragmas = ["PRAGMA freelist_count", "PRAGMA page_count"]
            free, page_count = (yield from send_repeatable(session, pragmas, REQUEST)).results
            page_count.check().values[0][0] -= free.check().values[0][0]
    return page_count


def run_on_copy(
    session: Session, statement: Statement, parameter_sets: ParameterSets
) -> Flow[WireResult]:
    """Download the leader's database, and run a statement on that copy."""
    timeout = session.options.timeout

    # After a cancellation, the thread may still have the file open.
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        path = os.path.join(folder, "copy.db")
        with open(path, "w+b") as file:
            sink = FileSink(file)
            request = BACKUP._replace(timeout=max(timeout or 0, SILENT_SECONDS), download=sink)
            send = partial(send_request, session.cluster, request)
            response = yield from wait_for_backup(send, timeout)
            sink.check_size(response)  # a short download must not pass for damage

        stopped = threading.Event()
        run = partial(_run_on_file, path, statement, parameter_sets, stopped)
        result = yield from call_in_thread("pyrqlite check", run, stop=stopped.set)

    if result.error is not None and result.error.startswith(_NEEDS_EXTENSION):
        raise NotSupportedError(
            "the check runs on a copy in the client, which lacks the server's "
            f"extensions ({result.error}): make a backup, and check it with the extension loaded"
        )
    return result


def _run_on_file(
    path: str, statement: Statement, parameter_sets: ParameterSets, stopped: threading.Event
) -> WireResult:
    def must_stop() -> bool:
        pause_for_fork()
        return stopped.is_set()

    with fork_barrier():
        import apsw

        try:
            with closing(apsw.Connection(path, apsw.SQLITE_OPEN_READWRITE)) as copy:
                copy.set_progress_handler(must_stop, _STEPS_PER_CHECK)
                cursor = copy.executemany(statement.text, parameter_sets)
                if statement.is_dml:
                    return WireResult(columns=None, types=[], values=[])

                columns = [name for name, _ in cursor.get_description()]
                return WireResult(columns, [""] * len(columns), [list(row) for row in cursor])
        except apsw.Error as error:
            return WireResult(columns=None, types=[], values=[], error=str(error))
