"""Find the database of each table in a statement: the cluster's, or a private one of the connection.

Private are the TEMP database and attached files. As in SQLite, a name without a database is looked up in TEMP,
then in the cluster, then in the files. In any other order, a write to a TEMP table could reach the cluster's
table of the same name.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Protocol

from pyrqlite._plan.binding.column_values import names_in
from pyrqlite._sql import tree
from pyrqlite._sql.identifiers import fold, words
from pyrqlite._sql.schema import Schema, Table, View
from pyrqlite._sql.statement import Statement
from pyrqlite._sql.volatile_functions import JSON_TABLES
from pyrqlite.types import Value

TEMP = "temp"
_CATALOGS = words("sqlite_master sqlite_schema")
_TEMP_CATALOGS = words("sqlite_temp_master sqlite_temp_schema")
# The PRAGMAs whose argument is a table or an index. Without one, they are about all of them.
_OF_OBJECT = words(
    "foreign_key_list index_info index_list index_xinfo table_info table_list table_xinfo"
)
_CHECKS = words("foreign_key_check integrity_check quick_check")
_LISTS = words("database_list table_list")


class PrivateObjects(Protocol):
    """The private databases of a connection. All names are folded."""

    @property
    def files(self) -> Mapping[str, str]:
        """The path of each attached database; empty if it has no file."""

    @property
    def temporary(self) -> Mapping[str, View | None]:
        """All objects of TEMP; for a view, its definition."""

    def file_with(self, name: str) -> str | None:
        """Return the first attached database that has an object."""

    def table(self, database: str, name: str) -> Table | None:
        """Return the columns of a table that is not virtual, without its keys."""

    def distinct(self, database: str, name: str, column: str, maximum: int) -> Sequence[Value]:
        """Return at most `maximum` of the values in a column, without NULL."""


def _database(name: tree.ObjectName) -> str | None:
    return None if name.schema is None else name.schema.folded


class Placement:
    """Where the tables of one statement are. Without the `schema`, no name is looked up in files."""

    def __init__(
        self, statement: Statement, objects: PrivateObjects, schema: Schema | None
    ) -> None:
        self.objects, self._schema = objects, schema
        # The private database of each use of a table, also inside TEMP views.
        self.private: dict[tree.AstNode, str] = {}
        # The definitions of those views.
        self.views: dict[str, View] = {}
        # The other names. They are the cluster's, or of nothing.
        self.shared: set[str] = set()
        # The uses of sqlite_schema and of PRAGMAs that describe a schema.
        self.catalogs: set[tree.AstNode] = set()
        # The private database that it writes or defines.
        self.target: str | None = None
        # The first private thing that it uses, for errors.
        self.cause: str | None = None
        # Whether the answer has parts of the cluster's schema that it does not name.
        self.shows_schema = False
        root = statement.tree
        self._add(root.statement if isinstance(root, tree.Explain) else root)

    def _add(self, root: tree.AstNode) -> None:
        match root:
            case (
                tree.Insert(target=target) | tree.Update(target=target) | tree.Delete(target=target)
            ):
                self.target = self._use(target, target.name)
            case tree.Create():
                self._add_creation(root)
                if not isinstance(root, tree.CreateTableAs):
                    return  # SQLite looks up the names of a view or a trigger when it is used
            case (
                tree.Drop(name=name)
                | tree.AlterTable(name)
                | tree.Maintenance(name=tree.ObjectName() as name)
            ):
                self._add_object(root, name)
            case tree.Pragma(name, argument):
                self._add_pragma(root, name.folded, argument, _database(name))
            case tree.Unknown():
                self.shared = names_in(root)
                self.cause = min(
                    self.shared & {*self.objects.temporary, *self.objects.files}, default=None
                )
        self._add_tables(root)

    def _add_tables(self, root: tree.AstNode) -> None:
        ctes = {each.name.folded for each in root.walk(tree.CTE)}
        for table in root.walk(tree.TableRef):
            name, database = table.name.folded, _database(table.name)
            if name.startswith("pragma_") and name[7:] in _OF_OBJECT | _LISTS:
                self._add_pragma_function(table, name[7:])
            elif name in _TEMP_CATALOGS or (name in _CATALOGS and database == TEMP):
                self.catalogs.add(table)
                if self.objects.temporary:  # else the server has the same answer
                    self._mark(table, TEMP, name)
            elif name in _CATALOGS and database in (None, "main"):
                self.catalogs.add(table)
                self.shows_schema = True
            elif table.arguments is None or name not in JSON_TABLES:
                self._use(table, table.name, is_cte=name in ctes)

    def _use(
        self, node: tree.AstNode, name: tree.ObjectName, *, is_cte: bool = False
    ) -> str | None:
        """Record the database of a name, and return it if it is private."""
        database = self.database_of(name.folded, _database(name))
        if database is None:
            if not is_cte or self._schema is None or name.folded in self._schema.objects:
                self.shared.add(name.folded)
            return None
        self._mark(node, database, name.name.text)
        self._add_view(database, name.folded)
        return database

    def _add_view(self, database: str, name: str) -> None:
        """Add the tables of a TEMP view. Other views use only their own database."""
        view = self.objects.temporary.get(name) if database == TEMP else None
        if view is not None and name not in self.views:
            self.views[name] = view
            self._add_tables(view.definition)

    def _mark(self, node: tree.AstNode, database: str, name: str) -> None:
        self.private[node] = database
        self.cause = self.cause or f"{database}.{name}"

    def database_of(self, name: str, database: str | None = None) -> str | None:
        """Return the private database that a name means; None if it is not private."""
        objects, schema = self.objects, self._schema
        if database is not None:
            return database if database == TEMP or database in objects.files else None
        if name in objects.temporary:
            return TEMP
        is_shared = schema is None or name in schema.objects or name in schema.owners
        return None if is_shared or not objects.files else objects.file_with(name)

    def _add_creation(self, create: tree.Create) -> None:
        database = TEMP if create.is_temporary else _database(create.name)
        match create:
            case (
                tree.CreateIndex(table=tree.Name(folded=table))
                | tree.CreateTrigger(table=tree.ObjectName(schema=None, folded=table))
            ) if database is None and table in self.objects.temporary:
                database = TEMP
            case tree.CreateTrigger(table=tree.ObjectName(schema=tree.Name(folded="temp"))):
                database = database or TEMP
        if database is None or self.database_of("", database) is None:
            return
        self.target = database
        self._mark(create, database, create.name.name.text)
        if isinstance(create, tree.CreateTrigger) and database == TEMP:
            self._use(create.table, create.table)
            for each in create.walk(tree.Target):
                self._use(each, each.name)
            self._add_tables(create)

    def _add_object(self, root: tree.AstNode, name: tree.ObjectName) -> None:
        if isinstance(root, tree.Maintenance) and self.database_of("", name.folded):
            self.target = name.folded  # VACUUM and ANALYZE take the name of a database
        else:
            self.target = self.database_of(name.folded, _database(name))
        if self.target is None:
            self.shared.add(name.folded)
            return
        self._mark(root, self.target, name.name.text)
        # ALTER TABLE fails if a view of its database lacks a table.
        self.shows_schema = isinstance(root, tree.AlterTable) and any(
            self.objects.temporary.values()
        )

    def _add_pragma(
        self, node: tree.AstNode, name: str, argument: str | None, database: str | None
    ) -> None:
        if database is None and name in _LISTS and (argument is None or name == "database_list"):
            self._add_all(node, name)
            return
        of_object = (
            fold(argument) if argument is not None and name in _OF_OBJECT | _CHECKS else None
        )
        if of_object is None and database is None:
            return
        if found := self.database_of(of_object or "", database):
            self._mark(node, found, argument or name)
            self._add_view(found, of_object or "")
        elif of_object is not None:
            self.shared.add(of_object)

    def _add_pragma_function(self, table: tree.TableRef, name: str) -> None:
        self.catalogs.add(table)
        match table.arguments.items if table.arguments else []:
            case [_, tree.Literal(str(database))] if not self.database_of("", fold(database)):
                self.shows_schema = True
            case [tree.Literal(str(argument))]:
                self._add_pragma(table, name, argument, None)
            case _:
                self._add_all(table, name)

    def _add_all(self, node: tree.AstNode, name: str) -> None:
        """Record a question about any database."""
        self.shows_schema |= name != "database_list"
        if self.objects.temporary or self.objects.files:
            self._mark(node, TEMP, name)
