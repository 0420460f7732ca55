"""What the driver adds to `INSERT ... SELECT` and to lists of pairs stays cheap."""

from contextlib import closing

import pytest

import pyrqlite
from tests.integration.driver.costs.database_pair import Work, database_pair
from tests.support.meter import calls_of
from tests.support.sqlite_oracle import fill

SCRIPT = f"""
    CREATE TABLE token (id INTEGER PRIMARY KEY, owner INT, expires INT, a INT, b INT);
    CREATE TABLE archive (token, owner);
    CREATE INDEX by_owner ON token (owner);
    CREATE INDEX by_expiry ON token (expires);
    {fill("token", 5000, "i, i, i, i, i + 1")}
"""
COPY = "INSERT INTO archive SELECT id, owner FROM token WHERE"


@pytest.mark.filterwarnings("ignore::pyrqlite.errors.DeterminismWarning")
def test_copy_keeps_the_indexes_of_an_or() -> None:
    work = [(f"{COPY} expires < 5 OR owner = 7", ())]
    with database_pair(SCRIPT, foreign_keys=False) as pair:
        pair.count(work, in_transaction=False)  # creates the system tables

        assert pair.count(work, in_transaction=False).ours < 3000


def test_list_of_pairs_is_not_rebuilt_for_each_row() -> None:
    search = f"SELECT id FROM token WHERE (a, b) IN (VALUES {', '.join(['(?, ?)'] * 40)})"
    searches = [(search, tuple(range(start, start + 80))) for start in range(5)]
    work: Work = [("UPDATE token SET b = 0 WHERE id = 1", ()), *searches]

    with database_pair(SCRIPT, foreign_keys=False) as pair:
        counts = pair.count(work, in_transaction=True)

        assert pair.results == pair.plain_results
        assert counts.ours < 6 * counts.plain


def test_ordering_a_copy_takes_few_calls(url: str) -> None:
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        connection.executescript(f"{SCRIPT} {COPY} owner = 0")

        def calls(order: str) -> int:
            script = "".join(f"{COPY} owner = {owner} {order};" for owner in range(50))
            return calls_of(lambda: connection.executescript(script))

        assert calls("") < 2.5 * calls("ORDER BY id")
