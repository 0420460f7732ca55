"""An UPDATE or DELETE that last returned no rows is preceded by a read that checks for matches.

This optimization does not change the result.
"""

from functools import partial

import pytest

from tests.integration.driver.proxied_sites import Site
from tests.support.meter import measure

NEXT = "(SELECT id FROM t WHERE n = :n AND CURRENT_TIMESTAMP > '2000' ORDER BY id LIMIT 1)"


@pytest.mark.parametrize("write", ["UPDATE t SET n = :done", "DELETE FROM t"])
def test_polls_read_and_claims_write(bank: Site, write: str) -> None:
    connection = bank.connect(bank.add_proxy({}))

    def paths(*expected: tuple[int]) -> list[str]:
        def claim() -> None:
            cursor = connection.execute(
                f"{write} WHERE id = {NEXT} RETURNING id", {"n": 5, "done": 6}
            )
            assert (cursor.fetchall(), cursor.rowcount) == (list(expected), len(expected))
            assert [column[0] for column in cursor.description or ()] == ["id"]

        return [request.target.partition("?")[0] for request in measure(claim).requests]

    paths()
    paths()  # the first write of a process may load the schema again
    connection.execute("UPDATE t SET n = 1")
    assert paths() == ["/db/query"]
    assert connection.execute("SELECT changes()").fetchall() == [(0,)]
    partial(bank.direct.execute, "INSERT INTO t VALUES (2, 5), (3, 5)")()
    assert paths((2,)) == ["/db/query", "/db/execute"]
    assert paths((3,)) == ["/db/execute"]


@pytest.mark.every_case
@pytest.mark.parametrize(("column", "has_trigger"), [("n", True), ("n + 0", False)])
def test_a_claim_that_needs_a_transaction(bank: Site, column: str, has_trigger: bool) -> None:
    connection = bank.connect(bank.add_proxy({}))
    if has_trigger:
        connection.execute(
            "CREATE TRIGGER touch AFTER UPDATE ON t BEGIN UPDATE t SET n = 7 WHERE id = NEW.id; END"
        )
    claim, cursor = f"UPDATE t SET n = 6 WHERE id = {NEXT} RETURNING {column}", connection.cursor()
    for _ in range(4):
        sent = measure(lambda: cursor.execute(claim, {"n": 5})).requests
        assert (cursor.fetchall(), cursor.rowcount) == ([], 0)
        assert [description[0] for description in cursor.description or ()] == [column]
    assert [request.target.partition("?")[0] for request in sent] == ["/db/query"]
    partial(bank.direct.execute, "INSERT INTO t VALUES (2, 5)")()
    assert cursor.execute(claim, {"n": 5}).fetchall() == [(6,)]


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("level", "value", "is_confirmed"),
    [("none", 5, False), ("none", 6, True), ("linearizable", 5, True)],
)
def test_poll_reads_from_leader_and_sees_new_columns(
    bank: Site, level: str, value: int, is_confirmed: bool
) -> None:
    connection = bank.connect(bank.add_proxy({}), level=level)
    claim = "DELETE FROM t WHERE n = ? RETURNING *"
    for _ in range(3):
        connection.execute(claim, (5,))
    [poll] = measure(lambda: connection.execute(claim, (value,))).requests
    assert "level=none" not in poll.target
    assert ("level=linearizable" in poll.target or "level=strong" in poll.target) == is_confirmed
    partial(bank.direct.execute, "ALTER TABLE t ADD owner")()
    assert len(connection.execute(claim, (5,)).description or ()) == 3
