"""The option `replica`: a copy of the database in a file of this machine, which answers reads."""

from __future__ import annotations

import os

from pyrqlite._database.state.session import CallOptions, Outcome, Session
from pyrqlite._protocol.capabilities import Capabilities
from pyrqlite._replica import fast_path, poller, replica_reads
from pyrqlite._replica.freshness import ReplicaFreshness
from pyrqlite._replica.optimistic_reads import TransactionReads
from pyrqlite._replica.path_check import check_path
from pyrqlite._sql.statement import Query
from pyrqlite._transport.sans_io import Flow
from pyrqlite.options import Options


class FileReplica:
    """The `Replica` of the core."""

    read_now = staticmethod(fast_path.read_at_once)
    options_for_node = staticmethod(replica_reads.options_after)
    offline_schema = staticmethod(replica_reads.schema_if_cut_off)
    offline_result = staticmethod(replica_reads.result_if_cut_off)
    start_poller = staticmethod(poller.start_poller)
    begin = TransactionReads

    def __init__(self, path: str, capabilities: Capabilities) -> None:
        self.freshness = own = ReplicaFreshness(path, capabilities)
        self.may_lack_writes, self.expect = own.may_lack_writes, own.expect
        self.record_write, self.close = own.record_write, own.close

    @classmethod
    def open(cls, options: Options, capabilities: Capabilities) -> FileReplica:
        """Raises InterfaceError if the path has another file."""
        assert options.replica is not None
        check_path(path := os.path.realpath(options.replica))
        return cls(path, capabilities)

    def reopened(self, capabilities: Capabilities) -> FileReplica:
        """Return the replica at the same path for another cluster."""
        return FileReplica(self.freshness.path, capabilities)

    def read(self, session: Session, query: Query, options: CallOptions) -> Flow[Outcome | None]:
        """Return the rows of a query outside of a transaction. If the file is late, wait for one poll."""
        own = self.freshness
        found = replica_reads.read_replica(session, own, query, options)
        if found is None and (yield from replica_reads.refresh_for(session, own, query, options)):
            return replica_reads.read_replica(session, own, query, options)
        return found
