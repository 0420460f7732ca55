"""Searches within a tenant and through partial indexes stay cheap, and miss no conflict."""

from collections.abc import Iterator
from contextlib import closing

import apsw
import pytest

import pyrqlite
from pyrqlite import Connection, SerializationError
from tests.integration.driver.costs.database_pair import counted_server
from tests.support.meter import Cost, measure

# Tenant 1 is too large to fetch, and tenant 2 has 50 sales. Sale 9 is a deleted namesake of sale 8.
SCRIPT = """
CREATE TABLE buyer (id INTEGER PRIMARY KEY, name TEXT, deleted);
CREATE TABLE sale (id INTEGER PRIMARY KEY, org INT, buyer INT REFERENCES buyer, at INT, slug TEXT, deleted, n INT);
CREATE INDEX by_buyer ON sale (buyer);
CREATE INDEX by_org ON sale (org);
CREATE UNIQUE INDEX live ON sale (slug) WHERE deleted IS NULL;
WITH s(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM s LIMIT 500) INSERT INTO buyer SELECT i, 'b' || i, NULL FROM s;
WITH s(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM s LIMIT 2200)
INSERT INTO sale SELECT i, 1 + (i >= 2150), i / 5, i, 's' || i, NULL, 0 FROM s;
UPDATE sale SET deleted = 1, slug = 's8' WHERE id = 9;
UPDATE sale SET deleted = 1 WHERE id = 10;
"""
MEMBERS = """
CREATE TABLE member (id INTEGER PRIMARY KEY, email TEXT, state, paid);
CREATE INDEX by_email ON member (email);
INSERT INTO member VALUES (1, 'a', 1, 1), (2, 'a', 0, 1);
"""
WRITE = "UPDATE sale SET n = 1, at = at + 1 WHERE id IN (4, 2170)"
JOIN = "SELECT sale.id, n, name FROM sale JOIN buyer ON buyer.id = buyer WHERE"
RANGES = [
    f"{JOIN} org = ? AND at BETWEEN 5 AND ?",
    "SELECT count(*) FROM (SELECT id FROM sale WHERE org = ? AND at BETWEEN 5 AND ?)",
]


@pytest.fixture
def client(url: str) -> Iterator[Connection]:
    with closing(pyrqlite.connect(url)) as connection:
        connection.executescript(SCRIPT)
        yield connection
        connection.rollback()


@pytest.fixture
def rival(connection: Connection) -> Connection:
    return connection


def cost_after_a_write(client: Connection, query: str, runs: list[tuple[int, int]]) -> Cost:
    """Compare each run of a query with plain SQLite, and return the cost of all runs."""
    plain = apsw.Connection(":memory:")
    plain.execute(SCRIPT + WRITE)
    client.execute(WRITE)

    def run() -> None:
        for values in runs:
            assert sorted(client.execute(query, values)) == sorted(plain.execute(query, values))

    return measure(run)


@pytest.mark.parametrize("query", RANGES, ids=["join", "count"])
class TestRangeInTenant:
    def test_large_tenant_needs_no_dry_run(self, client: Connection, query: str) -> None:
        cost = cost_after_a_write(client, query, [(1, 9), (1, 30)])

        assert cost.entries == 0
        assert cost.bytes < 20_000

    def test_small_tenant_is_fetched_once(self, client: Connection, query: str) -> None:
        cost = cost_after_a_write(client, query, [(2, 2150 + 8 * step) for step in range(6)])

        # A join also asks the server first, because its rows might not include the written ones.
        assert len(cost.requests) <= (8 if "JOIN" in query else 1)

    def test_long_loop_fetches_the_large_tenant(self, client: Connection, query: str) -> None:
        cost = cost_after_a_write(client, query, [(1, 9 + step) for step in range(40)])

        fetches = len(cost.requests) - (40 if "JOIN" in query else 0)
        assert fetches < 16
        assert cost.entries == 0

    def test_large_range_still_has_a_result(self, client: Connection, query: str) -> None:
        assert cost_after_a_write(client, query, [(1, 9000)]).entries == 1

    @pytest.mark.usefixtures("short_transactions")
    def test_row_that_enters_the_range_conflicts(
        self, client: Connection, rival: Connection, query: str
    ) -> None:
        cost_after_a_write(client, query, [(1, 9)])
        rival.execute("UPDATE sale SET at = 6 WHERE id = 1000")

        with pytest.raises(SerializationError):
            client.commit()


def test_page_of_parents_falls_back_to_a_small_child_table(client: Connection) -> None:
    client.executescript(
        "DELETE FROM sale WHERE id >= 900; UPDATE sale SET buyer = 1 WHERE id >= 500"
    )
    client.execute(WRITE)

    def read_page() -> None:
        page = "SELECT id AS buyer_id FROM buyer ORDER BY id LIMIT 100"
        query = f"SELECT count(*), sum(n) FROM ({page}) p LEFT JOIN sale ON p.buyer_id = sale.buyer"
        assert client.execute(query).fetchall() == [(900, 1)]

    assert measure(read_page).entries == 0


@pytest.mark.parametrize("where", ["org = 1 AND buyer", "org IN (1, 2) AND at"])
def test_list_in_a_tenant_scans_the_tenant_once(where: str) -> None:
    with counted_server() as (url, counter), closing(pyrqlite.connect(url)) as connection:
        connection.executescript(SCRIPT)

        def update(length: int) -> None:
            write = f"UPDATE sale SET n = 1 WHERE {where} IN {tuple(range(length))}"
            assert connection.execute(write).rowcount == length * (5 if "buyer" in where else 1)
            connection.rollback()

        update(2)
        assert counter.steps(lambda: update(40)) < 2 * counter.steps(lambda: update(2))


def test_lookup_in_a_partial_unique_index_scans_nothing() -> None:
    with counted_server() as (url, counter), closing(pyrqlite.connect(url)) as connection:
        connection.executescript(SCRIPT)

        def look_up() -> None:
            with connection.transaction():
                query = f"{JOIN} sale.deleted IS NULL AND slug = ?"
                assert connection.execute(query, ["s8"]).fetchall() == [(8, 0, "b1")]

        look_up()
        assert counter.steps(look_up) < 1000


@pytest.mark.every_case
@pytest.mark.usefixtures("short_transactions")
@pytest.mark.parametrize(
    ("where", "write"),
    [
        ("slug = 's10' AND sale.deleted IS NULL", "UPDATE sale SET deleted = NULL WHERE id = 10"),
        (
            "slug IN ('s8', 's10') AND sale.deleted IS NULL",
            "UPDATE sale SET deleted = NULL WHERE id = 10",
        ),
        ("slug = 's8' AND sale.deleted IS NULL", "UPDATE sale SET deleted = 1 WHERE id = 8"),
        (
            "slug = 's8' AND sale.deleted IS NULL",
            "UPDATE OR REPLACE sale SET deleted = NULL WHERE id = 9",
        ),
        ("slug = 's8' AND buyer.deleted IS NULL", "UPDATE sale SET n = 5 WHERE id = 9"),
    ],
    ids=["restored", "list", "deleted", "replaced", "other table's condition"],
)
def test_lookup_in_a_partial_index_conflicts(
    client: Connection, rival: Connection, where: str, write: str
) -> None:
    client.execute(f"{JOIN} {where}")
    client.execute("UPDATE buyer SET name = 'new' WHERE id = 499")
    rival.execute(write)

    with pytest.raises(SerializationError):
        client.commit()


@pytest.mark.every_case
@pytest.mark.usefixtures("short_transactions")
@pytest.mark.parametrize(
    ("index", "search"),
    [
        ("(id) WHERE state = 1", "WHERE email = 'a' AND state = 1"),
        ("(email, id) WHERE state = 1", "WHERE email = 'a' AND state = 1"),
        ("(email) WHERE state = 1 AND paid", "WHERE email = 'a' AND paid"),
        (
            "(email) WHERE state = 1",
            "LEFT JOIN buyer ON buyer.id = member.id AND state = 1 WHERE email = 'a'",
        ),
    ],
    ids=["other column", "more columns", "half of the condition", "outer join"],
)
def test_partial_index_of_another_lookup_hides_no_conflict(
    client: Connection, rival: Connection, index: str, search: str
) -> None:
    client.executescript(f"{MEMBERS} CREATE UNIQUE INDEX part ON member {index}")

    client.execute(f"SELECT member.id, paid FROM member {search}")
    client.execute(WRITE)
    assignment = "paid = 2" if index.startswith("(email)") else "state = 1"
    rival.execute(f"UPDATE member SET {assignment} WHERE id = 2")

    with pytest.raises(SerializationError):
        client.commit()


@pytest.mark.parametrize("state", ["draft", "live"])
def test_lookup_with_a_bound_condition_scans_nothing(state: str) -> None:
    with counted_server() as (url, counter), closing(pyrqlite.connect(url)) as connection:
        connection.executescript(f"""
            {SCRIPT} ALTER TABLE sale ADD state TEXT DEFAULT '{state}'; DELETE FROM sale WHERE id = 9;
            CREATE UNIQUE INDEX drafts ON sale (slug) WHERE state = 'draft';
            CREATE UNIQUE INDEX published ON sale (slug) WHERE state = 'live';
        """)

        def look_up() -> None:
            with connection.transaction():
                query = "SELECT id FROM sale WHERE slug = ? AND state = ?"
                assert connection.execute(query, ["s8", state]).fetchall() == [(8,)]

        look_up()
        assert counter.steps(look_up) < 1000


@pytest.mark.every_case
@pytest.mark.usefixtures("short_transactions")
@pytest.mark.parametrize(
    ("constant", "test", "bound"),
    [
        ("'open'", "= ?", "done"),
        ("'open'", "IN ('open', ?)", "done"),
        ("'done'", "<> ?", "done"),
        ("'DONE'", "= ? COLLATE NOCASE", "DONE"),
    ],
)
def test_bound_value_outside_the_partial_index_conflicts(
    client: Connection, rival: Connection, constant: str, test: str, bound: str
) -> None:
    client.executescript(f"""
        CREATE TABLE task (id INTEGER PRIMARY KEY, name TEXT, state TEXT, n);
        CREATE INDEX by_name ON task (name);
        CREATE UNIQUE INDEX part ON task (name) WHERE state = {constant};
        INSERT INTO task (name, state) VALUES ('a', 'open'), ('a', 'done'), ('a', 'DONE')
    """)

    rows = client.execute(f"SELECT id, n FROM task WHERE name = 'a' AND state {test}", [bound])
    [(indexed,)] = rival.execute(f"SELECT id FROM task WHERE state = {constant}")
    outside = next(key for key, _ in rows if key != indexed)
    client.execute(WRITE)
    rival.execute("UPDATE task SET n = 1 WHERE id = ?", [outside])

    with pytest.raises(SerializationError):
        client.commit()


@pytest.mark.usefixtures("short_transactions")
def test_bound_value_that_the_index_excludes_conflicts(
    client: Connection, rival: Connection
) -> None:
    client.executescript(f"{MEMBERS} CREATE UNIQUE INDEX part ON member (email) WHERE state <> 0")

    client.execute("SELECT paid FROM member WHERE email = 'a' AND state = ?", [0])
    client.execute(WRITE)
    rival.execute("UPDATE member SET paid = 2 WHERE id = 2")

    with pytest.raises(SerializationError):
        client.commit()


@pytest.mark.usefixtures("short_transactions")
def test_quoted_string_in_a_partial_index(client: Connection, rival: Connection) -> None:
    client.executescript("""
        CREATE UNIQUE INDEX quoted ON buyer (name) WHERE deleted = "a";
        INSERT INTO buyer VALUES (600, 'twin', 'a'), (601, 'twin', 'A');
    """)

    client.execute("""SELECT id FROM buyer WHERE name = 'twin' AND deleted = "A" """)
    client.execute(WRITE)
    rival.execute("UPDATE buyer SET deleted = NULL WHERE id = 601")

    with pytest.raises(SerializationError):
        client.commit()


def test_lookups_in_a_partial_index_ignore_other_rows(
    client: Connection, rival: Connection
) -> None:
    def look_up() -> None:
        client.execute("SELECT * FROM sale WHERE slug = ? AND deleted IS NULL", [slugs.pop()])

    slugs = ["s1", "s10", "missing", "s8"]
    client.execute("BEGIN")
    look_up()

    while slugs:
        rival.execute("UPDATE sale SET n = n + 1 WHERE id = 50")
        assert len(measure(look_up).requests) == 1
