"""Turn the change log into a stream of `Change` objects.

Changed rows are emitted in log order. A reset is followed by all rows of its table, and earlier
changes to that table are skipped. Each change carries the position from which a feed resumes with
the next change.
"""

import base64
import json
import zlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby
from operator import itemgetter
from typing import Any, Literal, NamedTuple

from pyrqlite._database.delivery.exactly_once import MAX_PREPARATIONS
from pyrqlite._database.schema_loader import renewed_schema
from pyrqlite._database.state.session import Session
from pyrqlite._database.system_tables.capture_triggers import (
    LoggedTable,
    has_log,
    logged_table,
    logged_tables,
)
from pyrqlite._feed.enable_tracking import track
from pyrqlite._feed.initial_snapshot import in_copy_order, parents_first, read_copy
from pyrqlite._feed.log_reader import (
    Anchor,
    LogPage,
    LogPosition,
    LogReader,
    NeedsReloadError,
    Subset,
    read_end,
    skip_trimmed,
)
from pyrqlite._sql.identifiers import fold
from pyrqlite._sql.schema import Schema, Table
from pyrqlite._transport.sans_io import Flow, Sleep
from pyrqlite.errors import (
    AccessDeniedError,
    NotSupportedError,
    OperationalError,
    PositionLostError,
    ProgrammingError,
)
from pyrqlite.row import Row
from pyrqlite.types import Value

# Retry delays in seconds. A read-only user cannot refresh the triggers after DDL, and waits for the
# client that ran the DDL to refresh them.
_RENEWAL_DELAYS = (0.1, 0.4, 1.5, 3.0)
# A special position that starts at the end of the log and skips existing rows.
NOW = "now"

_FORMAT = "1"


@dataclass(frozen=True, slots=True)
class Change:
    """A change feed event: the latest state of a row, or a table reset."""

    #: The table name, as spelled in the schema.
    table: str
    #: The primary key values, or the rowid if the table has no primary key. Empty for a reset.
    key: tuple[Any, ...]
    #: The row's stored values. None for a deleted row or a reset.
    row: Row | None
    #: If true, discard your copy of this table. The feed sends the table's current rows next.
    is_reset: bool
    #: The resume token. Save it after handling this change, and pass it as `after` to resume.
    position: str


class _ChangeEntry(NamedTuple):
    """A change without its position."""

    table: str
    key: tuple[Any, ...] = ()
    row: Row | None = None

    def at(self, position: FeedPosition) -> Change:
        return Change(
            self.table, self.key, self.row, is_reset=not self.key, position=position.text()
        )


class _FeedTable:
    """The keys and columns that the feed fetches from a table, including generated columns."""

    def __init__(self, table: Table) -> None:
        self.name = table.name
        self.column_names = tuple(column.name for column in table.columns)
        self.has_key = bool(table.primary_key)

        order = in_copy_order(table)
        rowid = tuple(name for name in order.key if name not in self.column_names)
        self.is_copied_by_rowid = bool(rowid)

        columns = self.column_names + rowid
        self.logged = logged_table(table)._replace(columns=columns)
        self.order = order._replace(columns=columns)

        is_never_null = all(column.not_null for column in table.primary_key)
        self.has_nullable_key = not (is_never_null or table.without_rowid or table.rowid_column)

    def shared_key_error(self) -> NotSupportedError:
        return NotSupportedError(
            f"several rows of {self.name} have the same primary key, because it contains NULL, so "
            "the feed cannot tell them apart. Give them distinct keys and resume the feed, or "
            "leave this table out of `tables`"
        )

    def entry(self, values: tuple[Any, ...]) -> _ChangeEntry:
        row = Row(self, values[: len(self.column_names)])
        return _ChangeEntry(self.name, _key_in(values, self.logged), row)


def _key_in(values: tuple[Any, ...], table: LoggedTable) -> tuple[Any, ...]:
    return tuple([values[table.columns.index(name)] for name in table.key])


class FeedReader:
    """Reads a feed in batches. A failed or interrupted read can be retried without a gap."""

    def __init__(self, after: str | None, tables: Sequence[str] | None) -> None:
        self._names: tuple[str, ...] | None = None
        if tables is not None:
            self._names = tuple(dict.fromkeys(map(fold, tables)))

        self._tables: dict[str, _FeedTable] = {}
        # None whenever the schema needs to be loaded.
        self._log: LogReader | None = None
        # The `seq` of the latest reset that the loaded schema accounts for.
        self._known_reset = 0

        self.begins_now = after == NOW
        self.position: FeedPosition | None = None
        if after is not None and not self.begins_now:
            self.position = self._resume_from(FeedPosition.parse(after))

    def _resume_from(self, position: FeedPosition) -> FeedPosition:
        previous = position.tables
        names = self._names
        if previous is not None and (names is None or not set(names).issubset(previous)):
            raise PositionLostError(
                f"this position comes from a feed that follows only {', '.join(previous)} and cannot "
                "be used for other tables. Pass the same tables, or start a new feed without a "
                "position"
            )

        if set(previous or ()) == set(names or ()):
            return position._replace(tables=names)
        return position._replace(tables=names, anchor=None)

    def begin(self, session: Session) -> Flow[None]:
        """Start tracking the tables of a new feed, and choose its start position.

        Calling this is optional, because the first `read` does the same.
        """
        self.position, self._log = yield from self._follow_schema(session)

    def read(self, session: Session) -> Flow[tuple[list[Change], bool]]:
        """Return the next batch, which may be empty, and whether the feed has caught up."""
        for _ in range(MAX_PREPARATIONS):
            try:
                if self._log is None or self.position is None:
                    self.position, self._log = yield from self._follow_schema(session)

                position = self.position
                if position.copy is None and position.may_be_renumbered:
                    position = position._replace(
                        copy=_CopyProgress("", "without key"), may_be_renumbered=False, handled=0
                    )

                if position.copy is None:
                    page = yield from self._log.read_page(
                        session, position.log, subset=position.subset
                    )
                    changes, self.position = self._changes_in(page, position)
                    has_more = self.position.copy is not None or self.position.log != page.position
                    return changes, page.is_end and not has_more

                changes, self.position = yield from self._copy(session, position, position.copy)
                return changes, False
            except NeedsReloadError:
                self._log = None
            except PositionLostError:
                if not (yield from self._skip_other_tables(session)):
                    raise
                return [], False

        raise OperationalError("the schema changes too often to read the feed: try again later")

    def _skip_other_tables(self, session: Session) -> Flow[bool]:
        """Try to move the position past trimmed log entries, and return whether it moved.

        This is possible only if none of those entries concerns a table that the feed follows.
        """
        position = self.position
        if position is None or position.subset is None:
            return False

        log = yield from skip_trimmed(session, position.log, position.subset)
        if log is None:
            return False

        self.position = position._replace(log=log)
        return True

    def _follow_schema(self, session: Session) -> Flow[tuple[FeedPosition, LogReader]]:
        """Reload the schema, and return the feed's position and a log reader for that schema.

        For a new feed, also start tracking its tables and choose its start position.
        """
        schema = yield from _schema_with_triggers(session)

        position = self.position
        if position is None:
            for name in self._names or ():
                if name not in logged_tables(schema):
                    schema = yield from track(session, name)
            if not has_log(schema):
                raise ProgrammingError(
                    "no table is tracked: specify the tables to follow, or track all tables with "
                    "`admin.track()` or `pyrqlite track`"
                )

            end, anchor = yield from read_end(session, schema.version, self._names)
            copy = None if self.begins_now else _CopyProgress("", "all")
            position = FeedPosition(end, self._names, copy, anchor=anchor)

        logged = logged_tables(schema)
        for name in self._names or ():
            if name in schema.tables and name not in logged:
                raise PositionLostError(
                    f"{name} is not tracked any more, so its changes are missing. Start a new "
                    "feed without a position"
                )

        names = self._names or parents_first(schema, logged)
        self._tables = {name: _FeedTable(schema.tables[name]) for name in names if name in logged}

        if position.log.schema_version != schema.version:
            copy = position.copy
            if copy and copy.table in self._tables and self._tables[copy.table].is_copied_by_rowid:
                copy = copy._replace(after=None)
            log = position.log._replace(schema_version=schema.version)
            position = FeedPosition(
                log, self._names, copy, may_be_renumbered=True, anchor=position.anchor
            )

        reader = LogReader({name: table.logged for name, table in self._tables.items()})
        return position, reader

    def _check_resets(self, resets: Mapping[str, int]) -> None:
        """Raise NeedsReloadError if `resets` includes a table reset that has not been seen before.

        The reset may come from a restore, which can change the schema but not the schema version.
        """
        last = max(resets.values(), default=0)
        if last > self._known_reset:
            self._known_reset = last
            raise NeedsReloadError

    def _changes_in(self, page: LogPage, before: FeedPosition) -> tuple[list[Change], FeedPosition]:
        """Return a page's changes up to its first reset, and the position after them."""
        self._check_resets(page.resets)

        resets = sorted(
            (seq, name)
            for name, seq in page.resets.items()
            if self._names is None or fold(name) in self._names
        )
        reset_tables = {fold(name) for _, name in resets}

        stop = page.position.seq
        if resets:
            stop = min(stop, resets[0][0])

        # One log entry can produce several changes, and the first `before.handled` of them were
        # already delivered. Skipping them is safe: if their rows have changed since, a later log
        # entry emits them all again.
        first_unhandled = (before.log.seq, before.handled)
        entries = []
        for name in page.changes.keys() - reset_tables:
            for seq, group in groupby(self._entries(page, name), itemgetter(0)):
                for number, (_, entry) in enumerate(group):
                    if seq <= stop and (seq - 1, number) >= first_unhandled:
                        entries.append((seq, number, entry))
        entries.sort()

        def at(seq: int, handled: int = 0) -> FeedPosition:
            return before._replace(
                log=page.position._replace(seq=seq), handled=handled, anchor=page.anchor
            )

        after = at(stop)
        if resets and resets[0][0] == stop:
            name = resets[0][1]
            entries.append((stop, 0, _ChangeEntry(name)))
            table = self._tables.get(fold(name))
            if table is not None and table.name == name:
                after = after._replace(copy=_CopyProgress(fold(name), "one", ()))

        # Each change carries the position just before the next change.
        positions = [at(seq - 1, number) for seq, number, _ in entries[1:]]
        positions.append(after)

        changes = []
        for (_, _, entry), position in zip(entries, positions, strict=False):
            changes.append(entry.at(position))
        return changes, after

    def _entries(self, page: LogPage, name: str) -> Iterator[tuple[int, _ChangeEntry]]:
        table = self._tables[name]
        changes = page.changes[name]
        if len({change.seq for change in changes}) < len(changes):  # a key has matched two rows
            raise table.shared_key_error()

        for seq, key, values in changes:
            entry = None if values is None else table.entry(values)
            if entry is None or entry.key != key:
                # Emit a deletion if the row is gone, or if its key is no longer identical to the
                # logged key. For example, a NOCASE key may have changed from 'a' to 'A'.
                yield seq, _ChangeEntry(table.name, key)
            if entry is not None:
                yield seq, entry

    def _copy(
        self, session: Session, before: FeedPosition, copy: _CopyProgress
    ) -> Flow[tuple[list[Change], FeedPosition]]:
        """Return the next rows of the tables that are being copied, and the position after them."""
        names = self._to_copy(copy)
        if copy != copy.with_done(names[: copy.done]):
            # The table order changed, so resuming could skip a table.
            copy = _CopyProgress("", copy.which)
        if copy.done == len(names):
            return [], before._replace(copy=None)

        name = names[copy.done]
        table = self._tables[name]
        after = copy.after if name == copy.table else None

        nullable = table.logged if table.has_nullable_key else None
        head, rows, is_end, has_shared_key = yield from read_copy(
            session, before.log, table.order, after or (), before.subset, nullable
        )
        self._check_resets(head.resets)
        log = head.end._replace(seq=before.log.seq)

        def at(key: tuple[Any, ...] | None, state: _CopyProgress = copy) -> FeedPosition:
            return before._replace(
                log=log, copy=state._replace(table=name, after=key), anchor=head.anchor
            )

        following = at(None, copy.with_done(names[: copy.done + 1]))
        if name in map(fold, head.resets):  # the table will be copied when its reset is reached
            return [], following
        if has_shared_key:
            raise table.shared_key_error()

        changes = []
        if after is None:
            reset = _ChangeEntry(table.name)
            changes.append(reset.at(at(())))
        for row in rows:
            position = at(_key_in(row, table.order))
            changes.append(table.entry(row).at(position))

        if is_end:
            return changes, following
        return changes, at(_key_in(rows[-1], table.order))

    def _to_copy(self, copy: _CopyProgress) -> list[str]:
        if copy.which == "one":
            return [copy.table] if copy.table in self._tables else []
        if copy.which == "all":
            return list(self._tables)
        return [name for name, table in self._tables.items() if not table.has_key]


def _schema_with_triggers(session: Session) -> Flow[Schema]:
    """Load the schema, and renew any outdated capture triggers.

    The load uses level `linearizable`, which adds no Raft entry, because an application may open a
    new feed for every poll. A read-only user waits briefly for another client to renew the
    triggers.
    """
    for delay in _RENEWAL_DELAYS:
        try:
            return (yield from renewed_schema(session))
        except AccessDeniedError as error:
            if error.permission != "execute":
                raise
        yield Sleep(delay)
    return (yield from renewed_schema(session))


class _CopyProgress(NamedTuple):
    """A feed's progress in copying whole tables.

    The feed finishes these copies before it continues reading the change log.
    """

    # The case-folded name of the table being copied.
    table: str
    which: Literal["one", "all", "without key"]
    # The key of the last row emitted. None before the table's reset is emitted, and empty
    # immediately afterwards.
    after: tuple[Value, ...] | None = None
    # The number of completed tables, and a digest of their names that detects a changed copy order.
    done: int = 0
    digest: int = 0

    def with_done(self, names: Sequence[str]) -> _CopyProgress:
        """Return a new `_CopyProgress` in which the tables in `names` are marked as fully copied."""
        text = "\0".join(sorted(names))
        return self._replace(done=len(names), digest=zlib.crc32(text.encode()))


class FeedPosition(NamedTuple):
    """The state needed to resume a feed.

    A position includes the progress of the initial snapshot, so a restarted feed need not re-read whole
    tables.
    """

    log: LogPosition
    # The case-folded names of the followed tables, or None for all tables.
    tables: tuple[str, ...] | None
    copy: _CopyProgress | None = None
    # Set when the schema version changes. The cause may have been a VACUUM, which can change the
    # rowids in tables without a primary key.
    may_be_renumbered: bool = False
    # The number of changes already delivered from the next log entry, which can produce several.
    handled: int = 0
    anchor: Anchor | None = None

    @property
    def subset(self) -> Subset | None:
        """The followed tables and their anchor, or None if the feed follows all tables."""
        return None if self.tables is None else Subset(self.tables, self.anchor)

    def text(self) -> str:
        """Serialize the position as a URL-safe token."""
        data = json.dumps(self, separators=(",", ":"), default=lambda blob: [blob.hex()]).encode()
        encoded = base64.urlsafe_b64encode(data).decode().rstrip("=")
        return f"{_FORMAT}.{encoded}.{zlib.crc32(data):x}"

    @classmethod
    def parse(cls, text: str) -> FeedPosition:
        """Parse a token produced by `text()`. Raise ProgrammingError if it is invalid."""
        try:
            data = base64.urlsafe_b64decode(text.split(".")[1] + "==")
            log, tables, copy, may_be_renumbered, handled, anchor = json.loads(data)

            if copy is not None:
                table, which, after, done, digest = copy
                if after is not None:
                    after = tuple(map(_value, after))
                copy = _CopyProgress(str(table), which, after, int(done), int(digest))
            if tables is not None:
                tables = tuple(map(str, tables))
            if anchor is not None:
                anchor = Anchor(*map(int, anchor))

            log_position = LogPosition(*map(int, log))
            position = cls(log_position, tables, copy, may_be_renumbered, int(handled), anchor)
        except AttributeError, LookupError, TypeError, ValueError:
            position = None

        # Re-encoding verifies the checksum. A corrupted token could otherwise skip changes.
        if position is None or position.text() != text.strip():
            raise ProgrammingError(
                f"{text!r} is not a valid feed position: pass the `position` of a change, or 'now'"
            )
        return position


def _value(value: object) -> Value:
    if isinstance(value, int | float | str):
        return value

    # A blob is stored as a list that holds one hexadecimal string.
    return bytes.fromhex(*value)  # type: ignore[misc]
