"""Download third-party test suites, check the syntax of the SQL that they run, and record its queries.

The suites come from source distributions, because wheels omit them. The driver also executes
statements it cannot parse, so the suites alone would not reveal grammar gaps.
"""

import marshal
import os
import subprocess
import sys
import tarfile
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple
from unittest import mock

import apsw

from pyrqlite import Cursor
from pyrqlite._database.prepare import adapt_parameters
from pyrqlite._plan.plan import plan
from pyrqlite._sql import tree
from pyrqlite._sql.statement import Statement, parse
from tests import ROOT

VARIABLE = "PYRQLITE_RECORDED_QUERIES"
_SYNTAX_ERRORS = ("syntax error", "incomplete input", "unrecognized token")
CACHE = ROOT / ".cache"


def unpacked_source(project: str, version: str, folder: Path = CACHE) -> Path:
    """Return a release's source tree inside `folder`, downloading it on first use."""
    source = folder / f"{project.replace('-', '_')}-{version}"
    if source.exists():
        return source

    folder.mkdir(parents=True, exist_ok=True)
    with TemporaryDirectory(dir=folder) as temporary:
        pip = [sys.executable, "-m", "pip", "download", "--quiet", "--no-deps"]
        options = ["--no-binary", project, "--dest", temporary]
        subprocess.run([*pip, *options, f"{project}=={version}"], check=True)

        [download] = Path(temporary).iterdir()
        with tarfile.open(download) as archive:
            archive.extractall(temporary, filter="data")

        # Rename last, so that an interrupted run does not leave half a suite in the cache.
        try:
            Path(temporary, source.name).rename(source)
        except OSError:
            if not source.exists():  # otherwise, another worker finished first
                raise
    return source


def has_syntax_error(sql: str) -> bool:
    """Return whether SQLite finds a syntax error. It does not run the statement."""
    with closing(apsw.Connection(":memory:")) as database:
        try:
            database.execute(sql, explain=1)
        except apsw.Error as error:
            return any(words in str(error) for words in _SYNTAX_ERRORS)
    return False


def require_known_syntax() -> None:
    """Patch `Statement` to raise AssertionError for valid SQL that the driver cannot parse."""
    initialize = Statement.__init__

    def checked(self: Statement, *args: Any, **kwargs: Any) -> None:
        initialize(self, *args, **kwargs)
        if self.text and isinstance(self.tree, tree.Unknown):
            assert has_syntax_error(self.text), f"unknown syntax, {self.tree.reason}: {self.text}"

    mock.patch.object(Statement, "__init__", checked).start()


class RecordedQuery(NamedTuple):
    """A query as the application wrote it, and the CREATE statements needed to run it."""

    schema: tuple[str, ...]
    sql: str
    values: tuple[Any, ...] = ()


def record_queries() -> None:
    """Start saving each distinct table query to the `PYRQLITE_RECORDED_QUERIES` directory.

    Does nothing if that environment variable is unset. Recording sends no extra requests.
    """
    if not (folder := os.environ.get(VARIABLE)):
        return
    execute, seen = Cursor.execute, set[str]()

    def recording(self: Cursor[Any], sql: str, parameters: Any = None, **options: Any) -> Any:
        result = execute(self, sql, parameters, **options)
        if sql not in seen and (schema := _definitions(self, sql)):
            seen.add(sql)
            query = (schema, str(sql), tuple(adapt_parameters(parse(sql), parameters)))
            Path(folder, f"{os.getpid()}-{len(seen)}").write_bytes(marshal.dumps(query))
        return result

    mock.patch.object(Cursor, "execute", recording).start()


def recorded_queries(folder: Path) -> list[RecordedQuery]:
    """Return the queries that were stored in a folder."""
    return sorted(
        {RecordedQuery(*marshal.loads(file.read_bytes())) for file in folder.iterdir()}, key=repr
    )


def _definitions(cursor: Cursor[Any], sql: str) -> tuple[str, ...]:
    """Return the CREATE statements for a query's tables and indexes.

    The result is empty if `sql` is not a query or uses a table missing from the schema cache.
    """
    session = cursor.connection._session_or_none
    assert session is not None
    statement, schema = parse(sql), session.database.schema_cache.schema
    if schema is None or not statement.is_stateless:
        return ()
    names = plan(statement, schema).rw_sets.wide.tables
    if not names <= schema.tables.keys() or any(name.startswith("sqlite_") for name in names):
        return ()
    tables = [schema.tables[name] for name in sorted(names)]
    indexes = [index.sql for table in tables for index in table.indexes if index.sql]
    return (*(table.sql for table in tables), *indexes)
