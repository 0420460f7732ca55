"""A loop that keeps resending documents gets an early warning, whose remedies work."""

from collections.abc import Iterator
from contextlib import closing

import pytest

import pyrqlite
from pyrqlite import Connection, PerformanceWarning
from tests.support.meter import measure

# A subquery may read any row, so each dry run repeats all earlier writes.
INSERT = "INSERT INTO search (attachment) VALUES ((SELECT ?))"
pytestmark = [
    pytest.mark.parametrize("shared_url", [True], ids=["keys_on"], indirect=True),
    pytest.mark.filterwarnings("error::pyrqlite.PerformanceWarning"),
]


@pytest.fixture
def indexer(url: str) -> Iterator[Connection]:
    with closing(pyrqlite.connect(url)) as connection:
        connection.executescript("""
            CREATE VIRTUAL TABLE search USING fts5(title, attachment UNINDEXED);
            INSERT INTO search VALUES ('old', '');
        """)
        yield connection
        connection.rollback()


@pytest.mark.parametrize(
    ("unit", "size"), [("x", 5000), ("é", 10_000), (b"x", 20_000), ("x", 500_000)]
)
def test_warning_precedes_ten_megabytes(indexer: Connection, unit: str | bytes, size: int) -> None:
    def loop() -> None:
        for _ in range(60):
            indexer.execute(INSERT, [unit * size])

    def loop_until_warned() -> None:
        with pytest.raises(PerformanceWarning, match=r"INSERT INTO search.*Commit more often"):
            loop()

    assert measure(loop_until_warned).bytes < 10_000_000


def test_queries_after_a_large_write_do_not_warn(indexer: Connection) -> None:
    indexer.execute(INSERT, ["x" * 900_000])

    for _ in range(5):
        assert indexer.execute("SELECT count(*) FROM search").fetchone() == (2,)


def test_loading_and_indexing_a_few_tables_does_not_warn(indexer: Connection) -> None:
    tables = ["author", "book", "review", "shop", "sale"]
    for table in tables:
        indexer.executescript(f"CREATE TABLE {table} (code INT, note TEXT)")

    rows = [(code, "x" * 4000) for code in range(100)]
    for table in tables:
        indexer.executemany(f"INSERT INTO {table} VALUES (?, ?)", rows)
        indexer.execute(f"CREATE UNIQUE INDEX {table}_code ON {table} (code)")


@pytest.mark.parametrize("remedy", ["commit", "executemany", "pipeline"])
def test_remedy_sends_linear_bytes(indexer: Connection, remedy: str) -> None:
    rows = [["x" * 20_000]] * 30

    def load() -> None:
        if remedy == "commit":
            for row in rows:
                indexer.execute(INSERT, row)
                indexer.commit()
        elif remedy == "executemany":
            indexer.executemany(INSERT, rows)
        else:
            with indexer.pipeline():
                for row in rows:
                    indexer.execute(INSERT, row)
        indexer.commit()

    assert measure(load).bytes < 3 * 30 * 20_000
    assert indexer.execute("SELECT count(*) FROM search").fetchone() == (31,)
