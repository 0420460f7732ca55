"""Compare a query's VM steps on the server and in plain SQLite, at two table sizes.

The driver may add a constant overhead per query and per result row. The overhead must not grow with
the table.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from itertools import count, groupby
from typing import Any, NamedTuple

import apsw

import pyrqlite
from pyrqlite import Connection, quote_name
from tests.integration.driver.costs.database_pair import CountedServer, StepCounter
from tests.support.servers import reset_server
from tests.support.upstream_suites import RecordedQuery

# A transaction also fetches up to 101 keys. Even a third of the small table exceeds that limit.
SIZES = (330, 990)
STEPS_PER_ROW, STEPS_PER_VALUE = 10, 16
STEPS_PER_QUERY = 10_000
# Far less than one step for each additional row of a table.
_NOISE = 100
# Skip queries that need more steps than this in plain SQLite, such as cross joins.
_MAX_STEPS = 300_000

# Maps a row number to the value of a non-unique column.
Spread = Callable[[int], int]
SPREADS: dict[str, Spread] = {"distinct": lambda row: row, "repeated": lambda row: 1 + row % 3}


class Cost(NamedTuple):
    """The VM steps for one query, execution mode and table size."""

    plain: int
    sent: int
    for_rows: int  # the overhead allowed for the result rows
    statements: list[tuple[str, int]]  # the most expensive statements on the server

    @property
    def excess(self) -> int:
        return self.sent - self.plain - self.for_rows


class Comparison(NamedTuple):
    query: RecordedQuery
    mode: str
    small: Cost
    large: Cost

    @property
    def is_within_bound(self) -> bool:
        # Beating plain SQLite is fine, even if the advantage shrinks on the larger table.
        constant = max(self.small.excess, 0) + _NOISE
        return self.large.excess <= min(constant, STEPS_PER_QUERY)


def compare(
    server: CountedServer, queries: Sequence[RecordedQuery], spread: Spread
) -> list[Comparison]:
    """Measure each query in each execution mode.

    Consecutive queries with the same schema share their tables.
    """
    found = []
    for schema, group in groupby(queries, lambda query: query.schema):
        same = list(group)
        small, large = (dict(_costs(server, schema, same, size, spread)) for size in SIZES)
        found += [Comparison(*key, small[key], large[key]) for key in large if key in small]
    return found


def _costs(
    server: CountedServer,
    schema: Sequence[str],
    queries: list[RecordedQuery],
    size: int,
    spread: Spread,
) -> Iterator[tuple[tuple[RecordedQuery, str], Cost]]:
    with closing(apsw.Connection(":memory:")) as plain:
        tables = _create(plain, schema, size, spread)
        reset_server(server.url, plain.serialize("main"))
        counter = StepCounter()
        with (
            closing(pyrqlite.connect(server.url, autocommit=True)) as client,
            closing(pyrqlite.connect(server.url, autocommit=True)) as other,
        ):
            for query in queries:
                if (result := _run_plain(plain, counter, query)) is None:
                    continue
                steps, rows = result
                for_rows = sum(STEPS_PER_ROW + STEPS_PER_VALUE * len(row) for row in rows)
                for mode, sent in _run_in_each_mode(query, server.counter, client, other, tables):
                    statements = server.counter.by_statement.most_common(3)
                    yield (query, mode), Cost(steps, sent, for_rows, statements)


def _run_plain(
    plain: apsw.Connection, counter: StepCounter, query: RecordedQuery
) -> tuple[int, list[Any]] | None:
    """Return the steps and the rows; None if the query takes too long, or fails with these tables."""
    rows: list[Any] = []
    steps = count(0, 1000)
    plain.set_progress_handler(lambda: next(steps) > _MAX_STEPS, 1000)
    try:
        plain.execute(query.sql, query.values).fetchall()
    except apsw.InterruptError, apsw.SQLError:
        return None
    finally:
        plain.set_progress_handler(None)
    counter.watch(plain)
    try:
        return counter.steps(lambda: rows.extend(plain.execute(query.sql, query.values))), rows
    finally:
        plain.set_progress_handler(None, id="steps")


def _run_in_each_mode(
    query: RecordedQuery,
    counter: StepCounter,
    client: Connection,
    other: Connection,
    tables: list[str],
) -> Iterator[tuple[str, int]]:
    """Yield the name of each execution mode and the server's VM steps."""

    def read() -> None:
        client.execute(query.sql, query.values).fetchall()

    client.execute("REPLACE INTO written VALUES (1)")
    client.execute("SELECT id FROM written")  # loads the schema
    try:
        read()  # learns the number of columns
    except pyrqlite.ProgrammingError as error:
        if "no such function" in str(error):  # rqlite has fewer functions than apsw
            return
        raise
    yield "autocommit", counter.steps(read)
    yield "stream", counter.steps(lambda: list(client.cursor().stream(query.sql, query.values)))
    client.execute("BEGIN")
    yield "transaction", counter.steps(read)
    client.execute("DELETE FROM written WHERE id = 1")
    for table in tables:  # this changes their versions, so the commit runs the query again
        other.execute(f"DELETE FROM {quote_name(table)} WHERE 0")
    if "random" in query.sql.lower() or "'now'" in query.sql.lower():
        client.rollback()  # it cannot be repeated
    else:
        yield "validation", counter.steps(client.commit)


def _create(plain: apsw.Connection, schema: Sequence[str], size: int, spread: Spread) -> list[str]:
    """Create and fill the tables, and return their names."""
    plain.execute(";".join(schema))
    tables: list[Any] = plain.execute(
        "SELECT name, type FROM pragma_table_list WHERE type IN ('table', 'virtual') AND name NOT GLOB 'sqlite_*'"
    ).fetchall()
    with plain:
        for table, kind in tables:
            columns = _fill(plain, table, size, spread)
            if kind == "table":
                _index(plain, table, columns)
    plain.execute("CREATE TABLE written (id INTEGER PRIMARY KEY)")
    return [table for table, _ in tables]


def _fill(plain: apsw.Connection, table: str, size: int, spread: Spread) -> list[str]:
    """Fill a table with small numbers, so that joins match. Return the column names."""
    columns: list[Any] = plain.execute(
        "SELECT name, type = 'BLOB', pk OR name IN (SELECT ifnull(c.name, t.name) FROM pragma_index_list(?1) i,"
        ' pragma_index_info(i.name) c WHERE i."unique") FROM pragma_table_info(?1) t',
        (table,),
    ).fetchall()
    marks = ",".join("CAST(? AS BLOB)" if is_blob else "?" for _, is_blob, _ in columns)
    plain.executemany(
        f"INSERT OR IGNORE INTO {quote_name(table)} VALUES ({marks})",
        ([n if is_unique else spread(n) for *_, is_unique in columns] for n in range(1, size + 1)),
    )
    return [name for name, *_ in columns]


def _index(plain: apsw.Connection, table: str, columns: Sequence[str]) -> None:
    """Index every column and foreign key, so that a scan added by the driver stands out."""
    parts: list[Any] = plain.execute(
        'SELECT id, "from" FROM pragma_foreign_key_list(?) ORDER BY id, seq', (table,)
    ).fetchall()
    keys = {tuple(name for _, name in key) for _, key in groupby(parts, lambda part: part[0])}
    # The primary key is an index already. For ORDER BY, SQLite might prefer a second one, which is slower.
    primary = plain.execute("SELECT name FROM pragma_table_info(?) WHERE pk = 1", (table,))
    for number, key in enumerate(sorted(keys.union(zip(columns)).difference(primary))):
        name, listed = quote_name(f"{table}_by_{number}"), ",".join(map(quote_name, key))
        plain.execute(f"CREATE INDEX {name} ON {quote_name(table)} ({listed})")
