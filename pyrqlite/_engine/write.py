"""Apply writes outside of transactions: one statement, many rows, scripts."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from functools import partial, wraps
from typing import Concatenate, ParamSpec, TypeVar

from pyrqlite._engine.dry_run import dry_run
from pyrqlite._engine.foreign_keys import refuse_actions
from pyrqlite._engine.key_reservation import (
    KeyTakenError,
    detect_taken_key,
    find_unkeyed_insert,
    give_keys,
    prepare_insert,
    with_key,
)
from pyrqlite._engine.prepare import Prepared, PreparedRows, prepare, prepare_rows
from pyrqlite._engine.returning import check_understood, with_blank
from pyrqlite._engine.schema import current_schema, schema_after
from pyrqlite._engine.send_write import NewerError, checked_notes, retry_missing_table, send_write
from pyrqlite._engine.session import CallOptions, Outcome, Session, send_repeatable
from pyrqlite._engine.transaction import versions
from pyrqlite._plan import bulk_insert
from pyrqlite._plan.access import (
    DEFINITION,
    MOST_KEYS,
    UNKNOWN,
    Access,
    FindAccess,
    access_of,
    access_of_many,
)
from pyrqlite._plan.driver_tables import VERSIONS
from pyrqlite._plan.regions import SCHEMA
from pyrqlite._plan.returning import PackedReturning, makes_rowid, pack_returning
from pyrqlite._plan.row_keys import UnkeyedInsert, next_key
from pyrqlite._protocol.endpoints import EXECUTE, EXECUTE_RETURNING, Endpoint
from pyrqlite._protocol.messages import Answer, Item, Result, decode_rows, first_error, item
from pyrqlite._sql.dml import parse_insert
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.parameters import Parameters, apply_templates, bind, checked
from pyrqlite._sql.schema import Schema
from pyrqlite._sql.statement import Statement, StatementKind, parse_once
from pyrqlite._transport.io import Flow
from pyrqlite.errors import NotSupportedError, ProgrammingError
from pyrqlite.types import adapt

P = ParamSpec("P")
T = TypeVar("T")
_MISSING = ("no such column", "has no column named", "no such table")


def _retried(
    attempt: Callable[Concatenate[Session, P], Flow[T]],
) -> Callable[Concatenate[Session, P], Flow[T]]:
    """Run a write again if the cached schema was old, or if another program took the keys of its rows.

    A missing column may just as well be a mistake of the application: then it is run once more only.
    """

    @wraps(attempt)
    def wrapper(session: Session, /, *args: P.args, **kwargs: P.kwargs) -> Flow[T]:
        is_new = False
        while True:
            try:
                return (yield from attempt(session, *args, **kwargs))
            except KeyTakenError:
                session.database.row_keys.clear()
                continue
            except NewerError:
                pass
            except ProgrammingError as error:
                is_known = session.database.schema_cache.schema is not None
                if is_new or not is_known or not any(text in str(error) for text in _MISSING):
                    raise
            session.database.expire_schema()
            is_new = True

    return wrapper


@_retried
def write(
    session: Session, statement: Statement, parameters: Parameters | None, options: CallOptions
) -> Flow[Outcome]:
    """Apply an INSERT, REPLACE, UPDATE or DELETE outside of a transaction."""
    schema = yield from current_schema(session)
    insert = find_unkeyed_insert(statement, schema)
    if insert is not None:
        values = statement.placeholders.arrange(parameters)
        # A subquery finds the key of a single row, if the server allows one.
        allows_subquery = (
            statement.returning is None
            or session.database.capabilities.has_returning_with_subqueries
        )
        if len(insert.numbers) > 1 or not allows_subquery:
            keyed = yield from give_keys(session, insert, [values])
            if keyed is not None:
                with detect_taken_key(keyed):
                    prepared = yield from prepare(
                        session, keyed.statement, keyed.values[0], options, schema
                    )
                    return (yield from write_prepared(session, prepared, options))
        elif insert.takes(values):
            prepared = yield from prepare_insert(session, insert, values, options, schema)
            return (yield from write_prepared(session, prepared, options))
    prepared = yield from prepare(session, statement, parameters, options, schema)
    return (yield from write_prepared(session, prepared, options))


def write_prepared(session: Session, prepared: Prepared, options: CallOptions) -> Flow[Outcome]:
    """Send one statement that changes data or schema, and return its result."""
    statement, schema, database = prepared.statement, prepared.schema, session.database
    if statement.verb == "VACUUM":
        yield from retry_missing_table(session, VERSIONS, lambda: _vacuum(session, statement.text))
        return Outcome()
    text, endpoint, packed = statement.text, EXECUTE, None
    returns = statement.returning is not None and not options.queue
    if returns:
        text, packed = yield from returning_text(session, prepared, options)
        endpoint = EXECUTE_RETURNING
    access = DEFINITION  # maintenance and a PRAGMA do not depend on the schema
    if statement.kind is StatementKind.WRITE:
        access = access_of(prepared.completed, prepared.given, schema)
    has_rowid = not returns and makes_rowid(statement, schema)
    items = [item(text, prepared.values)]
    answer = yield from _send(
        session,
        items,
        options,
        access,
        schema,
        endpoint,
        begins_with_write=statement.kind is StatementKind.WRITE,
        makes_rowid=has_rowid,
    )
    if options.queue:
        return Outcome()
    result = answer.results[0].check()
    outcome = returned(result, packed) if returns else counts(statement, result, has_rowid)
    if statement.kind is StatementKind.DEFINITION:
        database.expire_schema()
    session.state.note(outcome)
    return outcome


def _vacuum(session: Session, text: str) -> Flow[None]:
    """Send a VACUUM, which cannot be part of a transaction, and may give rows another rowid."""
    note = versions.check_and_note(
        UNKNOWN.write_set, {}, session.database.clock.next(), waits=False
    )
    answer = yield from send_repeatable(session, [text, note])
    session.database.note_write(None)
    check_all(answer.results)


def counts(statement: Statement, result: Result, has_rowid: bool) -> Outcome:
    """Return the counts of a write, without those that the server remembers of earlier ones."""
    if statement.kind is not StatementKind.WRITE:
        return Outcome()
    lastrowid = (result.last_insert_id or 0) if has_rowid and result.rows_affected else None
    return Outcome(rowcount=result.rows_affected, lastrowid=lastrowid)


def returning_text(
    session: Session, prepared: Prepared, options: CallOptions
) -> Flow[tuple[str, PackedReturning | None]]:
    """Return the text to send for a statement with RETURNING, and how to unpack its rows; None if they are plain.

    Raises NotSupportedError if the server would lose the rows.
    """
    statement, schema = prepared.statement, prepared.schema
    packed = pack_returning(statement, schema)
    if packed is None:
        text = with_blank(statement)
    elif session.database.capabilities.has_exact_json_reals:
        text = packed.text
    else:
        text = packed.text_with_long_reals
    yield from check_understood(session, prepared, text, options)
    return text, packed


def returned(result: Result, packed: PackedReturning | None) -> Outcome:
    """Return the rows of a RETURNING."""
    if result.columns is None:
        raise NotSupportedError(
            "the statement was applied, but this server does not show the rows of its RETURNING: "
            "read them by a SELECT"
        )
    if packed is None:
        columns = list(zip(result.columns, result.types, strict=True))
        return Outcome(columns, decode_rows(result), len(result.values))
    rows, lastrowid = packed.rows(result.values)
    return Outcome(list(packed.columns), rows, len(rows), lastrowid)


@_retried
def write_many(
    session: Session, statement: Statement, rows: list[Parameters], options: CallOptions
) -> Flow[Outcome]:
    """Apply one statement for each of many rows: all of them, or none if one fails."""
    schema = yield from current_schema(session)
    insert = find_unkeyed_insert(statement, schema)
    keyed = unkeyed = None
    if insert is not None and rows:
        values = statement.placeholders.arrange_all(rows)
        if insert.numbers == [insert.given + 1]:
            statement, rows = with_key(insert.statement, insert.given + 1, "NULL"), [*values]
            unkeyed = insert
        else:
            keyed = yield from give_keys(session, insert, values)
            if keyed is not None:
                statement, rows = keyed.statement, [*keyed.values]
    prepared = prepare_rows(session, statement, rows, options, schema)
    items = None if options.queue else packed_items(session, prepared, unkeyed)
    if items is None and unkeyed is not None:
        statement = with_key(unkeyed.statement, unkeyed.given + 1, next_key(unkeyed.table))
        prepared = prepare_rows(session, statement, rows, options, schema)
    items = items or listed_items(session, prepared)
    if not items:
        return Outcome(rowcount=0)
    access = access_of_rows(prepared)(prepared.schema)
    with detect_taken_key(keyed):
        answer = yield from _send(session, items, options, access, schema, begins_with_write=True)
        if options.queue:
            return Outcome()
        check_all(answer.results)
    outcome = Outcome(rowcount=sum(result.rows_affected for result in answer.results))
    session.state.note(outcome)
    return outcome


def packed_items(
    session: Session, prepared: PreparedRows, unkeyed: UnkeyedInsert | None = None
) -> list[Item] | None:
    """Return a few packed statements for many rows; None if they would not mean the same.

    If SQLite makes the keys of an `unkeyed` INSERT, its row has NULL for the key.
    """
    statement, rows, limit = prepared.statement, prepared.rows, session.options.max_request_bytes
    how = bulk_insert.packable(statement)
    if how is None:
        return None
    is_exact = session.database.capabilities.has_exact_json_reals
    pack = partial(bulk_insert.pack, how, statement, rows, adapt, limit=limit, packs_reals=is_exact)
    try:
        if unkeyed is None:
            return [*pack()]
        first_key = unkeyed.place, next_key(unkeyed.table)
        return [*pack(first_key=first_key, skips_rows=unkeyed.may_skip_rows)]
    except bulk_insert.NotPackable:
        return None


def access_of_rows(prepared: PreparedRows) -> FindAccess:
    """Return a function that finds the names of what is read and written for these rows."""
    statement = prepared.statement
    rows = None
    if len(prepared.rows) <= MOST_KEYS:
        rows = [
            [checked(value, adapt) for value in statement.placeholders.arrange(row)]
            for row in prepared.rows
        ]
    return partial(access_of_many, statement, rows)


def check_all(results: Sequence[Result]) -> None:
    """Raise the error of the first statement that failed, if one did."""
    error = first_error(results)
    if error is not None:
        raise error


def listed_items(session: Session, prepared: PreparedRows) -> list[Item]:
    """Return one statement for each row, without a RETURNING: nobody sees its rows."""
    items: list[Item] = []
    statement, size, limit = prepared.statement, 0, session.options.max_request_bytes
    sent = statement
    if statement.returning and statement.find("ORDER", "LIMIT", start=statement.returning) is None:
        sent = parse_once(statement.without_returning)
    for row in prepared.rows:
        bound = bind(statement.placeholders.arrange(row), adapt)
        text = apply_templates(sent.text, sent.placeholders, bound.templates)
        items.append(item(text, bound.values))
        size += len(statement.text) + sum(
            len(value) if isinstance(value, (str, bytes)) else 8 for value in bound.values
        )
        if size > limit:
            raise bulk_insert.too_large(limit)
    return items


def write_script(
    session: Session,
    statements: Sequence[Statement],
    options: CallOptions,
    without_actions: Collection[int] = (),
) -> Flow[Outcome]:
    """Apply all statements of a script, or none if one fails.

    `without_actions` are the indexes of those for which foreign keys must not change rows.
    """
    items: list[Item] = []
    defined: set[str] = set()
    schema: Schema | None = None

    def is_true(query: str) -> Flow[bool]:
        results = (yield from dry_run(session, [*items, query])).results
        return bool(results[-1].check().values[0][0])

    known = (yield from current_schema(session)) if without_actions else None
    for index, statement in enumerate(statements):
        if index in without_actions and known is not None and known.enforces_foreign_keys:
            schema = schema or (yield from schema_after(session, items))
            yield from refuse_actions(statement, schema, is_true)
        if statement.kind is StatementKind.DEFINITION:
            defined |= {fold(token.name) for token in statement.tokens}
            schema = None
        insert = parse_insert(statement)
        if insert is not None and insert.table in defined and schema is None:
            readable = yield from current_schema(session)
            schema = readable and (yield from schema_after(session, items))
        prepared = yield from prepare(session, statement, None, options, schema)
        items.append(item(prepared.statement.text, prepared.values))
    if items:
        answer = yield from _send(
            session,
            items,
            options,
            DEFINITION,
            None,
            begins_with_write=statements[0].kind is StatementKind.WRITE,
        )
        check_all(answer.results)
        session.database.expire_schema()
        for statement, result in zip(statements, answer.results, strict=False):
            session.state.note(counts(statement, result, has_rowid=False))
    return Outcome()


def _send(
    session: Session,
    items: list[Item],
    options: CallOptions,
    access: Access,
    schema: Schema | None,
    endpoint: Endpoint = EXECUTE,
    *,
    begins_with_write: bool,
    makes_rowid: bool = False,
) -> Flow[Answer]:
    if not options.freeze:
        endpoint = endpoint._replace(is_rewritten=True)
    if options.queue:
        endpoint = endpoint._replace(is_queued=True, waits=bool(options.wait))
    time = session.database.schema_cache.time_of(schema)
    relies_on_schema = schema is not None and SCHEMA not in access.write_set
    observed = {SCHEMA: time} if relies_on_schema and not options.queue else {}
    notes = checked_notes(
        session, access.write_set, observed, access.inserted, waits=not options.queue
    )
    if options.queue:  # it is applied even if its notes fail
        notes.append(versions.note_everything_if_newer(time))
    return send_write(
        session,
        items,
        endpoint,
        options.timeout,
        notes,
        begins_with_write=begins_with_write,
        makes_rowid=makes_rowid,
    )


def invalidate_transactions(session: Session, timeout: float | None) -> Flow[None]:
    """Let open transactions validate all that they have read, since everything may have changed."""
    if (yield from current_schema(session)) is not None:
        yield from retry_missing_table(session, VERSIONS, lambda: _note_all(session, timeout))


def _note_all(session: Session, timeout: float | None) -> Flow[None]:
    notes = checked_notes(session, DEFINITION.write_set, {})
    answer = yield from send_write(
        session, [versions.TAKE_LOCK], EXECUTE, timeout, notes, begins_with_write=True
    )
    check_all(answer.results)
