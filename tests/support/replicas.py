"""Make replicas independent of machine load."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from unittest import mock

from pyrqlite import Connection
from pyrqlite._replica.freshness import NEEDS_DOWNLOAD, freshness_of
from tests.support.rqlited import wait_until

_TIMEOUTS = {
    "freshness.CLOCK_SECONDS": 1e6,
    "replica_reader._MAX_SECONDS": 1e6,
    "replica_reader._MAX_SECONDS_IN_LOOP": 1e6,
    "replica_reader._PAUSE_SECONDS": 0.0,
    "replica_reads.WAIT_SECONDS": 60.0,
    "readiness._CHECK_SECONDS": 0.005,
    "log_applier.POLL_SECONDS": 1e6,
    "log_applier.RETRY_SECONDS": 0.02,
    "log_applier._FIRST_DELAY_SECONDS": 0.0,
    "log_applier.STABLE_SCHEMA_SECONDS": 0.0,
}


@contextmanager
def without_timeouts() -> Iterator[None]:
    """Disable timeouts and background polls, so that timing does not decide who serves a read."""
    with ExitStack() as stack:
        for name, value in _TIMEOUTS.items():
            stack.enter_context(mock.patch(f"pyrqlite._replica.{name}", value))
        yield


def wait_for_download(connection: Connection) -> None:
    """Wait for a download that the last poll has shown to be necessary."""
    replica = freshness_of(connection._session)
    wait_until(lambda: NEEDS_DOWNLOAD not in (replica.problem or ""), what="the download ends")
