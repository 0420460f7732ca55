"""Lines in the cluster: a table and a full-text index for each day, and a count for each minute."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, Self

import pyrqlite
from pyrqlite import aio

from .query import FOREVER, Query
from .syslog import SEVERITIES, iso, structured_data

# A line as it is stored, in the order of the table's columns. Its key is the time of its arrival, in microseconds,
# times 8, plus its severity. So keys always grow, and a time is a range of keys.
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
# The first lines of one of these two, until they have a number of characters: see `size_of`.
FIRST = """
SELECT id, level, sent, facility, host, app, pid, msgid, data, message FROM (
    SELECT *, total(length(host || app || pid || msgid || data || message))
        OVER (ORDER BY id {order} ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) AS size
    FROM ({lines})
) WHERE size < ? ORDER BY id {order}
"""
MAX_FOUND = 500_000  # characters in the result of a search
# Both return rows of (minute, severity, number of lines).
TALLY = "SELECT minute, severity, n FROM tally WHERE minute BETWEEN ? AND ?"
MATCH_TALLY = """
SELECT rowid / ?, rowid % 8, count(*)
FROM (SELECT rowid FROM word_{day}(?) WHERE rowid BETWEEN ? AND ? ORDER BY rowid DESC LIMIT ?) GROUP BY 1, 2
"""
MAX_COUNTED = 250_000  # matches in a histogram: about 0.25 s
MINUTE = 60_000_000 * 8  # in keys
_BARS = 60
_WIDTHS = [1, 2, 5, 10, 15, 30, 60, 120, 180, 360, 720, 1440]  # in minutes
SEARCH_SECONDS = 20


def day_of(key: int) -> str:
    """Return the day, in UTC, whose tables have the line with this key."""
    return f"{datetime.fromtimestamp(key // 8 // 1_000_000, UTC):%Y%m%d}"


def size_of(row: Row) -> int:
    """Return how many characters of a line come from its sender."""
    return sum(map(len, row[4:]))


class Store:
    """The lines that are stored. Open it with `async with`."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._days: set[str] = set()  # whose tables exist, as far as this process knows

    async def __aenter__(self) -> Self:
        self._writer = await aio.connect(self._url, autocommit=True)
        # Any node may answer a search, so that searches work while the cluster elects a leader.
        self._reader = await aio.connect(
            self._url, autocommit=True, level="none", timeout=SEARCH_SECONDS
        )
        return self

    async def __aexit__(self, *error: object) -> None:
        await self._reader.close()
        await self._writer.close()

    async def add(self, rows: Sequence[Row]) -> None:
        """Store lines of one day, all or none. If they are stored already, do nothing.

        Raises IntegrityError if other lines have their keys.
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
            # The answer to an earlier attempt was lost, or another collector has used the same keys.
            found = await self._writer.execute(
                f"SELECT * FROM line_{day} WHERE id = ?", (first,), level="strong"
            )
            if await found.fetchone() != tuple(rows[0]):
                raise
        except pyrqlite.ProgrammingError:
            self._days.discard(day)  # somebody has dropped the tables
            raise

    async def search(
        self, query: Query, limit: int = 100, before: int = FOREVER * 8, after: int = 0
    ) -> list[dict[str, Any]]:
        """Return the newest lines that match, newest first. `before` and `after` are keys of lines.

        With `after`, they are the ones that follow this line, oldest first.
        If the lines are long, there are fewer than `limit`, although more match.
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
        """Return how many lines match in each span of time: errors, warnings and others.

        Of very many matches only the newest are counted. The histogram then begins with the oldest of these.
        """
        first = query.since * 8
        last = min(query.until, time.time_ns() // 1_000 + 60_000_000) * 8 - 1
        counts: list[Row] = []
        left = MAX_COUNTED
        if query.match is None:
            found = await self._reader.execute(TALLY, (first // MINUTE, last // MINUTE))
            counts = [row for row in found if row[1] in query.severities]
        else:
            for day in reversed(await self.days(first, last)):
                parameters = (MINUTE, query.full_match, first, last, left)
                found = await self._reader.execute(MATCH_TALLY.format(day=day), parameters)
                rows = await found.fetchall()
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
        """Return the days that have lines with keys in this range, oldest first."""
        found = await self._reader.execute(
            "SELECT substr(name, 6) FROM sqlite_schema WHERE type = 'table' AND name GLOB 'line_[0-9]*' ORDER BY 1"
        )
        days = [day for (day,) in found]
        return [day for day in days if day_of(first) <= day <= day_of(last)]

    async def maintain(self, keep: int) -> None:
        """Make the tables of today, and drop all days but the last `keep`, today included."""
        today = datetime.now(UTC).replace(hour=0, minute=0, second=0, microsecond=0)
        oldest = today - timedelta(days=keep - 1)
        # Lines may be written at the same time, and a transaction needs a connection for itself.
        async with aio.connect(self._url, autocommit=True) as connection:
            await connection.executescript(SCHEMA.format(day=f"{today:%Y%m%d}"))
            for day in await self.days():
                if day < f"{oldest:%Y%m%d}":
                    await connection.executescript(f"DROP TABLE word_{day}; DROP TABLE line_{day}")
                    self._days.discard(day)
            minute = int(oldest.timestamp()) // 60
            await connection.execute("DELETE FROM tally WHERE minute < ?", (minute,))


def as_dict(row: Row) -> dict[str, Any]:
    """Return a line as its JSON form. The key is a text, because JavaScript's numbers are too small."""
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
