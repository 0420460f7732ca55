"""A multi-tenant schema for Django and SQLAlchemy, and a recorder of the SQL that they emit."""

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from typing import Any

import sqlalchemy
from django.apps.registry import Apps
from django.db import connections, models, transaction
from django.db.models import Q
from django.db.models.functions import Lower
from django.db.utils import ConnectionHandler
from sqlalchemy import orm
from sqlalchemy.ext.automap import automap_base

from tests.integration.driver.costs.database_pair import Work
from tests.support.django_project.databases import make_tables

# Receives the keys for its lists and loops. If it returns a query, the recorder runs that query.
Operation = Callable[[list[int]], object]


class Base(models.Model):
    n = models.IntegerField(default=0)

    class Meta:
        abstract = True
        # Reverse relations need an installed app. A separate registry hides it from other tests.
        apps = Apps(["tests.integration.driver.costs"])
        app_label = "costs"


class Org(Base):
    slug = models.TextField(unique=True)

    class Meta(Base.Meta):
        db_table = "org"


class Tag(Base):
    name = models.TextField(unique=True)

    class Meta(Base.Meta):
        db_table = "tag"


class User(Base):
    org = models.ForeignKey(Org, models.CASCADE, default=1)
    email = models.TextField()
    name = models.TextField(db_collation="NOCASE", unique=True)

    class Meta(Base.Meta):
        db_table = "user"
        constraints = (models.UniqueConstraint(Lower("email"), name="email"),)


class Sale(Base):
    org = models.ForeignKey(Org, models.CASCADE, default=1)
    user = models.ForeignKey(User, models.CASCADE, default=1)
    state = models.TextField(db_index=True)
    at = models.IntegerField(default=0, db_index=True)
    slug = models.TextField()
    number = models.TextField()
    deleted = models.IntegerField(null=True)
    data = models.JSONField(default=dict)
    tags = models.ManyToManyField(Tag)

    class Meta(Base.Meta):
        db_table = "sale"
        indexes = (models.Index(fields=["org", "at"], name="recent"),)
        constraints = (
            models.UniqueConstraint(fields=["org", "slug"], condition=Q(deleted=None), name="slug"),
        )


class Line(Base):
    sale = models.ForeignKey(Sale, models.CASCADE)
    place = models.IntegerField(default=0)

    class Meta(Base.Meta):
        db_table = "line"
        unique_together = ("sale", "place")


class Note(Base):
    sale = models.ForeignKey(
        Sale, models.DO_NOTHING, default=1, db_index=False, db_constraint=False
    )
    parent = models.ForeignKey("self", models.SET_NULL, default=1, null=True)

    class Meta(Base.Meta):
        db_table = "note"


class Token(Base):
    id = models.UUIDField(primary_key=True)
    user = models.ForeignKey(User, models.CASCADE)
    org = models.ForeignKey(Org, models.CASCADE, default=1)
    is_main = models.BooleanField(default=False)
    at = models.IntegerField(default=0, db_index=True)

    class Meta(Base.Meta):
        db_table = "token"
        constraints = (
            models.UniqueConstraint(fields=["org"], condition=Q(is_main=True), name="main"),
        )


class Stock(Base):
    pk = models.CompositePrimaryKey("site", "item")
    site = models.IntegerField()
    item = models.IntegerField()

    class Meta(Base.Meta):
        db_table = "stock"


orgs = Org.objects
tags = Tag.objects
users = User.objects
sales = Sale.objects
lines = Line.objects
notes = Note.objects
tokens = Token.objects
stocks = Stock.objects

_automap = automap_base()
mapped = _automap.classes  # SQLAlchemy's classes by table name, once a recorder exists
session = orm.Session()


def sale_query(*conditions: Any) -> orm.Query:
    return session.query(mapped.sale).filter(*conditions)


def with_lines(loader: Callable) -> orm.Query:
    return sale_query().options(loader(mapped.sale.line_collection))


# SQLAlchemy's tables have no AUTOINCREMENT, and no index on a foreign key.
_SQLALCHEMY_TABLES = """
CREATE TABLE box (id INTEGER NOT NULL, n INTEGER, PRIMARY KEY (id));
CREATE TABLE part (id INTEGER NOT NULL, box_id INTEGER REFERENCES box (id) ON DELETE CASCADE,
    n INTEGER, PRIMARY KEY (id));
"""
# Organization 1, tag 1 and the state "done" have most rows. Any other parent has few.
_ROWS = """
CREATE VIEW numbers AS
    WITH RECURSIVE s (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < {size}) SELECT i FROM s;
INSERT INTO org (id, slug, n) SELECT i, 'o' || i, 0 FROM numbers WHERE i < 4;
INSERT INTO tag (id, name, n) SELECT i, 't' || i, 0 FROM numbers;
INSERT INTO user (id, org_id, email, name, n) SELECT i, 1 + (i % 10 = 0), 'E' || i, 'u' || i, 0 FROM numbers;
INSERT INTO sale (id, org_id, user_id, state, at, slug, number, data, n)
    SELECT i, 1 + (i % 10 = 0), (i + 1) / 2, iif(i < 9, 'new', 'done'), i, 's' || i, 'N' || i,
        json_object('ref', i), 0 FROM numbers;
INSERT INTO sale_tags (id, sale_id, tag_id) SELECT i, i, iif(i < 20 AND i % 2 = 0, i, 1) FROM numbers;
INSERT INTO line (id, sale_id, place, n) SELECT i, (i + 1) / 2, i % 2, 0 FROM numbers;
INSERT INTO note (id, sale_id, parent_id, n) SELECT i, i, iif(i % 10, NULL, i - 5), 0 FROM numbers;
INSERT INTO token (id, user_id, org_id, is_main, at, n) SELECT printf('%032x', i), i, 1, i = 1, i, 0 FROM numbers;
INSERT INTO stock (site, item, n) SELECT i % 2, i, 0 FROM numbers;
INSERT INTO box (id, n) SELECT i, 0 FROM numbers;
INSERT INTO part (id, box_id, n) SELECT i, i, 0 FROM numbers UNION ALL SELECT 9000, 150, 0;
DROP VIEW numbers;
"""
# After one of these updates, any statement on its table needs the sandbox.
UPDATES = {
    "org": "UPDATE org SET n = 9 WHERE id = 1",
    "tag": "UPDATE tag SET n = 9 WHERE id = 7",
    "user": "UPDATE user SET n = 9 WHERE id = 4",
    "sale": "UPDATE sale SET n = 9 WHERE id = 7",
    "sale_tags": "UPDATE sale_tags SET tag_id = 3 WHERE id = 7",
    "line": "UPDATE line SET n = 9 WHERE id = 7",
    "note": "UPDATE note SET n = 9 WHERE id = 7",
    "token": f"UPDATE token SET n = 9 WHERE id = '{4:032x}'",
    "stock": "UPDATE stock SET n = 9 WHERE site = 1 AND item = 7",
    "part": "UPDATE part SET n = 9 WHERE id = 7",
    "box": "UPDATE box SET n = 9 WHERE id = 7",
}


class Recorder:
    """Runs operations on plain SQLite, and rolls them back."""

    def __init__(self, django: Any, size: int) -> None:
        make_tables(django, Org, Tag, User, Sale, Line, Note, Token, Stock)
        self._sqlite = django.connection
        self._sqlite.executescript(_SQLALCHEMY_TABLES)
        definitions = self._sqlite.execute(
            "SELECT sql FROM sqlite_schema WHERE name NOT LIKE 'sqlite%'"
        )
        self._schema = "".join(f"{sql};" for (sql,) in definitions)
        self._sqlite.executescript(_ROWS.format(size=size))

        engine = sqlalchemy.create_engine(
            "sqlite://", creator=lambda: self._sqlite, poolclass=sqlalchemy.StaticPool
        )
        session.bind = engine
        if not mapped:
            _automap.prepare(autoload_with=engine)

        self._work: list[tuple[str, Any]] = []
        django.execute_wrappers.append(self._record_django)
        sqlalchemy.event.listen(
            engine, "before_cursor_execute", self._record_sqlalchemy, named=True
        )

    def script(self, size: int) -> str:
        """Return the setup script for tables of `size` rows."""
        return self._schema + _ROWS.format(size=size)

    def statements(self, operation: Operation, length: int) -> Work:
        """Return the SQL of an operation whose lists and loops have `length` items."""
        with self._run(operation, length):
            return list(self._work)

    def outcome(self, operation: Operation, length: int) -> tuple[object, list[object]]:
        """Return an operation's result, and the contents of all tables after it."""
        with self._run(operation, length) as result:
            if isinstance(result, list):
                result = [getattr(row, "id", row) for row in result]
            else:
                result = getattr(result, "id", result)
            return result, [
                self._sqlite.execute(f"SELECT * FROM {table}").fetchall() for table in UPDATES
            ]

    @contextmanager
    def _run(self, operation: Operation, length: int) -> Iterator[object]:
        with transaction.atomic(), session:
            self._work.clear()
            result = operation(list(range(2, 2 + length)))
            if isinstance(result, (models.QuerySet, orm.Query)):
                result = list(result)
            session.flush()

            yield result
            transaction.set_rollback(True)

    def _record_django(self, execute: Any, sql: str, values: Any, many: bool, context: Any) -> Any:
        if values is not None:  # BEGIN and savepoints have no parameters
            self._work.append((sql % (("?",) * len(values)), tuple(values)))
        return execute(sql, values, many, context)

    def _record_sqlalchemy(self, statement: str, parameters: Any, **_: object) -> None:
        self._work.append((statement, parameters))


@contextmanager
def recording(size: int) -> Iterator[Recorder]:
    """Point both ORMs at a plain SQLite database with tables of `size` rows."""
    settings = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
    django = ConnectionHandler({"default": settings})["default"]
    django.connect()

    original = connections["default"]
    connections["default"] = django
    try:
        with closing(django.connection):
            yield Recorder(django, size)
    finally:
        connections["default"] = original
