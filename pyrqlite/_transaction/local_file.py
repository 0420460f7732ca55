"""Let a local file answer the reads and fetches of a transaction.

    rule                                           without it
    the clock of a file proves nothing: all its    a commit passes after a write that the clock does not count,
    steps run again at the leader before a commit  after one that the file's node has refused, and after a restore
    a file answers no probe, and chooses no key    a replica has neither the versions nor sqlite_sequence
    the leader confirms an error, and answers      a key that was freed a moment ago is still taken, and a lock
    all reads under a lock                         prevents no conflict

In place of a probe, the file runs its earlier queries again. If they have the same rows, the time moves on.
"""

from __future__ import annotations

from collections.abc import Sequence

from pyrqlite._database.local.file_freshness import FileFreshness
from pyrqlite._database.local.node_file import FileAnswer, FileRead
from pyrqlite._database.local.read import read_together, refresh_local
from pyrqlite._database.session import CallOptions, Session
from pyrqlite._protocol.messages import Item, Result
from pyrqlite._transaction.answers import take_time
from pyrqlite._transaction.digest import encode, size_of
from pyrqlite._transaction.log import Log
from pyrqlite._transport.io import Flow

# To run more queries again takes longer than a probe at a near leader. So many steps or bytes count as one more.
_MOST_QUERIES, _STEPS_OF_QUERY, _BYTES_OF_QUERY = 200, 500, 4096


def ask_file(
    session: Session,
    local: FileFreshness,
    log: Log,
    reads: Sequence[FileRead],
    options: CallOptions,
    *,
    needs_one_time: bool,
) -> FileAnswer | None:
    """Return the rows of queries; None if a node has to answer.

    If it `needs_one_time`, the file answers only if all earlier steps hold at its time.
    """
    answer = read_together(session, local, reads, options)
    if answer is None:
        return None
    earlier = log.file_reads
    if needs_one_time and not log.read_set.holds_at(answer.state.time):
        if earlier is None:
            return None
        answer = read_together(session, local, [*reads, *earlier.reads], options)
        if answer is None or encode(answer.results[len(reads) :]) != encode(earlier.results):
            log.forget_file_reads()
            return None
        log.read_set.move_to(answer.state.time)
        answer = answer._replace(results=answer.results[: len(reads)], steps=0)
    if earlier is not None:
        earlier.reads += reads
        earlier.results += answer.results
        earlier.cost += len(reads) + answer.steps // _STEPS_OF_QUERY
        earlier.cost += sum(map(size_of, answer.results)) // _BYTES_OF_QUERY
        if earlier.cost > _MOST_QUERIES:
            log.forget_file_reads()
    log.mark_follower_read()
    take_time(session, log, answer.state.time, answer.state.schema_version, is_of_leader=False)
    return answer


def fetch_from_file(
    session: Session, local: FileFreshness, log: Log, fetches: Sequence[Item], options: CallOptions
) -> Flow[tuple[int, list[Result]] | None]:
    """Return a time at which all steps hold, and the results of fetches; None if a node has to answer."""
    if not local.knows_clock():
        yield from refresh_local(session, local, None)
    if local.file is None:
        return None
    reads = [*map(local.file.read_of, fetches)]
    answer = ask_file(session, local, log, reads, options, needs_one_time=True)
    if answer is None:
        return None
    return answer.state.time, [*map(as_result, answer.results)]


def as_result(rows: Sequence[Sequence[object]]) -> Result:
    """Return rows of a file as a node would."""
    return Result(None, [], [*map(list, rows)], None, 0, None)
