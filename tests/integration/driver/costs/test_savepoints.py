"""The cost of ROLLBACK TO depends on the work undone, not on the transaction's length."""

from contextlib import closing

import pytest

import pyrqlite
from tests.support.meter import calls_of

ADD = "INSERT INTO t VALUES (?, ?)"


@pytest.mark.parametrize("isolation", ["SERIALIZABLE", "READ COMMITTED"])
@pytest.mark.parametrize("follows_ddl", [False, True])
@pytest.mark.slow
def test_rollback_cost_is_independent_of_transaction_length(
    url: str, isolation: str, follows_ddl: bool
) -> None:
    with closing(pyrqlite.connect(url, isolation_level=isolation)) as connection:
        connection.executescript("CREATE TABLE t (id TEXT PRIMARY KEY, n INT CHECK (n >= 0))")
        connection.commit()
        if follows_ddl:
            connection.execute("CREATE TABLE other (a)")

        def loop(start: int, stop: int) -> None:
            for n in range(start, stop):
                connection.execute(ADD, (f"kept {n}", n))
                connection.execute("SAVEPOINT s")
                connection.execute(ADD, (f"undone {n}", n))
                with pytest.raises(pyrqlite.IntegrityError):
                    connection.execute(ADD, (f"kept {n}", n))
                connection.execute("ROLLBACK TO s")
                connection.execute("RELEASE s")

        loop(0, 5)
        early = calls_of(lambda: loop(5, 10))
        loop(10, 100)
        late = calls_of(lambda: loop(100, 105))
        connection.commit()
        assert connection.execute("SELECT count(*) FROM t").fetchall() == [(105,)]
        assert late <= 1.05 * early, (early, late)


def test_an_undone_result_may_change_at_read_committed(url: str) -> None:
    with (
        closing(pyrqlite.connect(url, isolation_level="READ COMMITTED")) as one,
        closing(pyrqlite.connect(url, autocommit=True)) as other,
    ):
        other.executescript(
            "CREATE TABLE t (id TEXT PRIMARY KEY, n); INSERT INTO t VALUES ('a', 0)"
        )
        one.execute(ADD, ("b", 0))
        one.execute("SAVEPOINT s")
        one.execute("UPDATE t SET n = n + 1 WHERE id = 'a' RETURNING n")
        one.execute("ROLLBACK TO s")
        other.execute("DELETE FROM t")
        one.commit()
        assert other.execute("SELECT * FROM t").fetchall() == [("b", 0)]
