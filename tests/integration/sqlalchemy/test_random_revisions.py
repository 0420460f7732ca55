"""Random Alembic revisions give the same result whether they change tables in place or copy them."""

import re
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from operator import methodcaller
from random import Random
from typing import Any

import pytest
import sqlalchemy as sa
from alembic.migration import MigrationContext
from alembic.operations import Operations

from sqlalchemy_rqlite import batch_in_place
from tests.support.rqlited import NodeOptions
from tests.support.servers import NodeFactory, reset_server

pytestmark = [pytest.mark.slow, pytest.mark.rqlited]

REVISIONS = 8
TABLES = ["owner", "item"]
# A column's name begins with the kind of its values.
TYPES: dict[str, list[Any]] = {
    "text": [sa.String(20), sa.String(50), sa.Text(), sa.String(30, collation="NOCASE")],
    "int": [sa.Integer(), sa.BigInteger(), sa.SmallInteger()],
    "number": [sa.Numeric(10, 2), sa.Numeric(12, 4), sa.Float()],
    "time": [sa.DateTime(), sa.TIMESTAMP()],
    "blob": [sa.LargeBinary()],
}
VALUES = {
    "text": ["'a'", "'07'", "''"],
    "int": ["1", "2", "3"],
    "number": ["1.50", "2", "0.25"],
    "time": [f"'2020-01-0{day} 10:00:00.000000'" for day in (1, 2, 3)],
    "blob": ["x'61'", "x'62'", "x''"],
}
# The operations of a batch, with their relative frequencies.
OPERATIONS = {
    "null": 4,
    "type": 3,
    "rename": 3,
    "add": 3,
    "drop": 2,
    "check": 2,
    "foreign key": 2,
    "index": 2,
    "drop constraint": 2,
    "drop index": 1,
    "unique": 1,
    "default": 1,
}

Operation = Callable[[Any], object]  # a method call on a batch


def kind_of(column: str) -> str:
    return column.partition("_")[0]


class Revision:
    """Chooses random changes that suit the current tables, and applies them.

    Attributes:
        steps: The changes so far, for the report of a failed test.
    """

    def __init__(self, op: Operations, seed: int, number: int) -> None:
        self.op = op
        self.random = Random(f"{seed} {number}")
        self.numbers = count(100 * number)
        self.steps: list[object] = []

    def name(self, prefix: str) -> str:
        suffix = self.random.choice(["", "", "X"])  # SQLAlchemy quotes a name with a capital
        return f"{prefix}_{next(self.numbers)}{suffix}"

    def value(self, column: str) -> str:
        return self.random.choice(VALUES[kind_of(column)])

    def column(self, *, unique: bool = False) -> sa.Column[Any]:
        kind = self.random.choice(list(TYPES))
        options: dict[str, Any] = {"unique": unique}
        if self.random.random() < 0.4:
            options["server_default"] = sa.text(self.value(kind))
            options["nullable"] = self.random.choice([True, False])
        return sa.Column(self.name(kind), self.random.choice(TYPES[kind]), **options)

    def create_table(self, table: str) -> None:
        columns = [self.column(unique=self.random.random() < 0.3) for _ in range(5)]
        if table == "item":
            key = sa.ForeignKey("owner.id", name="fk_owner", ondelete="CASCADE")
            columns.append(sa.Column("int_owner", sa.Integer, key))

        options: list[Any] = [{}, {"sqlite_autoincrement": True}, {"sqlite_with_rowid": False}]
        primary_key = sa.Column("id", sa.Integer, primary_key=True)
        self.op.create_table(table, primary_key, *columns, **self.random.choice(options))

        for row in range(3):
            values = ", ".join(VALUES[kind_of(column.name)][row] for column in columns)
            self.op.execute(f"INSERT INTO {table} VALUES ({row + 1}, {values})")

    def change_table(self) -> None:
        name = self.random.choice(TABLES)
        table = sa.Table(name, sa.MetaData(), autoload_with=self.op.get_bind())
        first, second = self.random.sample(list(table.columns)[1:], 2)

        if self.random.random() < 0.2:
            value = self.random.choice(["NULL", self.value(first.name)])
            update = f"UPDATE {name} SET {first.name} = {value} WHERE id = 2"
            self.steps.append(update)
            self.op.execute(update)
            return

        operations = self.operations(table, first)
        if self.random.random() < 0.5:
            operations += self.operations(table, second)

        self.steps.append((name, operations))
        with self.op.batch_alter_table(name) as batch:
            for operation in operations:
                operation(batch)

    def operations(self, table: sa.Table, column: sa.Column[Any]) -> list[Operation]:
        name = column.name
        kind = kind_of(name)
        constraints = sorted(str(one.name) for one in table.constraints if one.name)
        indexes = sorted(str(index.name) for index in table.indexes)
        keys = [one for one in table.constraints if isinstance(one, sa.UniqueConstraint)]
        is_unique = any(name in key.columns for key in keys)

        [choice] = self.random.choices(list(OPERATIONS), list(OPERATIONS.values()))
        match choice:
            case "null":
                return [methodcaller("alter_column", name, nullable=not column.nullable)]
            case "type":
                return [methodcaller("alter_column", name, type_=self.random.choice(TYPES[kind]))]
            case "rename":
                return [methodcaller("alter_column", name, new_column_name=self.name(kind))]
            case "add":
                return [methodcaller("add_column", self.column())]
            case "drop" if len(table.columns) > 4:
                return [methodcaller("drop_column", name)]
            case "check":
                conditions = [f"{name} <> 99", f"length({name}) < 90", f"{name} <> 2"]
                condition = self.random.choice(conditions)
                return [methodcaller("create_check_constraint", self.name("ck"), condition)]
            case "foreign key":
                new = self.name("int")
                parent = self.random.choice(TABLES)
                return [
                    methodcaller("add_column", sa.Column(new, sa.Integer)),
                    methodcaller("create_foreign_key", self.name("fk"), parent, [new], ["id"]),
                ]
            case "index":
                options: dict[str, Any] = {"unique": self.random.random() < 0.3}
                if self.random.random() < 0.3:
                    options["sqlite_where"] = sa.text(f"{name} IS NOT NULL")
                return [methodcaller("create_index", self.name("ix"), [name], **options)]
            case "drop constraint" if constraints:
                return [methodcaller("drop_constraint", self.random.choice(constraints))]
            case "drop index" if indexes:
                return [methodcaller("drop_index", self.random.choice(indexes))]
            case "unique" if not is_unique:  # reflection loses a second key on the same column
                return [methodcaller("create_unique_constraint", self.name("uq"), [name])]
            case "default":
                default = sa.text(self.value(name))
                return [methodcaller("alter_column", name, server_default=default)]
        return self.operations(table, column)


def describe(connection: sa.Connection) -> dict[str, Any]:
    """Return the rows and the schema, without the order of constraints and indexes."""
    execute = connection.exec_driver_sql
    assert execute("PRAGMA integrity_check").scalar() == "ok"

    inspector = sa.inspect(connection)
    result: dict[str, Any] = {"tables": inspector.get_table_names()}
    for table in TABLES:
        definitions = execute("SELECT sql FROM sqlite_schema WHERE tbl_name = ?", (table,))
        parts: dict[str, Any] = {
            "rows": execute(f"SELECT * FROM {table}"),
            "columns": execute(f"PRAGMA table_xinfo({table})"),
            "checks": inspector.get_check_constraints(table),
            "unique keys": inspector.get_unique_constraints(table),
            "foreign keys": inspector.get_foreign_keys(table),
            "words": re.findall(r"\w+", " ".join(sql for (sql,) in definitions if sql)),
        }
        for part, items in parts.items():
            result[f"{part} of {table}"] = sorted(map(repr, items))  # distinguishes 2 from 2.0
    return result


def run_history(url: str, seed: int) -> list[tuple[list[object], dict[str, Any]]]:
    """Apply a history to an empty database, and return the steps and result of each revision."""
    reset_server(url)
    engine = sa.create_engine(url.replace("http", "rqlite", 1), poolclass=sa.NullPool)
    with engine.begin() as connection:
        revision = Revision(Operations(MigrationContext.configure(connection)), seed, 0)
        for table in TABLES:
            revision.create_table(table)

    results = []
    for number in range(1, REVISIONS + 1):
        is_applied = False
        # Alembic raises ValueError if a batch drops the same constraint or index twice.
        with suppress(sa.exc.DBAPIError, ValueError), engine.connect() as connection:
            with (
                connection.begin(),
                Operations.context(MigrationContext.configure(connection)) as op,
            ):
                revision = Revision(op, seed, number)
                for _ in range(revision.random.randint(1, 3)):
                    revision.change_table()
            is_applied = True

        with engine.connect() as connection:
            results.append((revision.steps, {"is applied": is_applied, **describe(connection)}))
    return results


@pytest.mark.parametrize("seed", range(10))
@pytest.mark.parametrize("foreign_keys", [True, False], ids=["keys_on", "keys_off"])
def test_both_paths_agree(
    rqlited_factory: NodeFactory, foreign_keys: bool, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = rqlited_factory(NodeOptions(foreign_keys=foreign_keys)).url
    in_place = run_history(url, seed)
    assert any(result["is applied"] for _, result in in_place)

    monkeypatch.setattr(batch_in_place, "_change_in_place", lambda *_: False)
    copied = run_history(url, seed)

    for (steps, seen), (_, expected) in zip(in_place, copied, strict=True):
        assert seen == expected, steps
