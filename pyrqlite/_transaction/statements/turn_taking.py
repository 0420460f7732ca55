"""Name the rows at which a statement takes its turn. See `turn_policy.py` for the waits.

A write queues before its rows are fetched, so that a wait needs no second read. The rows are not
known yet, so they are named by what the statement looks up:

    statement                                       name
    UPDATE, DELETE or DO UPDATE, by indexed values  the buckets of those values
    a search with RETURNING, as in a job queue      the table
    UPDATE or DELETE without WHERE                  the table
    another search, such as a clean-up              none, because its rows are mostly its own
    INSERT, also with DO NOTHING                    none

The rows of such a search, and the rows that a trigger changes, get their name from the next query
of their table, if there is one: the buckets that it looks up, or else the table.
"""

from collections.abc import Iterable, Sequence
from functools import partial

from pyrqlite._plan.binding.where_terms import own_entries
from pyrqlite._plan.conflicts.conflict_ranges import (
    ConflictRange,
    is_bucket,
    is_of_table,
    partition_range,
)
from pyrqlite._plan.conflicts.predicate import Predicate, TableLayout, layouts_of
from pyrqlite._plan.conflicts.predicate_ranges import match_of, ranges_of
from pyrqlite._plan.plan import WritePlan
from pyrqlite._plan.sandboxing.sandbox_plan import ResultScope, SandboxPlan
from pyrqlite._sql import tree
from pyrqlite._sql.parameters import ParameterSets
from pyrqlite._transaction.log.log_entries import BoundPlan, LoggedStatement, Write
from pyrqlite._transaction.transaction import Transaction
from pyrqlite._transaction.turn_policy import TurnPolicy
from pyrqlite._transaction.workspace.workspace import BeforeFetch, Workspace
from pyrqlite._transport.sans_io import Flow

# A write with more lookups takes no turn.
_MAX_KEYS = 16


def take_turn(
    transaction: Transaction, workspace: Workspace, entry: LoggedStatement, bound_plan: BoundPlan
) -> Flow[BeforeFetch | None]:
    """Wait for a statement's turn before it runs in the sandbox.

    If only the run can tell which rows a write looks up, return the step that waits for them.
    """
    plan = bound_plan.plan
    turn_policy = transaction.turn_policy
    if plan.target is None:
        if turn_policy.turn is not None or turn_policy.unnamed:
            yield from _see(transaction, workspace, _shown_by(entry, bound_plan, turn_policy))
        return None

    if not (plan.is_direct or plan.only_inserts):
        for table in plan.written:
            if table.name != plan.target.name:
                turn_policy.record_unnamed(table.name, (entry.sql, len(transaction.log.writes)))
    if not plan.may_change_rows:
        return None

    # An earlier statement may have fetched the rows, so there may be no fetch to wait for.
    # Most writes are by primary key, and their conflict ranges already name their rows.
    rw_sets = entry.rw_sets
    names = frozenset(filter(is_bucket, rw_sets.read_set & rw_sets.write_set))
    if not names and plan.changed is not None and len(bound_plan.parameter_sets) == 1:
        if row := plan.changed.only_predicate(bound_plan.parameter_sets[0]):
            names = _buckets(plan.changed.layout, [row])

    assert isinstance(entry, Write)
    if not names:
        return partial(_join_lookups, transaction, workspace, entry, plan)
    if len(names) <= _MAX_KEYS:
        yield from _join(transaction, workspace, entry, plan, names)
    return None


def see_new_row(transaction: Transaction, workspace: Workspace) -> Flow[None]:
    """Wait after an upsert has inserted, because its `lastrowid` shows that the row was missing."""
    if (turn := transaction.turn_policy.turn) is not None:
        position = len(transaction.log.writes)
        names = [name for name, (_, index) in list(turn.places.items()) if index == position]
        yield from _see(transaction, workspace, names)


def take_turn_to_split(
    transaction: Transaction, planned: WritePlan, parameter_sets: ParameterSets
) -> Flow[None]:
    """Wait before the query of a split UPDATE or DELETE reads the rows that it will change."""
    node = planned.statement.tree
    schema = planned.schema
    assert schema is not None  # otherwise, the write would not be split
    if len(parameter_sets) != 1 or not isinstance(node, tree.Update | tree.Delete):
        return

    table = node.target.name.folded
    [entry] = own_entries(node, schema)
    match = entry.table and match_of(entry, layouts_of(schema)[table])
    if match and (buckets := match.buckets(parameter_sets[0])):
        names = frozenset[str](map(match.partition.conflict_range, buckets))
    elif node.returning:
        names = frozenset([ConflictRange.whole_table(table)])
    else:
        return

    if len(names) <= _MAX_KEYS:
        turn_policy = transaction.turn_policy
        sql = planned.statement.text
        yield from turn_policy.lock_if_contended(names, sql)
        turn_policy.join(names, (sql, len(transaction.log.writes)))
        yield from turn_policy.see(names)


def _join_lookups(
    transaction: Transaction,
    workspace: Workspace,
    write: Write,
    plan: SandboxPlan,
    lookups: Sequence[Predicate],
) -> Flow[None]:
    """Take a turn at the rows that a write is about to fetch from its own table."""
    target = plan.target
    assert target is not None
    own = [predicate for predicate in lookups if predicate.table == target.name]
    if not 0 < sum(len(predicate.keys) for predicate in own) <= _MAX_KEYS:
        return

    names = _buckets(target, own)
    if not names:
        statement = write.plan.statement
        node = statement.tree
        changes_all = isinstance(node, tree.Update | tree.Delete) and node.where is None
        if not (statement.has_returning or changes_all):
            place = (write.sql, len(transaction.log.writes))
            transaction.turn_policy.record_unnamed(target.name, place)
            return
        names = frozenset([ConflictRange.whole_table(target.name)])
    yield from _join(transaction, workspace, write, plan, names)


def _join(
    transaction: Transaction,
    workspace: Workspace,
    write: Write,
    plan: SandboxPlan,
    names: frozenset[ConflictRange],
) -> Flow[None]:
    """Queue for the rows of a write, and wait if its result depends on them."""
    turn_policy = transaction.turn_policy
    log = transaction.log
    if transaction.session.database.row_queues.locked_runs:
        # If the application has computed the write from a query, it is too late for a lock to help.
        if write.plan.statement.has_returning or not log.read_set.observed_among(names):
            yield from turn_policy.lock_if_contended(names, write.sql)

    turn_policy.join(names, (write.sql, len(log.writes)))
    if plan.shows is ResultScope.ROWS:
        yield from _see(transaction, workspace, names)


def _see(transaction: Transaction, workspace: Workspace, names: Iterable[str]) -> Flow[None]:
    if (yield from transaction.turn_policy.see(names)):
        # Fetched rows may predate the previous turn's commit, and a follower may lack it too.
        workspace.predicates.read_options = None
        workspace.predicates.has_stale_cached_read = True


def _shown_by(query: LoggedStatement, bound_plan: BoundPlan, turn_policy: TurnPolicy) -> set[str]:
    """Return the names of the rows that a query may show. Queue for those that had no name."""
    names = set[str](query.rw_sets.read_set)
    places = [] if turn_policy.turn is None else list(turn_policy.turn.places)
    if len(bound_plan.plan.scans) == 1 and not names.isdisjoint(places):
        return names  # a row is read back by its primary key

    for scan in bound_plan.plan.scans:
        table = scan.layout.name
        row = scan.only_predicate(bound_plan.parameter_sets[0]) if scan.is_partial else None
        looked_up = _buckets(scan.layout, [row]) if row else frozenset()
        if place := turn_policy.unnamed.get(table):
            looked_up = looked_up or frozenset([ConflictRange.whole_table(table)])
            turn_policy.join(looked_up, place)
        names |= looked_up

        # Only another bucket of the same index is sure to hold other rows.
        indexes = set(map(partition_range, looked_up))
        for name in places:
            if is_of_table(name, table) and partition_range(ConflictRange(name)) not in indexes:
                names.add(name)
    return names


def _buckets(layout: TableLayout, lookups: Iterable[Predicate]) -> frozenset[ConflictRange]:
    names: list[ConflictRange] = []
    for predicate in lookups:
        names += filter(is_bucket, ranges_of(layout, predicate, ()))
    return frozenset(names)
