"""The option `replica`: a copy of the database in a SQLite file on this machine, which answers reads.

A background thread keeps the file up to date. Whatever the replica cannot answer as the server would goes to a
node. The core uses this package only through `FileReplica`.

To change what the replica may answer:

    which SQL          `eligibility.text_for_replica`; `replica_reads.replica_query` for what depends on the server
    which tables       also `replica_writer._drop_all_but`, which removes the others from the file, and
                       `_database/system_tables/capture_triggers.py`, whose triggers log their changes
    how fresh          `replica_reads.required_time`, `ReplicaFreshness.is_fresh` and `log_applier.POLL_SECONDS`
    in a transaction   `optimistic_reads.read_replica`, and `read_waiting` while the transaction has only read

`fast_path` bypasses the engine, so a new condition in the engine has to be repeated there.

    fast_path          answer a query that has run before, without a flow
    replica_reads      check freshness, read, and wait for a poll
    optimistic_reads   reads in a transaction, which the leader validates at the commit
    eligibility        decide whether the client's SQLite gives the server's result
    replica_reader     the read-only connection to the file
    replica_snapshot   further connections, which keep one state for a report or a long query
    freshness          the state that reading threads share with the poller
    readiness          what `connection.replica` and the metric of the age report
    poller             the background thread
    log_applier        one round of that thread: poll the change log, or download
    download           fetch the whole database from the leader
    replica_writer     write downloads and changes to the file
    lock_file          coordinate the processes that share a replica
    offline_metadata   what a program needs to connect while no node answers
    path_check         refuse to overwrite a file that is not a replica
"""

from __future__ import annotations

import os

from pyrqlite._protocol.capabilities import Capabilities
from pyrqlite._replica import fast_path, poller, replica_reads
from pyrqlite._replica.freshness import ReplicaFreshness
from pyrqlite._replica.optimistic_reads import TransactionReads
from pyrqlite._replica.path_check import check_path
from pyrqlite.options import Options


class FileReplica:
    """Implement the core's `EngineReplica` protocol with a SQLite file."""

    read = staticmethod(replica_reads.read_in_autocommit)
    read_now = staticmethod(fast_path.try_fast_read)
    options_for_node = staticmethod(replica_reads.options_after)
    offline_schema = staticmethod(replica_reads.schema_if_cut_off)
    offline_result = staticmethod(replica_reads.result_if_cut_off)
    start_poller = staticmethod(poller.start_poller)
    begin = TransactionReads

    def __init__(self, path: str, capabilities: Capabilities) -> None:
        self.freshness = own = ReplicaFreshness(path, capabilities)
        self.expect = own.expect
        self.record_write, self.close = own.record_write, own.close

    @classmethod
    def open(cls, options: Options, capabilities: Capabilities) -> FileReplica:
        """Return the replica at `options.replica`. Raises InterfaceError if another file is there."""
        assert options.replica is not None
        check_path(path := os.path.realpath(options.replica))
        return cls(path, capabilities)

    def reopened(self, capabilities: Capabilities) -> FileReplica:
        """Return the replica at the same path for another cluster."""
        return FileReplica(self.freshness.path, capabilities)
