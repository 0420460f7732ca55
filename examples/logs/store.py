"""Log storage in rqlite: one table and full-text index per day, plus per-minute line counts."""

import time
from collections import Counter
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, Self

import pyrqlite
from pyrqlite import aio

from .query import FOREVER, Query
from .syslog import SEVERITIES, iso, structured_data

# A stored line, in column order. The key is `arrival time in microseconds * 8 + severity`, so keys
# increase over time and a time range maps to a key range.
Row = Sequence[Any]
SCHEMA = """
CREATE TABLE IF NOT EXISTS tally (
    minute INTEGER, severity INTEGER, n INTEGER, PRIMARY KEY (minute, severity)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS line_{day} (
    id INTEGER PRIMARY KEY, level TEXT, sent INTEGER, facility INTEGER, host TEXT, app TEXT, pid TEXT, msgid TEXT,
    data TEXT, message TEXT
);
CREATE VIRTUAL TABLE IF NOT EXISTS word_{day} USING fts5(
    level, host, app, message, content='line_{day}', content_rowid='id', columnsize=0
)
"""
INDEX = """
INSERT INTO word_{day} (rowid, level, host, app, message)
SELECT id, level, host, app, message FROM line_{day} WHERE id BETWEEN ? AND ? ORDER BY id
"""
COUNT = """
INSERT INTO tally (minute, severity, n) VALUES (?, ?, ?)
ON CONFLICT (minute, severity) DO UPDATE SET n = n + excluded.n
"""
LINES = "SELECT * FROM line_{day} WHERE id BETWEEN ? AND ? ORDER BY id {order} LIMIT ?"
MATCHES = """
SELECT line.* FROM word_{day}(?) AS word CROSS JOIN line_{day} AS line ON line.id = word.rowid
WHERE word.rowid BETWEEN ? AND ? ORDER BY word.rowid {order} LIMIT ?
"""
# Truncates the result of LINES or MATCHES once it reaches a character limit (see `size_of`).
FIRST = """
SELECT id, level, sent, facility, host, app, pid, msgid, data, message FROM (
    SELECT *, total(length(host || app || pid || msgid || data || message))
        OVER (ORDER BY id {order} ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) AS size
    FROM ({lines})
) WHERE size < ? ORDER BY id {order}
"""
MAX_FOUND = 500_000  # maximum characters per search result
# Both return rows of (minute, severity, number of lines).
TALLY = "SELECT minute, severity, n FROM tally WHERE minute BETWEEN ? AND ?"
MATCH_TALLY = """
SELECT rowid / ?, rowid % 8, count(*)
FROM (SELECT rowid FROM word_{day}(?) WHERE rowid BETWEEN ? AND ? ORDER BY rowid DESC LIMIT ?) GROUP BY 1, 2
"""
MAX_COUNTED = 250_000  # matches in a histogram: about 0.25 s
MINUTE = 60_000_000 * 8  # the width of one minute's key range
_BARS = 60
_WIDTHS = [1, 2, 5, 10, 15, 30, 60, 120, 180, 360, 720, 1440]  # in minutes
SEARCH_SECONDS = 20


def day_of(key: int) -> str:
    """Return the UTC date of a key as YYYYMMDD, the suffix of that day's table names."""
    return f"{datetime.fromtimestamp(key // 8 // 1_000_000, UTC):%Y%m%d}"


def size_of(row: Row) -> int:
    """Return the total length of a line's sender-supplied text fields, in characters."""
    return sum(map(len, row[4:]))


class Store:
    """Stores and searches log lines. Use it with `async with`."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._days: set[str] = set()  # days whose tables are known to exist

    async def __aenter__(self) -> Self:
        self._writer = await aio.connect(self._url, autocommit=True)
        # Searches can run on any node, so they keep working during a leader election.
        self._reader = await aio.connect(
            self._url, autocommit=True, level="none", timeout=SEARCH_SECONDS
        )
        return self

    async def __aexit__(self, *error: object) -> None:
        await self._reader.close()
        await self._writer.close()

    async def add(self, rows: Sequence[Row]) -> None:
        """Atomically store a batch of lines from a single day. Resending a batch has no effect.

        Raises `IntegrityError` if different lines already use the same keys.
        """
        first, last = rows[0][0], rows[-1][0]
        day = day_of(first)
        counts = Counter((row[0] // MINUTE, row[0] % 8) for row in rows)
        marks = ", ".join("?" * len(rows[0]))
        try:
            if day not in self._days:
                await self._writer.executescript(SCHEMA.format(day=day))
                self._days.add(day)
            async with self._writer.transaction(), self._writer.pipeline():
                await self._writer.executemany(f"INSERT INTO line_{day} VALUES ({marks})", rows)
                await self._writer.execute(INDEX.format(day=day), (first, last))
                await self._writer.executemany(COUNT, [(*key, n) for key, n in counts.items()])
        except pyrqlite.IntegrityError:
            # Either an earlier attempt succeeded and its response was lost, or another collector
            # has used the same keys.
            cursor = await self._writer.execute(
                f"SELECT * FROM line_{day} WHERE id = ?", (first,), level="strong"
            )
            if await cursor.fetchone() != tuple(rows[0]):
                raise
        except pyrqlite.ProgrammingError:
            self._days.discard(day)  # another client has dropped the tables
            raise

    async def search(
        self, query: Query, limit: int = 100, before: int = FOREVER * 8, after: int = 0
    ) -> list[dict[str, Any]]:
        """Return up to `limit` matching lines, newest first.

        `before` and `after` are exclusive key bounds. If `after` is given, return the lines that
        follow that key, oldest first. The result is cut off at about `MAX_FOUND` characters, so a
        short result does not mean that there are no more matches.
        """
        first, last = max(query.since * 8, after + 1), min(query.until * 8, before) - 1
        order = "ASC" if after else "DESC"
        rows: list[Row] = []
        left = MAX_FOUND
        days = await self.days(first, last)
        for day in days if after else reversed(days):
            parameters: list[Any] = [first, last, limit - len(rows), left]
            if query.full_match is None:
                statement = LINES
            else:
                statement = MATCHES
                parameters.insert(0, query.full_match)
            statement = FIRST.format(lines=statement.format(day=day, order=order), order=order)
            rows += await self._reader.execute(statement, parameters)
            left = MAX_FOUND - sum(map(size_of, rows))
            if len(rows) == limit or left <= 0:
                break
        return [as_dict(row) for row in rows]

    async def histogram(self, query: Query) -> dict[str, Any]:
        """Count matching lines per time bucket, split into errors, warnings and other lines.

        A full-text search counts only the newest `MAX_COUNTED` matches. If it reaches that limit,
        the histogram starts at the oldest counted match.
        """
        first = query.since * 8
        last = min(query.until, time.time_ns() // 1_000 + 60_000_000) * 8 - 1
        counts: list[Row] = []
        left = MAX_COUNTED
        if query.match is None:
            cursor = await self._reader.execute(TALLY, (first // MINUTE, last // MINUTE))
            counts = [row for row in cursor if row[1] in query.severities]
        else:
            for day in reversed(await self.days(first, last)):
                parameters = (MINUTE, query.full_match, first, last, left)
                cursor = await self._reader.execute(MATCH_TALLY.format(day=day), parameters)
                rows = await cursor.fetchall()
                counts += rows
                left -= sum(n for _, _, n in rows)
                if not left:
                    break
        end = last // MINUTE + 1
        start = min((minute for minute, _, _ in counts), default=end)
        if left:
            start = max(min(start, end - _BARS), first // MINUTE)
        width = next((width for width in _WIDTHS if (end - start) / width <= _BARS), _WIDTHS[-1])
        start -= start % width
        bars = [[0, 0, 0] for _ in range(start, end, width)]
        for minute, severity, n in counts:
            bars[(minute - start) // width][max(0, min(severity - 3, 2))] += n
        return {
            "start": iso(start * 60_000_000),
            "minutes": width,
            "bars": bars,
            "complete": left > 0,
        }

    async def days(self, first: int = 0, last: int = FOREVER * 8) -> list[str]:
        """Return the stored days that overlap a key range, oldest first."""
        cursor = await self._reader.execute(
            "SELECT substr(name, 6) FROM sqlite_schema WHERE type = 'table' AND name GLOB 'line_[0-9]*' ORDER BY 1"
        )
        days = [day for (day,) in cursor]
        return [day for day in days if day_of(first) <= day <= day_of(last)]

    async def maintain(self, keep: int) -> None:
        """Create today's tables and drop all but the last `keep` days, counting today."""
        today = datetime.now(UTC).replace(hour=0, minute=0, second=0, microsecond=0)
        oldest = today - timedelta(days=keep - 1)
        # Use a separate connection, because the writer may be in a transaction.
        async with aio.connect(self._url, autocommit=True) as connection:
            await connection.executescript(SCHEMA.format(day=f"{today:%Y%m%d}"))
            for day in await self.days():
                if day < f"{oldest:%Y%m%d}":
                    await connection.executescript(f"DROP TABLE word_{day}; DROP TABLE line_{day}")
                    self._days.discard(day)
            minute = int(oldest.timestamp()) // 60
            await connection.execute("DELETE FROM tally WHERE minute < ?", (minute,))


def as_dict(row: Row) -> dict[str, Any]:
    """Convert a row for JSON. The key becomes a string, because JavaScript would round it."""
    id, level, sent, facility, host, app, pid, msgid, data, message = row
    return {
        "id": str(id),
        "arrival": iso(id // 8),
        "timestamp": None if sent is None else iso(sent),
        "severity": SEVERITIES[id % 8],
        "facility": facility,
        "host": host,
        "app": app,
        "pid": pid,
        "msgid": msgid,
        "data": structured_data(data),
        "message": message,
        "parsed": "unparsed" not in level,
    }
