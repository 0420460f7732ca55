"""Commit on the cluster and in the connection's TEMP tables and attached files."""

from typing import Protocol

from pyrqlite._database.leases import Lock
from pyrqlite._transaction.validation.commit import Committer
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import Error, OutcomeUnknownError


class Participant(Protocol):
    """A local database that mirrors the transaction's savepoints and commits after the cluster."""

    def join(self, savepoints: int) -> None: ...
    def keep_savepoints(self, count: int) -> None: ...
    def rollback_to(self, count: int) -> None: ...
    def prepare_commit(self) -> None: ...
    def commit(self) -> None: ...
    def rollback(self) -> None: ...


def commit_both(commit: Committer, sandbox: Participant, lock: Lock) -> Flow[None]:
    """Commit on the cluster, then locally. A crash in between loses the local writes."""
    try:
        sandbox.prepare_commit()
    except Error:
        yield from lock.release()
        raise

    yield from commit.run()

    try:
        sandbox.commit()
    except Error as error:
        partial = OutcomeUnknownError(
            f"the commit succeeded on the cluster, but failed in an attached file: {error}"
        )
        partial.applied = True
        raise partial from None
