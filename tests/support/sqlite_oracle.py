"""Use a local SQLite database as the oracle for parsing and evaluating SQL."""

from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

import apsw
import apsw.ext

from pyrqlite._sql.schema import Schema
from pyrqlite._sql.schema_queries import SCHEMA_QUERIES, schema_from_rows

# This stands for the syntax of a later SQLite, which the driver cannot parse.
NEWER_SYNTAX = "UNDER SOME LATER CLAUSE"
NEWER = "/* newer */"


class _Arguments(Exception):
    def __init__(self, arguments: Sequence[str]) -> None:
        super().__init__()
        self.arguments = arguments


class _Probe:
    """A virtual table module that raises an exception holding its raw arguments."""

    def Create(self, *arguments: Any) -> Any:
        raise _Arguments(arguments[4:])

    Connect = Create


_probing = apsw.Connection(":memory:")
_probing.create_module("probe", _Probe())  # type: ignore[arg-type]  # all that a probe needs


def module_arguments(tokens: str) -> Sequence[str] | str:
    """Split `tokens` at top-level commas using SQLite, or return SQLite's error message."""
    try:
        _probing.execute(f"CREATE VIRTUAL TABLE temp.x USING probe({tokens}\n)")
    except _Arguments as found:
        return found.arguments
    except apsw.SQLError as error:
        return str(error)
    raise AssertionError("the probe was not asked")


def query_details(database: apsw.Connection, sql: str) -> apsw.ext.QueryDetails:
    """Prepare the first statement in `sql` without running it, and return its metadata."""
    return apsw.ext.query_info(database, sql)


def schema_of(database: apsw.Connection) -> Schema:
    """Load a local database's schema using the driver's schema queries."""
    return schema_from_rows([database.execute(query).get for query in SCHEMA_QUERIES])


def database_with(script: str) -> apsw.Connection:
    """Return a new in-memory database that has run `script`."""
    database = apsw.Connection(":memory:")
    database.execute(script).fetchall()
    return database


def schema_from(script: str) -> Schema:
    """Return the schema that `script` creates, with unknown syntax in place of each NEWER."""
    with closing(database_with(script)) as database:
        objects, *others = [database.execute(query).get for query in SCHEMA_QUERIES]
    return schema_from_rows([objects.replace(NEWER, NEWER_SYNTAX), *others])


def with_other_nocase(schema: Schema) -> Schema:
    """Return the schema as it is on a server whose extension overrides NOCASE."""
    tables = {name: replace(table, has_other_nocase=True) for name, table in schema.tables.items()}
    return replace(schema, tables=tables)


def time_at(milliseconds: int) -> datetime:
    """Convert milliseconds since the Unix epoch to a UTC datetime."""
    return datetime(1970, 1, 1, tzinfo=UTC) + timedelta(milliseconds=milliseconds)


class FrozenClock(apsw.VFS):
    """A VFS whose clock stands still at `milliseconds` since 1970."""

    NAME = "frozen-clock"
    milliseconds = 0

    def __init__(self) -> None:
        super().__init__(self.NAME, "")

    def xCurrentTimeInt64(self) -> int:
        return self.milliseconds + 210_866_760_000_000

    def xCurrentTime(self) -> float:
        return self.xCurrentTimeInt64() / 86_400_000


CLOCK = FrozenClock()  # a singleton, because SQLite registers a VFS by name
