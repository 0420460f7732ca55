"""A feed consumer, and helpers that read and write the database without the driver."""

from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Any

import apsw

from pyrqlite import Change, Connection, quote_name
from tests.support.plain_http import download, execute_over_http
from tests.support.sqlite_oracle import open_serialized

Tables = dict[str, dict[tuple[Any, ...], dict[str, Any]]]


class Consumer:
    """Mirrors the rows delivered by the feed, by table and key."""

    def __init__(self, connection: Connection, tables: Sequence[str] | None = None) -> None:
        self.connection, self.names = connection, tables
        self.tables: Tables = {}
        self.position: str | None = None

    def read(self, limit: int | None = None) -> list[Change]:
        """Apply up to `limit` changes (default: all) from a new iterator."""
        feed = self.connection.changes(after=self.position, tables=self.names, follow=False)
        changes = self.apply(islice(feed, limit))
        if limit is None:
            self.position = feed.position
        return changes

    def apply(self, changes: Iterable[Change]) -> list[Change]:
        """Handle these changes, and return them."""
        handled = []
        for change in changes:
            if change.is_reset:
                self.tables[change.table] = {}
            elif change.row is None:
                self.tables[change.table].pop(change.key, None)
            else:
                self.tables[change.table][change.key] = dict(change.row.items())
            assert change.position != self.position, f"a restart would repeat {change} for ever"
            self.position = change.position
            handled.append(change)
        return handled

    def check(self, expected: Tables) -> None:
        """Assert that the mirrored rows match `expected` in value and type."""
        for name in expected.keys() | self.tables.keys():
            own, real = (tables.get(name, {}).items() for tables in (self.tables, expected))
            assert_same_rows(own, real, name)


def assert_same_rows(own: Iterable[object], real: Iterable[object], what: str) -> None:
    """Compare a copy's rows with the server's, in any order, by value and type."""
    here, there = Counter(map(repr, own)), Counter(map(repr, real))
    assert here == there, f"{what}: only here {here - there}, only on the server {there - here}"


def user_tables(database: apsw.Connection) -> list[str]:
    """Return the names of the user's ordinary tables."""
    names = (
        "SELECT name FROM pragma_table_list WHERE type = 'table'"
        " AND name NOT GLOB 'sqlite_*' AND name NOT GLOB '_pyrqlite_*'"
    )
    return [str(name) for (name,) in database.execute(names)]


def tables_in(file: bytes) -> Tables:
    """Return the rows of the user's ordinary tables, as plain SQLite reads them."""
    found: Tables = {}
    with open_serialized(file) as database:
        for name in user_tables(database):
            described = "SELECT name, pk FROM pragma_table_xinfo(?)"
            places = dict(list[Any](database.execute(described, (name,))))
            key = sorted(filter(places.__getitem__, places), key=places.__getitem__) or ["_rowid_"]
            query = f"SELECT {', '.join(map(quote_name, key))}, * FROM {quote_name(name)}"
            found[name] = {
                row[: len(key)]: dict(zip(places, row[len(key) :], strict=True))
                for row in database.execute(query)
            }
    return found


def begin(url: str, consumer: Consumer, *statements: str) -> None:
    """Run statements, track all tables, and let the consumer read them."""
    execute_over_http(url, *statements)
    consumer.connection.admin.track()
    consumer.read()


def catch_up(url: str, consumer: Consumer) -> list[Change]:
    """Read the feed to its end, check the consumer against the server, and return the changes."""
    changes = consumer.read()
    consumer.check(tables_in(download(url)))
    return changes


def resets_in(changes: Iterable[Change]) -> list[str]:
    """Return the table name of each reset."""
    return [change.table for change in changes if change.is_reset]
