"""Of several rows that tie, a write takes those that its query returns, as on plain SQLite."""

from collections.abc import Callable
from contextlib import closing
from random import Random

import pytest

import pyrqlite
from pyrqlite import Connection
from tests.support.generators.tied_batches import KEYS, tied_batch, tied_schema
from tests.support.meter import measure
from tests.support.properties import SCALE
from tests.support.servers import Server
from tests.support.sqlite_oracle import Mirrored

# Without statistics, SQLite uses the index on `state`. With them, it uses an index with the reverse order.
JOBS = """
DROP TABLE IF EXISTS job;
CREATE TABLE job ({key}, state, due, priority, owner);
CREATE INDEX by_due ON job (due);
CREATE INDEX by_state ON job (state);
WITH s(i) AS (SELECT 100 UNION ALL SELECT i + 1 FROM s WHERE i < 300)
INSERT INTO job SELECT i, 'new', 400 - i, 0, NULL FROM s;
"""
UUID_JOBS = (
    JOBS.format(key="id TEXT NOT NULL PRIMARY KEY") + "UPDATE job SET id = (id * 37 % 211) || 'k';"
)
FIRST = "SELECT id FROM job WHERE state = 'new' AND due BETWEEN 0 AND 150 ORDER BY priority LIMIT 1"
CLAIM = f"UPDATE job SET owner = 'me' WHERE id = ({FIRST})"
CLAIMED = "SELECT id FROM job WHERE owner NOTNULL ORDER BY id"
MARK = "UPDATE job SET owner = 'me' WHERE id IN (SELECT id FROM job {} LIMIT 3)"
# rqlited is built without STAT4.
ANALYZE = "ANALYZE; DROP TABLE IF EXISTS sqlite_stat4; ANALYZE sqlite_schema"


each_mode = pytest.mark.parametrize("begin", ["SELECT 1", "BEGIN"], ids=["autocommit", "begin"])


@pytest.mark.parametrize("key", ["id INTEGER PRIMARY KEY", "id TEXT PRIMARY KEY", "id"])
@each_mode
@pytest.mark.parametrize(
    "claim",
    [
        lambda db, _: db.execute(f"{CLAIM} RETURNING id").fetchall(),
        lambda db, _: db.executemany(CLAIM.replace("'me'", "?"), [("me",), ("you",)]),
        lambda db, jobs: db.executescript(f"{jobs} ANALYZE; {CLAIM}"),
    ],
    ids=["execute", "executemany", "script"],
)
def test_claim(
    both: Mirrored, key: str, begin: str, claim: Callable[[Connection, str], object]
) -> None:
    jobs = JOBS.format(key=key)
    both.script(f"{jobs} ANALYZE")
    both.run_in_order(begin)
    both.run_in_order(FIRST)

    claim(both.connection, jobs)
    both.connection.commit()

    both.plain.execute(CLAIM)
    both.run_in_order(CLAIMED)


@pytest.mark.parametrize("key", KEYS)
@pytest.mark.parametrize("has_statistics", [False, True])
def test_generated_batches(both: Mirrored, key: str, has_statistics: bool) -> None:
    random = Random(f"{key} {has_statistics}")
    batches = round(36 * SCALE)
    compared = 0

    for number in range(batches):
        if number % 12 == 0:
            both.script(tied_schema(random, key))
            if has_statistics:
                both.script(ANALYZE)

        read, write, values = tied_batch(random, key)
        steps = str(both.plain.execute(f"EXPLAIN QUERY PLAN {write}", values).fetchall())
        if "MULTI-INDEX OR" in steps or "AUTOMATIC" in steps:
            continue  # the driver does not follow these plans
        compared += 1

        begin = random.choice(["SELECT 1", "BEGIN", "BEGIN IMMEDIATE"])
        both.run_in_order(begin)
        if "LIKE" not in read and random.random() < 0.3:  # the sandbox uses no index for LIKE
            both.run_in_order(
                "UPDATE job SET due = 2, state = 'new' WHERE name = 'ax' AND rank = 1"
            )
        both.run_in_order(read, values)
        both.run_in_order(write, values)
        if begin.startswith("BEGIN"):
            both.run_in_order("COMMIT")

        print(write, values)  # the last one explains a failure
        both.run_in_order(
            "SELECT id, mark FROM job UNION ALL SELECT id, mark FROM owner ORDER BY 1"
        )
        both.run_in_order("SELECT * FROM copy")

    assert compared > 0.7 * batches


@each_mode
@pytest.mark.parametrize(
    "write",
    [
        "UPDATE team SET best = (SELECT name FROM player WHERE player.team = team.id)",
        "UPDATE team SET best = (SELECT name FROM player p WHERE p.team = team.id ORDER BY age > 9)",
        "UPDATE team SET best = 1 WHERE code IN (SELECT name FROM player WHERE team = 2 LIMIT 3)",
        "UPDATE team SET code = (SELECT name FROM player WHERE player.team = team.id), "
        "best = (SELECT name FROM player WHERE team > 2)",
        "UPDATE team SET best = (SELECT main.player.name FROM player WHERE player.team = team.id "
        "AND player.age >= (SELECT min(player.age) FROM player))",
    ],
)
def test_subquery_with_an_automatic_index(both: Mirrored, begin: str, write: str) -> None:
    both.script(f"""
        CREATE TABLE team (id INTEGER PRIMARY KEY, code, best);
        CREATE TABLE player (id INTEGER PRIMARY KEY, team INT, age, name TEXT COLLATE NOCASE);
        WITH s(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM s LIMIT 90)
        INSERT INTO player SELECT i, i % 5, i * 7 % 11, char(65 + i % 2 * 32) || (i * 13 % 97) FROM s;
        INSERT INTO team SELECT id, name, NULL FROM player;
        {ANALYZE}
    """)
    assert "AUTOMATIC" in str(both.plain.execute(f"EXPLAIN QUERY PLAN {write}").fetchall())

    both.run_in_order(begin)
    both.run_in_order(write)
    both.run_in_order("SELECT id, best FROM team ORDER BY id")
    both.connection.commit()
    both.run_in_order("SELECT id, best FROM team ORDER BY id")


@each_mode
def test_join_with_a_bound_flag(both: Mirrored, begin: str) -> None:
    """SQLite 3.53 and 3.54 start at different tables, so the server's own query is the oracle."""
    driver = both.connection
    driver.executescript("""
        CREATE TABLE team (number INTEGER PRIMARY KEY, is_paid INT);
        CREATE TABLE job (id INTEGER PRIMARY KEY, team INT, due INT, owner);
        CREATE INDEX by_team ON job (team);
        INSERT INTO team VALUES (1, 0), (2, 0);
        INSERT INTO job VALUES (1, 2, 0, NULL), (2, 1, 0, NULL);
    """)
    first = "SELECT id FROM job JOIN team ON number = team WHERE due < 4 AND is_paid = ? LIMIT 1"

    driver.execute(begin)
    read = driver.execute(first, [False]).fetchall()
    driver.execute(f"UPDATE job SET owner = 'me' WHERE id IN ({first})", [False])
    driver.commit()

    assert driver.execute(CLAIMED).fetchall() == read


@pytest.mark.parametrize(
    "ddl", ["DROP INDEX by_state", "CREATE INDEX better ON job (state, due, id)"]
)
@pytest.mark.parametrize("is_script", [False, True])
def test_uncommitted_ddl(both: Mirrored, ddl: str, is_script: bool) -> None:
    both.script(UUID_JOBS)

    if is_script:
        both.script(f"{ddl}; {CLAIM}")
    else:
        for sql in "BEGIN", ddl, CLAIM, "COMMIT":
            both.run_in_order(sql)

    both.run_in_order(CLAIMED)


def test_script_sorts_by_the_key_of_its_new_table(both: Mirrored) -> None:
    both.run_in_order("CREATE TABLE job (old INTEGER PRIMARY KEY, id, state, due, priority, owner)")

    both.script(f"{JOBS.format(key='id')} CREATE TABLE one AS {FIRST}")
    both.run_in_order("ANALYZE")
    both.run_in_order(f"CREATE TABLE two AS {FIRST}")

    both.run_in_order("SELECT * FROM one, two")


@each_mode
@pytest.mark.parametrize(
    "write",
    [
        MARK.format("WHERE date(due) < date('now') AND due > 0"),
        MARK.format("WHERE state = 'new' AND date(due) < CURRENT_DATE"),
        MARK.format("WHERE due > 0").replace("'me'", "hex(randomblob(8))"),
        MARK.format("WHERE due > last_insert_rowid()"),
        MARK.format("WHERE due > 0") + " RETURNING length(owner) + 1",
        "INSERT INTO done (id) SELECT id FROM job WHERE due > 0 LIMIT 3",
        "INSERT INTO done (id) SELECT id FROM job WHERE due < 110",
    ],
)
def test_other_rewrites_keep_the_rows(both: Mirrored, begin: str, write: str) -> None:
    both.script(f"""{UUID_JOBS}
        CREATE INDEX by_day ON job (state, date(due));
        CREATE TABLE done (n INTEGER PRIMARY KEY, id, at DEFAULT CURRENT_TIME, token DEFAULT (random()))
    """)
    both.run_in_order("INSERT INTO done (n) VALUES (150)")

    both.run_in_order(begin)
    both.run_in_order(write)
    both.connection.commit()

    both.run_in_order(CLAIMED)
    both.run_in_order("SELECT id FROM done ORDER BY n")


@each_mode
def test_or_over_two_indexes(both: Mirrored, begin: str) -> None:
    both.script(UUID_JOBS)

    both.run_in_order(begin)
    both.run_in_order(MARK.format("WHERE due = 120 OR state = 'new'"))
    both.run_in_order(CLAIMED)
    both.connection.commit()

    both.run_in_order(CLAIMED)


@each_mode
@pytest.mark.parametrize("priorities", [[(0,), (0,)], [(5,), (0,)]], ids=["one plan", "two plans"])
def test_executemany(both: Mirrored, begin: str, priorities: list[tuple[int]]) -> None:
    write = MARK.format("WHERE priority = ?")
    both.script(f"{UUID_JOBS} CREATE INDEX urgent ON job (due) WHERE priority = 0")

    both.run_in_order(begin)
    both.connection.executemany(write, priorities)
    both.connection.commit()

    for values in priorities:
        both.plain.execute(write, values)
    both.run_in_order(CLAIMED)


@each_mode
def test_join_with_a_subquery_of_one_row(both: Mirrored, begin: str) -> None:
    both.script(UUID_JOBS)

    both.run_in_order(begin)
    both.run_in_order(
        MARK.format(", (SELECT max(due) AS last FROM job) WHERE due > 0 AND due < last")
    )
    both.connection.commit()

    both.run_in_order(CLAIMED)


def test_copy_keeps_the_order_of_its_window(both: Mirrored) -> None:
    both.script(f"{UUID_JOBS} CREATE TABLE best (state PRIMARY KEY, id, place)")

    both.run_in_order(
        "INSERT OR IGNORE INTO best SELECT state, id, rank() OVER (ORDER BY due) FROM job"
    )

    both.run_in_order("SELECT * FROM best")


def test_copy_with_an_or_of_rowid_ranges(both: Mirrored) -> None:
    both.script("""
        CREATE TABLE source (id INTEGER PRIMARY KEY);
        CREATE TABLE copy (id INTEGER PRIMARY KEY, source);
        INSERT INTO source VALUES (1), (2), (8), (9);
    """)

    ranges = "id BETWEEN 8 AND 9 OR id BETWEEN 1 AND 2"
    both.run_in_order(f"INSERT INTO copy (source) SELECT id FROM source WHERE {ranges}")

    both.run_in_order("SELECT source FROM copy ORDER BY id")


def test_staging_tables_need_no_dry_runs(both: Mirrored) -> None:
    step = """
        CREATE TABLE stage AS SELECT id, due FROM job WHERE due < 110;
        INSERT INTO done SELECT id FROM stage WHERE due > 105;
        DROP TABLE stage;
    """
    both.script(f"{UUID_JOBS} CREATE TABLE done (id)")

    assert measure(lambda: both.script(step * 5)).entries == 1
    both.run_in_order("SELECT * FROM done")


def test_claims_need_no_dry_run(both: Mirrored) -> None:
    def claim_three() -> None:
        both.run_in_order("BEGIN")
        for _ in range(3):
            both.run_in_order(f"UPDATE job SET state = 'taken' WHERE id = ({FIRST}) RETURNING id")
        both.run_in_order("COMMIT")

    both.script(UUID_JOBS)
    claim_three()

    assert measure(claim_three).entries == 1


def test_window_measures_real_rowids(both: Mirrored) -> None:
    both.script(UUID_JOBS)

    both.run_in_order("BEGIN")
    both.run_in_order("INSERT INTO job (id) VALUES ('last')")
    both.run_in_order("SELECT count(*) OVER (ORDER BY rowid RANGE 1 PRECEDING) FROM job")
    both.run_in_order("ROLLBACK")


@pytest.mark.parametrize("where", ["state = 'new'", "due IN (299, 300)", "priority < 1"])
@pytest.mark.parametrize("writes_first", [False, True])
def test_sort_by_rowid_conflicts_with_a_moved_row(
    both: Mirrored, server: Server, where: str, writes_first: bool
) -> None:
    driver = both.connection
    driver.executescript(f"{UUID_JOBS} CREATE TABLE done (id)")

    driver.execute("BEGIN")
    if writes_first:
        driver.execute("DELETE FROM job WHERE due = 100")
    [first] = driver.execute(f"SELECT id FROM job WHERE {where} ORDER BY rowid LIMIT 1")
    driver.execute("INSERT INTO done VALUES (?)", first)

    with closing(pyrqlite.connect(server.url, autocommit=True)) as other:
        other.execute("REPLACE INTO job VALUES (?, 'new', 300, 0, NULL)", first)
    with pytest.raises(pyrqlite.SerializationError):
        driver.commit()
