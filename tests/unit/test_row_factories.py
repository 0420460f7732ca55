"""Row factories and their static row types. mypy checks the `assert_type` calls."""

import asyncio
from dataclasses import dataclass
from typing import Any, NamedTuple, assert_type, get_type_hints

import pytest

import pyrqlite
from pyrqlite import Row, aio, class_row, dict_row, namedtuple_row, scalar_row
from pyrqlite.row import RowFactory

PERSON = "SELECT 1 AS id, 'Ann' AS name"


@dataclass
class Person:
    id: int
    name: str


class Point(NamedTuple):
    x: int
    y: int


@pytest.mark.parametrize(
    ("factory", "expected"),
    [
        (dict_row, {"id": 1, "name": "Ann"}),
        (scalar_row, 1),
        (class_row(Person), Person(1, "Ann")),
        (namedtuple_row, (1, "Ann")),
    ],
)
def test_rows(factory: RowFactory[Any], expected: object) -> None:
    with pyrqlite.connect(":memory:", row_factory=factory) as connection:
        assert connection.execute(PERSON).fetchone() == expected
        assert connection.execute(PERSON).fetchall() == [expected]
        assert list(connection.cursor().execute(PERSON)) == [expected]
    with pyrqlite.connect(":memory:") as connection:
        cursor = connection.cursor(row_factory=factory)
        assert cursor.execute(PERSON).fetchmany(5) == [expected]


def test_names_of_named_tuples() -> None:
    with pyrqlite.connect(":memory:", row_factory=namedtuple_row) as connection:
        row = connection.execute("SELECT 1 AS id, 2, 3 AS class, 4 AS id").fetchone()
    assert (row.id, row._1, row._2, row._3) == (1, 2, 3, 4)


def test_class_that_lacks_a_column() -> None:
    with pyrqlite.connect(":memory:", row_factory=class_row(Person)) as connection:
        cursor = connection.execute("SELECT 1 AS id, 2 AS age")
        with pytest.raises(TypeError, match="age"):
            cursor.fetchone()


def test_types() -> None:
    with pyrqlite.connect(":memory:", row_factory=class_row(Person)) as people:
        assert_type(people, pyrqlite.Connection[Person])
        cursor = people.execute(PERSON)
        assert_type(cursor.fetchone(), Person | None)
        assert_type(cursor.fetchall(), list[Person])
        assert_type(people.cursor(level="weak").execute(PERSON).fetchone(), Person | None)
        for person in people.execute(PERSON):
            assert_type(person, Person)
        points = people.cursor(row_factory=class_row(Point)).execute("SELECT 1 AS x, 2 AS y")
        assert_type(points.fetchone(), Point | None)
    with pyrqlite.connect(":memory:") as connection:
        assert_type(connection.execute(PERSON).fetchone(), Any)
        assert_type(connection.cursor(row_factory=Row).execute(PERSON).fetchone(), Row | None)
        mapping = connection.cursor(row_factory=dict_row).execute(PERSON).fetchone()
        assert_type(mapping, dict[str, Any] | None)


def test_run_transaction_keeps_the_row_type() -> None:
    def find(connection: pyrqlite.Connection[Person]) -> Person | None:
        return connection.execute(PERSON).fetchone()

    with pyrqlite.connect(":memory:", row_factory=class_row(Person)) as people:
        found = pyrqlite.run_transaction(people, lambda same: same.execute(PERSON).fetchall())
        assert_type(found, list[Person])
        assert found == [Person(1, "Ann")]
        assert_type(pyrqlite.run_transaction(people, find), Person | None)


def test_run_transaction_keeps_the_row_type_with_asyncio() -> None:
    async def read() -> None:
        async with aio.connect(":memory:", row_factory=class_row(Person)) as people:
            cursor = await aio.run_transaction(people, lambda same: same.execute(PERSON))
            assert_type(cursor, aio.AsyncCursor[Person])
            assert await cursor.fetchall() == [Person(1, "Ann")]

    asyncio.run(read())


def test_misspelled_statement_option_is_a_type_error() -> None:
    """In strict mode, mypy reports an ignore comment that is not needed."""

    async def misspell() -> None:
        async with aio.connect(":memory:") as connection:
            with pytest.raises(TypeError, match="levl"):
                await connection.execute(PERSON, levl="none")  # type: ignore[call-arg]
            with pytest.raises(TypeError, match="levl"):
                await connection.executemany(PERSON, [], levl="none")  # type: ignore[call-arg]

    asyncio.run(misspell())

    with pyrqlite.connect(":memory:") as connection:
        with pytest.raises(TypeError, match="levl"):
            connection.execute(PERSON, levl="none")  # type: ignore[call-arg]
        with pytest.raises(TypeError, match="levl"):
            connection.executemany(PERSON, [], levl="none")  # type: ignore[call-arg]


def test_statement_options_can_be_passed_as_a_typed_dict() -> None:
    options: pyrqlite.StatementOptions = {"level": "none"}
    assert set(options) <= set(get_type_hints(pyrqlite.StatementOptions))

    with pyrqlite.connect(":memory:") as connection:
        assert connection.execute(PERSON, (), **options).fetchall() == [(1, "Ann")]


@pytest.mark.parametrize("connection_class", [pyrqlite.Connection, aio.AsyncConnection])
def test_annotations_of_the_shortcuts_can_be_evaluated(connection_class: Any) -> None:
    assert "options" in get_type_hints(connection_class.execute)
    assert "options" in get_type_hints(connection_class.executemany)


def test_types_of_asyncio() -> None:
    async def read() -> None:
        async with aio.connect(":memory:", row_factory=class_row(Person)) as people:
            assert_type(people, aio.AsyncConnection[Person])
            cursor = await people.execute(PERSON)
            assert_type(await cursor.fetchone(), Person | None)
            async for person in await people.execute(PERSON):
                assert_type(person, Person)
                assert person == Person(1, "Ann")
            mapping = people.cursor(row_factory=dict_row)
            assert_type(await (await mapping.execute(PERSON)).fetchall(), list[dict[str, Any]])
            assert await mapping.fetchall() == []

    asyncio.run(read())
