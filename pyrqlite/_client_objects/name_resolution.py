"""Resolve each table in a statement to the cluster or to one of the connection's private databases.

The private databases are TEMP and the attached files. As in SQLite, an unqualified name is looked
up in TEMP, then in the cluster, then in the attached files. With a different order, a write to a
TEMP table could go to a cluster table with the same name.
"""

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
# PRAGMAs that take a table or index name as their argument.
_OF_OBJECT = words(
    "foreign_key_list index_info index_list index_xinfo table_info table_list table_xinfo"
)
_CHECKS = words("foreign_key_check integrity_check quick_check")
_LISTS = words("database_list table_list")


class PrivateObjects(Protocol):
    """A connection's TEMP and attached databases. All names are folded."""

    @property
    def files(self) -> Mapping[str, str]:
        """The file path of each attached database, or "" if it has no file."""

    @property
    def temporary(self) -> Mapping[str, View | None]:
        """All TEMP objects, keyed by name. Views map to a `View`, other objects to None."""

    def file_with(self, name: str) -> str | None:
        """Return the first attached database that contains an object called `name`, or None."""

    def table(self, database: str, name: str) -> Table | None:
        """Return a table's definition, without its keys and indexes.

        Return None if `name` is not an ordinary table.
        """

    def distinct(self, database: str, name: str, column: str, maximum: int) -> Sequence[Value]:
        """Return up to `maximum` distinct non-NULL values from a column."""


def _database(name: tree.ObjectName) -> str | None:
    return None if name.schema is None else name.schema.folded


class Placement:
    """Records which database each table in a statement belongs to.

    If `schema` is None, attached files are not searched for unqualified names.
    """

    def __init__(
        self, statement: Statement, objects: PrivateObjects, schema: Schema | None
    ) -> None:
        self.objects = objects
        self._schema = schema

        # Maps each reference to a private table, including inside TEMP views, to its database.
        self.private: dict[tree.AstNode, str] = {}
        # The TEMP views that the statement uses.
        self.views: dict[str, View] = {}
        # All other table names. They either belong to the cluster or do not exist.
        self.shared: set[str] = set()
        # References to sqlite_schema and to schema introspection PRAGMAs.
        self.catalogs: set[tree.AstNode] = set()
        # The private database that the statement modifies, if any.
        self.target: str | None = None
        # The first private object used, for error messages.
        self.cause: str | None = None
        # Whether the result depends on cluster schema objects that the statement does not name.
        self.shows_schema = False

        root = statement.tree
        if isinstance(root, tree.Explain):
            self._add(root.statement)
        else:
            self._add(root)

    def _add(self, root: tree.AstNode) -> None:
        match root:
            case tree.Insert() | tree.Update() | tree.Delete():
                self.target = self._use(root.target, root.target.name)
            case tree.Create():
                self._add_creation(root)
                if not isinstance(root, tree.CreateTableAs):
                    return  # SQLite resolves names in views and triggers only when they are used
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
                private_names = {*self.objects.temporary, *self.objects.files}
                self.cause = min(self.shared & private_names, default=None)

        self._add_tables(root)

    def _add_tables(self, root: tree.AstNode) -> None:
        ctes = {cte.name.folded for cte in root.walk(tree.CTE)}
        for table in root.walk(tree.TableRef):
            name = table.name.folded
            database = _database(table.name)
            pragma = name.removeprefix("pragma_")

            if name.startswith("pragma_") and pragma in _OF_OBJECT | _LISTS:
                self._add_pragma_function(table, pragma)
            elif name in _TEMP_CATALOGS or (name in _CATALOGS and database == TEMP):
                self.catalogs.add(table)
                if self.objects.temporary:  # otherwise the server returns the same result
                    self._mark(table, TEMP, name)
            elif name in _CATALOGS and database in (None, "main"):
                self.catalogs.add(table)
                self.shows_schema = True
            elif table.arguments is None or name not in JSON_TABLES:
                self._use(table, table.name, is_cte=name in ctes)

    def _use(
        self, node: tree.AstNode, name: tree.ObjectName, *, is_cte: bool = False
    ) -> str | None:
        """Record a reference to a table, and return the private database that holds the table.

        Return None if the table is not private.
        """
        database = self.database_of(name.folded, _database(name))
        if database is None:
            if not is_cte or self._schema is None or name.folded in self._schema.objects:
                self.shared.add(name.folded)
            return None

        self._mark(node, database, name.name.text)
        self._add_view(database, name.folded)
        return database

    def _add_view(self, database: str, name: str) -> None:
        """If `name` is a TEMP view, resolve the tables that it uses.

        Other views are skipped, because they can only use tables in their own database.
        """
        if database != TEMP:
            return

        view = self.objects.temporary.get(name)
        if view is not None and name not in self.views:
            self.views[name] = view
            self._add_tables(view.definition)

    def _mark(self, node: tree.AstNode, database: str, name: str) -> None:
        self.private[node] = database
        if not self.cause:
            self.cause = f"{database}.{name}"

    def database_of(self, name: str, database: str | None = None) -> str | None:
        """Return the private database that `name` resolves to, or None if it is not private."""
        if database is not None:
            is_private = database == TEMP or database in self.objects.files
            return database if is_private else None

        if name in self.objects.temporary:
            return TEMP

        schema = self._schema
        if schema is None or name in schema.objects or name in schema.owners:
            return None
        return self.objects.file_with(name)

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
            for target in create.walk(tree.Target):
                self._use(target, target.name)
            self._add_tables(create)

    def _add_object(self, root: tree.AstNode, name: tree.ObjectName) -> None:
        if isinstance(root, tree.Maintenance) and self.database_of("", name.folded):
            self.target = name.folded  # VACUUM and ANALYZE accept a database name
        else:
            self.target = self.database_of(name.folded, _database(name))

        if self.target is None:
            self.shared.add(name.folded)
            return
        self._mark(root, self.target, name.name.text)

        # ALTER TABLE checks every view in the database, so the tables they use must exist.
        is_alter = isinstance(root, tree.AlterTable)
        self.shows_schema = is_alter and any(self.objects.temporary.values())

    def _add_pragma(
        self, node: tree.AstNode, name: str, argument: str | None, database: str | None
    ) -> None:
        if database is None and name in _LISTS and (argument is None or name == "database_list"):
            self._add_all(node, name)
            return

        object_name = None
        if argument is not None and name in _OF_OBJECT | _CHECKS:
            object_name = fold(argument)
        if object_name is None and database is None:
            return

        if owner := self.database_of(object_name or "", database):
            self._mark(node, owner, argument or name)
            self._add_view(owner, object_name or "")
        elif object_name is not None:
            self.shared.add(object_name)

    def _add_pragma_function(self, table: tree.TableRef, name: str) -> None:
        self.catalogs.add(table)

        arguments = table.arguments.items if table.arguments else []
        match arguments:
            case [_, tree.Literal(str(database))] if not self.database_of("", fold(database)):
                self.shows_schema = True
            case [tree.Literal(str(argument))]:
                self._add_pragma(table, name, argument, None)
            case _:
                self._add_all(table, name)

    def _add_all(self, node: tree.AstNode, name: str) -> None:
        """Record the use of a PRAGMA that can also report on TEMP and attached databases."""
        if name != "database_list":
            self.shows_schema = True
        if self.objects.temporary or self.objects.files:
            self._mark(node, TEMP, name)
