"""Create the system tables that a request needs, before it is sent or after it has missed one."""

from collections.abc import Callable, Iterable, Sequence
from functools import partial

from pyrqlite._database.delivery import database_name, node_statistics
from pyrqlite._database.delivery.idempotent_write import IdempotentWrite
from pyrqlite._database.delivery.send import (
    coalesce_identical,
    send_repeatable,
)
from pyrqlite._database.delivery.wiped_node import create_unless_wiped
from pyrqlite._database.state.session import Session
from pyrqlite._database.system_tables import version_table
from pyrqlite._database.system_tables.idempotency_keys import (
    renewal,
)
from pyrqlite._plan.binding.system_table_names import (
    GENERATION,
    IDEMPOTENCY_KEYS,
    QUEUE,
    ROW_KEYS,
    STATISTICS,
    VERSIONS,
    create,
)
from pyrqlite._plan.determinism.row_order.statistics_use import StatisticsUse
from pyrqlite._protocol.endpoints import EXECUTE, Endpoint
from pyrqlite._protocol.error_mapping import without_values
from pyrqlite._protocol.messages import BatchResult, WireResult, WireStatement
from pyrqlite._runtime import cache_clock
from pyrqlite._transport.sans_io import Flow
from pyrqlite.errors import (
    OperationalError,
    OutcomeUnknownError,
    ProgrammingError,
)


def prepare_tables(session: Session, is_queued: bool) -> Flow[bool]:
    """Set up the system tables for a write. Return whether a request to create them was sent.

    For an ordinary write, this also renews the idempotency key generation. For a queued write, it
    stores and checks the database name.
    """
    database = session.database
    if not is_queued:
        is_renewal = database.idempotency_keys.generation > 0 or database.has_table(GENERATION)
        yield from create_write_tables(session, changes_schema=not is_renewal)
        return True

    # Queued writes fail silently, so check their preconditions in advance.
    schema = database.schema_cache.schema
    lacks_table = schema is not None and not schema.tables.keys() >= {VERSIONS, STATISTICS}
    if lacks_table:
        yield from create_write_tables(session)
    yield from _record_name(session)
    return lacks_table


def _record_name(session: Session) -> Flow[None]:
    """Store and check the database name before a queued write.

    This needs a separate request, because a failed check could not abort a queued write.
    """
    name = session.options.name
    recorded = session.database.recorded_names
    if name is not None and recorded.get(name, 0.0) <= cache_clock.now():
        batch_result = yield from send_with_version_table(session, database_name.record(session))
        database_name.raise_other_name(session, batch_result.results)
        batch_result.results[-1].check()
        recorded[name] = cache_clock.now() + database_name.TRUSTED_SECONDS


def _create_tables(
    session: Session, tables: Iterable[str], then: Sequence[WireStatement] = ()
) -> Flow[BatchResult]:
    """Create the version table and the system tables named in `tables`.

    The statements in `then` run afterwards in the same request. The request is resent if its
    response is lost.
    """
    wire_statements: list[WireStatement] = [create(VERSIONS)]
    clock = session.database.clock
    if clock.latest:  # a version table existed before, so the database may have been replaced
        wire_statements += [version_table.begin(clock.next()), version_table.raise_watermark(clock)]
    wire_statements += [*map(create, tables), *then]

    send = partial(_send_creation, session)
    batch_result = yield from create_unless_wiped(session, wire_statements, send)
    for result in batch_result.results:
        result.check()
    return batch_result


def _send_creation(
    session: Session, endpoint: Endpoint, wire_statements: Sequence[WireStatement]
) -> Flow[BatchResult]:
    # In a new process, many threads may create the tables at the same moment. Their requests differ
    # only in timestamps and a random number, so one request is sent for all of them.
    texts = [sql if isinstance(sql, str) else sql[0] for sql in wire_statements]
    share = coalesce_identical(session, *texts)

    write = IdempotentWrite(session, session.options.timeout)
    try:
        return (yield from write.send_statements(endpoint, wire_statements, share))
    except OutcomeUnknownError as error:
        raise OperationalError(
            "the driver could not create its tables, and the write was not sent. Run "
            f"`pyrqlite check` if this persists. Cause: {write.causes}"
        ) from error


def send_with_version_table(
    session: Session, wire_statements: Sequence[WireStatement], endpoint: Endpoint = EXECUTE
) -> Flow[BatchResult]:
    """Send idempotent writes, the first of which needs the version table. Create it if necessary."""
    batch_result = yield from send_repeatable(session, wire_statements, endpoint)
    if not lacks_version_table(batch_result.results[0]):
        return batch_result

    yield from _create_tables(session, ())
    return (yield from send_repeatable(session, wire_statements, endpoint))


def create_write_tables(
    session: Session, *, changes_schema: bool = True, with_queue: bool = False
) -> Flow[None]:
    """Create the system tables that writes need, and fetch the idempotency key generation."""
    database = session.database
    tables = [ROW_KEYS] if database.has_table(ROW_KEYS) else []
    if not session.options.is_embedded:
        tables.append(STATISTICS)
    if with_queue:
        tables.append(QUEUE)

    if session.options.exactly_once:
        renew = renewal(database.clock.wall.leader_bound())
        batch_result = yield from _create_tables(
            session, [*tables, IDEMPOTENCY_KEYS, GENERATION], renew
        )
        database.idempotency_keys.set_generation(batch_result.results[-1].last_insert_id or 0)
    else:
        yield from _create_tables(session, tables)

    if changes_schema:
        database.expire_schema()


def share_statistics(session: Session, use: StatisticsUse) -> Flow[None]:
    """Adopt the leader's statistics, unless all nodes have them. A request would undo them."""
    cache = session.database.schema_cache
    is_unknown = cache.are_statistics_shared is None
    if cache.are_statistics_shared or (is_unknown and use is StatisticsUse.NONE):
        return

    wire_statements = yield from node_statistics.adoption(session)
    if wire_statements:
        yield from _create_tables(session, (), wire_statements)
        session.database.created_tables.add(STATISTICS)
        cache.expire()
    cache.are_statistics_shared = True


def lacks_system_table(result: WireResult) -> bool:
    """Return whether a statement has missed the version table or the reserved key table."""
    return lacks_version_table(result) or result.error == f"no such table: {ROW_KEYS}"


def lacks_version_table(result: WireResult) -> bool:
    """Return whether a statement has failed because the version table is missing."""
    return result.error == f"no such table: {VERSIONS}"


def retry_missing_table[T](session: Session, table: str, attempt: Callable[[], Flow[T]]) -> Flow[T]:
    """Run `attempt`. If the system table `table` is missing, create it and retry once."""
    try:
        return (yield from attempt())
    except ProgrammingError as error:
        if f"no such table: {table}" not in without_values(str(error)):
            raise

    yield from _create_tables(session, [table])
    session.database.expire_schema()
    session.database.created_tables.add(table)
    return (yield from attempt())
