"""An empty copy of the server's schema in the client's own SQLite.

With it the client can compile statements to learn their tables, and run them on rows that it has fetched.
Without it, each of these would be a question for the server.

The server may have functions, collations or virtual tables that the client lacks. A function or collation gets a
stand-in, which compiles but fails when it is called. An object that still cannot be created is listed in
`missing`, and callers must not trust a result that may depend on it.

The SQLite is that of apsw, since the standard library's is as old as the system. apsw is large, so it is
imported at its first use.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import TYPE_CHECKING, NoReturn

from pyrqlite._plan.fallback import NeedsServer
from pyrqlite._sql.identifiers import fold, quote_string
from pyrqlite._sql.schema import INTERNAL_PREFIX, Schema, SchemaObject

if TYPE_CHECKING:
    import apsw

_MISSING = re.compile(r"no such (function|collation sequence): (.+)")


class SchemaCopy:
    """A private SQLite database, with a record of what it could not copy. `empty_copy` creates one."""

    def __init__(self, connection: apsw.Connection) -> None:
        self.connection = connection
        self.missing: list[SchemaObject] = []  # what this SQLite does not understand
        self._stand_ins: set[tuple[str, str]] = set()  # the kind and name of each

    @property
    def is_complete(self) -> bool:
        """Whether it has all objects that were added, and all functions and collations that they use."""
        return not self.missing and not self._stand_ins

    def add(self, objects: Iterable[SchemaObject], schema: Schema) -> None:
        """Create these objects, except for the driver's triggers and the tables that SQLite creates itself."""
        for each in objects:
            if each.sql is None or not _is_defined_by_user(each, schema):
                continue
            try:
                is_made = self.accepts(each.sql)
            except NeedsServer:  # it has called a function that a sandbox refuses
                is_made = False
            if not is_made and each not in self.missing:
                self.missing.append(each)

    def accepts(self, sql: str) -> bool:
        """Run DDL or EXPLAIN, and return whether this SQLite understands it.

        The server may have more functions and collations. They get stand-ins, which compile but do not run.
        """
        import apsw

        while True:
            try:
                self.connection.execute(sql).close()
            except apsw.BindingsError:
                return True  # it has compiled; only its parameters are missing
            except apsw.Error as error:
                if not self._add_stand_in(str(error)):
                    return False
            else:
                return True

    def _add_stand_in(self, error: str) -> bool:
        """Define the function or collation that an error reports as missing. Return False if that cannot help."""
        import apsw

        missing = _MISSING.match(error)
        if missing is None or missing.groups() in self._stand_ins:
            return False
        kind, name = missing.groups()
        self._stand_ins.add((kind, name))

        def stand_in(*_: object) -> NoReturn:
            raise apsw.SQLError(f"only the server has the {kind} {name}")

        try:
            if kind == "function":
                self.connection.create_scalar_function(name, stand_in, deterministic=True)
            else:
                self.connection.create_collation(name, stand_in)
        except apsw.MisuseError:  # no function can have so long a name
            return False
        return True

    @property
    def stand_ins(self) -> int:
        """The number of functions and collations that only the server has."""
        return len(self._stand_ins)


def empty_copy(
    encoding: str, cached_statements: int = 0, *, is_in_file: bool = False, reads_uris: bool = False
) -> SchemaCopy:
    """Return a database without objects, which reads SQL as the server does. Its file, if any, is temporary."""
    import apsw

    # An authorizer is only asked when a statement is compiled, so by default none comes from a cache.
    flags = apsw.SQLITE_OPEN_READWRITE | apsw.SQLITE_OPEN_CREATE | apsw.SQLITE_OPEN_URI * reads_uris
    connection = apsw.Connection(
        "" if is_in_file else ":memory:", flags, statementcachesize=cached_statements
    )
    # The SQL comes from the server. It must not reach the client's files.
    connection.limit(apsw.SQLITE_LIMIT_ATTACHED, 0)
    # As on the server, "x" is a text if there is no such column.
    connection.config(apsw.SQLITE_DBCONFIG_DQS_DDL, 1)
    connection.config(apsw.SQLITE_DBCONFIG_DQS_DML, 1)
    connection.execute(f"PRAGMA encoding = {quote_string(encoding)}")
    return SchemaCopy(connection)


def _is_defined_by_user(found: SchemaObject, schema: Schema) -> bool:
    """Return False for the driver's triggers, and for tables that SQLite or a virtual table makes itself."""
    if found.kind == "trigger":
        return not found.name.startswith(INTERNAL_PREFIX)
    table = schema.tables.get(fold(found.name))
    return not found.name.startswith("sqlite_") and (table is None or table.kind != "shadow")
