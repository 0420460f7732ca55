"""A trigger's random values are unique, the same before and after the commit, and cheap."""

from contextlib import nullcontext
from typing import Any

import pytest

from pyrqlite import Connection, IntegrityError, SerializationError, events
from tests.support.clients import query
from tests.support.io_modes import asyncio_is_slow
from tests.support.meter import measure

io_mode = asyncio_is_slow
each_begin = pytest.mark.parametrize("begin", ["BEGIN", "BEGIN IMMEDIATE"])

ADD = "INSERT INTO invite (id, team) VALUES (?, 1)"
CODES = "SELECT code FROM invite WHERE code NOT NULL UNION ALL SELECT code FROM outbox"
ON_SERVER = f"{CODES} WHERE json_error_position('x')"  # the sandbox lacks this function


def on_invite(body: str, name: str = "draw", when: str = "new.code IS NULL") -> str:
    return f"CREATE TRIGGER {name} AFTER INSERT ON invite WHEN {when} BEGIN {body}; END;"


def set_code(value: str) -> str:
    return f"UPDATE invite SET code = {value} WHERE id = new.id"


TOKEN = on_invite(set_code("hex(randomblob(16))"))
MAIL = "INSERT INTO outbox (invite) VALUES (new.id)"
NO_ROWS = "UPDATE invite SET code = random() WHERE team = 0"
LOCAL = {
    "token": TOKEN,
    "integer": on_invite(set_code("random()")),
    "sizes": on_invite(set_code("hex(randomblob(0)) || hex(randomblob(19)) || random()")),
    "skipped call": on_invite(set_code("iif(new.id % 2, random(), randomblob(9))")),
    "unique default": on_invite(f"{MAIL}, (0)"),
    "after a search index": on_invite(f"INSERT INTO words VALUES (random()); {MAIL}"),
    "after no rows": on_invite(f"{NO_ROWS}; {MAIL}"),
    "early return": on_invite(f"{MAIL}; SELECT RAISE(IGNORE) WHERE new.id % 2; {MAIL}"),
    "alternating": on_invite(MAIL, "a", "new.id % 2") + on_invite(NO_ROWS, "b", "new.id = 4"),
}
REMOTE = {
    "two triggers": TOKEN + on_invite(MAIL, "mail"),
    "earlier trigger without rows": TOKEN + on_invite(NO_ROWS, "mail"),
    "later trigger without rows": on_invite(NO_ROWS, "mail") + TOKEN,
    "several rows": on_invite("UPDATE invite SET code = random() WHERE team = new.team"),
    "named value": on_invite(set_code("(SELECT u || u FROM (SELECT random() AS u))")),
}


@pytest.fixture
def schema_script() -> str:
    return """
        CREATE TABLE invite (id INTEGER PRIMARY KEY, team INT, code);
        CREATE TABLE outbox (invite INT, code UNIQUE DEFAULT (lower(hex(randomblob(12)))));
        CREATE VIRTUAL TABLE words USING fts5(body)
    """


def commit_and_compare(client: Connection) -> set[Any]:
    """Assert that the sandbox, a dry run and the commit have the same distinct codes."""
    rows = query(client, CODES)
    codes = set(rows)
    assert len(codes) == len(rows) > 0
    assert set(query(client, ON_SERVER)) == codes

    client.commit()
    assert set(query(client, CODES)) == codes
    client.commit()
    return codes


@each_begin
@pytest.mark.parametrize("shape", LOCAL | REMOTE)
def test_commit_stores_what_was_read(
    client: Connection, other: Connection, calls: list[events.Call], shape: str, begin: str
) -> None:
    other.executescript((LOCAL | REMOTE)[shape])
    calls.clear()

    client.execute(begin)
    client.execute(ADD, [1])
    client.execute(ADD, [2])
    client.executemany(ADD, [[key] for key in range(40, 2, -1)])

    dry_runs = [call.dry_runs for call in calls if call.dry_runs]
    assert bool(dry_runs) == (shape in REMOTE), dry_runs
    commit_and_compare(client)


@each_begin
@pytest.mark.parametrize("rows", ["(3), (1), (2)", ", ".join(["(NULL)"] * 300)], ids=len)
def test_multi_row_insert(client: Connection, other: Connection, begin: str, rows: str) -> None:
    other.executescript(TOKEN)
    client.execute(begin)
    client.execute(f"INSERT INTO invite (id) VALUES {rows}")
    before = query(client, "SELECT * FROM invite")

    commit_and_compare(client)
    assert query(client, "SELECT * FROM invite") == before


def test_returning_in_a_dry_run(client: Connection, other: Connection) -> None:
    other.executescript(REMOTE["two triggers"])
    assert query(client, "INSERT INTO invite (id) VALUES (1) RETURNING id") == [(1,)]
    [code] = query(client, "UPDATE invite SET team = json_error_position('x') RETURNING code")
    assert code in commit_and_compare(client)


DECIDED = {
    "USING": (
        on_invite("UPDATE invite SET code = abs(random()) % 2 WHERE id = new.id")
        + "CREATE TABLE arm (code, label); INSERT INTO arm VALUES (0, 'a'), (1, 'b')",
        "SELECT id, label FROM invite JOIN arm USING (code) ORDER BY id",
    ),
    "WHEN": (
        f"""{TOKEN}
        CREATE TRIGGER split AFTER UPDATE OF code ON invite WHEN new.code < '8' BEGIN
            UPDATE invite SET team = 2 WHERE id = new.id;
        END""",
        "SELECT id, team FROM invite",
    ),
    "INSTEAD OF": (
        on_invite("INSERT INTO mail VALUES (new.id, random())")
        + """
        CREATE VIEW mail AS SELECT invite AS a, code AS b FROM outbox;
        CREATE TRIGGER post INSTEAD OF INSERT ON mail BEGIN
            INSERT INTO outbox VALUES (new.a, new.b);
        END""",
        "SELECT * FROM outbox",
    ),
}


@pytest.mark.parametrize("shape", DECIDED)
def test_commit_stores_what_a_draw_has_decided(
    client: Connection, other: Connection, shape: str
) -> None:
    script, report = DECIDED[shape]
    other.executescript(script)
    client.executemany(ADD, [[key] for key in range(60)])

    before = query(client, report)
    client.commit()
    assert query(other, report) == before


def test_batch_skips_the_cipher_until_its_values_are_read(
    client: Connection, other: Connection
) -> None:
    other.executescript(TOKEN)
    codes = "SELECT code FROM invite ORDER BY code"

    assert measure(lambda: client.executemany(ADD, [[key] for key in range(60)])).entries == 1
    assert measure(lambda: query(client, codes)).entries == 0

    before = query(client, codes)
    client.commit()
    assert query(other, codes) == before


def test_batch_that_the_sandbox_applies_in_parts(
    client: Connection, other: Connection, calls: list[events.Call]
) -> None:
    other.executescript(TOKEN)
    client.executemany(ADD, [[key] for key in range(2100)])

    calls.clear()
    assert query(client, "SELECT count(DISTINCT code) FROM invite") == [(2100,)]
    assert not [call.dry_runs for call in calls if call.dry_runs]
    commit_and_compare(client)


@each_begin
@pytest.mark.parametrize("is_pipelined", [False, True])
def test_repetitions_draw_new_values(
    client: Connection, other: Connection, begin: str, is_pipelined: bool
) -> None:
    other.executescript(TOKEN)
    seen = set()

    def add(*keys: int) -> None:
        with client.pipeline() if is_pipelined else nullcontext():
            for key in keys:
                client.execute(ADD, [key])

    for _ in range(2):
        client.rollback()
        client.execute(begin)
        add(1)
        client.execute("SAVEPOINT attempt")
        for _ in range(2):
            client.execute("ROLLBACK TO attempt")
            add(2, 3)
            seen.update(query(client, CODES))

    with pytest.raises(IntegrityError):
        client.executemany(ADD, [[1], [4]])
    assert len(seen) == 10
    assert commit_and_compare(client) < seen


def test_write_can_compare_the_column_of_an_idle_trigger(
    client: Connection, other: Connection
) -> None:
    other.executescript(TOKEN)
    client.execute("INSERT INTO invite (code) VALUES ('given')")
    assert client.execute("UPDATE invite SET team = 1 WHERE code = 'given'").rowcount == 1


def test_idle_trigger_sends_no_keys(client: Connection, other: Connection) -> None:
    other.executescript(TOKEN)
    for key in range(100):
        client.execute("INSERT INTO invite VALUES (?, 1, 'given')", [key])
    assert measure(client.commit).bytes < 100 * 250


def test_pipeline_sends_one_key(client: Connection, other: Connection) -> None:
    other.executescript(TOKEN)
    client.execute("BEGIN")
    with client.pipeline():
        for key in range(100):
            client.execute(ADD, [key])

    assert 0 < measure(client.commit).bytes < 100 * 250
    assert len(set(query(client, CODES))) == 100


def test_dry_runs_omit_keys_until_a_value_is_read(client: Connection, other: Connection) -> None:
    other.executescript(TOKEN)
    for key in range(50):
        client.execute(ADD, [key])

    assert query(client, "SELECT count(*), max(team) FROM invite") == [(50, 1)]

    cost = measure(lambda: client.execute("INSERT INTO invite (id) VALUES (-2), (-3)"))
    assert cost.entries == 1
    assert cost.bytes < 50 * 250
    commit_and_compare(client)


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT * FROM invite",
        "SELECT link FROM invite",
        "SELECT secret FROM pending",
        "SELECT code FROM invite_search",
        "SELECT body FROM words",
        "SELECT code FROM reminder",
    ],
)
def test_value_that_is_read_indirectly(client: Connection, other: Connection, sql: str) -> None:
    other.executescript(f"""
        ALTER TABLE invite ADD link AS ('/join/' || code);
        CREATE VIEW pending AS SELECT code AS secret FROM invite;
        CREATE VIRTUAL TABLE invite_search USING fts5(code, content=invite, content_rowid=id);
        CREATE TABLE reminder (code);
        CREATE TRIGGER copy AFTER UPDATE ON invite BEGIN
            INSERT INTO words VALUES (new.code);
            INSERT INTO reminder VALUES (new.code);
        END;
        {TOKEN}
    """)
    client.execute("INSERT INTO invite (id) VALUES (1), (2)")
    before = query(client, sql)

    client.commit()
    assert query(client, sql) == before


def test_rival_cannot_move_a_value_that_was_read(client: Connection, other: Connection) -> None:
    is_new = "NOT EXISTS (SELECT 1 FROM outbox WHERE invite = new.id)"
    other.executescript(on_invite(set_code("random()"), when=is_new))
    client.executemany(ADD, [[1], [2]])
    query(client, "SELECT code FROM invite WHERE id = 2")

    other.execute("INSERT INTO outbox (invite) VALUES (1)")
    with pytest.raises(SerializationError):
        client.commit()
