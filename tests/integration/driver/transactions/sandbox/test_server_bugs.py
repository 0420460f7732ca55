"""A transaction reads what its commit stores, also where SQLite versions disagree."""

import pytest

from pyrqlite import Connection, IntegrityError
from pyrqlite.events import Call
from tests.support.clients import query
from tests.support.io_modes import sync_only

io_mode = sync_only
pytestmark = pytest.mark.every_case


@pytest.fixture
def schema_script() -> str:
    return """
        CREATE TABLE tag (id INTEGER PRIMARY KEY, name TEXT, is_used);
        CREATE TABLE post (id INTEGER PRIMARY KEY, tag INTEGER, author INTEGER, day INT NOT NULL);
        CREATE INDEX newest ON post (tag DESC);
        CREATE INDEX latest ON post (day DESC);
        CREATE TABLE pinned (tag INTEGER, UNIQUE (tag DESC));
        CREATE TABLE banned (tag INT PRIMARY KEY DESC);
        CREATE TABLE account (id INTEGER PRIMARY KEY, points INTEGER, balance DECIMAL, raw REAL);
        CREATE TABLE stock (id INTEGER PRIMARY KEY, count, loss INT AS (count * -1.5));
        CREATE TABLE item (sku TEXT PRIMARY KEY, label AS (upper(sku)), price REAL, seller INTEGER);
        INSERT INTO tag (id, name) VALUES (1, ''), (2, ''), (3, 'a');
        INSERT INTO post VALUES (1, 1, 1, 1), (2, NULL, NULL, 2);
        INSERT INTO pinned VALUES (1), (NULL);
        INSERT INTO banned VALUES (1), (NULL);
        INSERT INTO account VALUES (1, 0, 5, 0.7), (2, 1, 1, 0.4), (3, 1, 1, 0.3), (4, 1, 1, 0.2);
        INSERT INTO item (sku) VALUES ('a');
    """


TOUCH = "UPDATE tag SET is_used = 1"
UPSERT = "INSERT INTO item VALUES ('a', 1.5, 1234567890123456789) ON CONFLICT DO UPDATE SET "
FRAME = "SELECT count(*) OVER (ORDER BY raw {} BETWEEN {} PRECEDING AND {} FOLLOWING) FROM account"
# Pairs of a write and a query.
FOR_SERVER = [
    ("DELETE FROM tag WHERE id NOT IN (SELECT tag FROM post)", "SELECT id FROM tag"),
    ("DELETE FROM tag WHERE id NOT IN pinned", "SELECT id FROM tag"),
    ("DELETE FROM tag WHERE NOT id IN (SELECT * FROM banned)", "SELECT id FROM tag"),
    (TOUCH, "SELECT id FROM tag WHERE (id IN (SELECT tag FROM post)) IS NULL"),
    ("UPDATE account SET points = points * -1.5", "SELECT 'owes ' || points FROM account"),
    ("UPDATE account SET balance = '-0.00'", "SELECT balance FROM account"),
    ("INSERT INTO account (raw) VALUES (-0.0)", "SELECT raw FROM account"),
    ("UPDATE account SET points = -9223372036854775808.0", "SELECT points FROM account"),
    ("UPDATE account SET raw = raw + 'inf'", "SELECT raw FROM account"),
    ("UPDATE tag SET name = 'Inf'", "SELECT sum(name) FROM tag"),
    ("UPDATE tag SET name = 'Inf'", "SELECT id FROM tag WHERE CAST(name AS REAL) > 5"),
    ("UPDATE tag SET name = '-inf'", "SELECT id FROM tag WHERE 2 * (SELECT name) = 0"),
    ("UPDATE tag SET name = 'inf'", "SELECT id FROM tag GROUP BY id HAVING avg(name) = 0"),
    ("UPDATE tag SET is_used = -('\"inf\"' ->> '$')", "SELECT is_used FROM tag"),
    ("INSERT INTO stock VALUES (1, 0)", "SELECT loss FROM stock"),
    ("UPDATE account SET points = round(raw - 0.2)", "SELECT points FROM account"),
    ("UPDATE account SET points = round((SELECT 0.2 - raw), 0)", "SELECT points FROM account"),
    (f"{UPSERT} seller = excluded.seller", "SELECT seller FROM item"),
    (TOUCH, "SELECT group_concat(name) OVER (ORDER BY id ROWS 1 PRECEDING) > ',' FROM tag"),
    (TOUCH, "SELECT (SELECT sum(day) FROM post), row_number() OVER () FROM tag"),
    (TOUCH, "SELECT j.key, path FROM tag, json_tree('{\"a\":[1,[2]]}', '$.a[1]') j"),
    (TOUCH, "SELECT j.key, path FROM tag, json_tree('{\"a\":[1,[2]]}', '$.a' || '[1]') j"),
    ("UPDATE account SET points = 1", FRAME.format("DESC RANGE", 0.1, 0.2)),
    (
        "UPDATE account SET points = 1",
        "SELECT count(*) OVER (w RANGE 0.1 PRECEDING) FROM account WINDOW w AS (ORDER BY raw DESC)",
    ),
]
FOR_SANDBOX = [
    ("DELETE FROM tag WHERE id IN (SELECT tag FROM post)", "SELECT id FROM tag"),
    ("DELETE FROM tag WHERE id NOT IN (SELECT author FROM post)", "SELECT id FROM tag"),
    ("DELETE FROM tag WHERE id NOT IN (SELECT day FROM post)", "SELECT id FROM tag"),
    ("DELETE FROM tag WHERE id NOT IN (SELECT tag FROM post WHERE day)", "SELECT id FROM tag"),
    ("UPDATE account SET points = 0, balance = 0.0, raw = 0.0", "SELECT * FROM account"),
    ("UPDATE account SET points = round(raw), raw = round(raw - 0.2, 2)", "SELECT * FROM account"),
    ("UPDATE tag SET name = 'INF', is_used = id + 1", "SELECT name, is_used * 2 FROM tag"),
    (f"{UPSERT} price = excluded.price", "SELECT price FROM item"),
    (TOUCH, "SELECT j.key, path FROM tag, json_tree('{\"a\":[1,[2]]}', '$.a') j"),
    (TOUCH, "SELECT (SELECT count(*) FROM post), row_number() OVER () FROM tag"),
    ("UPDATE account SET points = 1", FRAME.format("RANGE", 0.1, 0.2)),
    ("UPDATE account SET points = 1", FRAME.format("DESC ROWS", 1, 1)),
]


@pytest.mark.parametrize(("write", "sql"), FOR_SERVER + FOR_SANDBOX)
def test_transaction_reads_what_it_stores(
    client: Connection, other: Connection, calls: list[Call], write: str, sql: str
) -> None:
    client.execute(write)
    seen = query(client, sql)
    has_dry_run = any(call.dry_runs for call in calls)
    client.commit()

    assert repr(seen) == repr(query(other, sql))
    assert has_dry_run == ((write, sql) in FOR_SERVER)


def test_rounding_in_the_schema(client: Connection, other: Connection, calls: list[Call]) -> None:
    other.execute("CREATE TABLE score (id INTEGER PRIMARY KEY, raw, points AS (round(raw)) STORED)")
    calls.clear()

    client.execute("INSERT INTO score VALUES (1, round(0.7 - 0.2, 2))")
    assert not any(call.dry_runs for call in calls)
    client.execute("INSERT INTO score VALUES (2, 0.7 - 0.2)")
    assert any(call.dry_runs for call in calls)


def test_arithmetic_still_matches_its_index(client: Connection, other: Connection) -> None:
    other.execute("CREATE UNIQUE INDEX slot ON post (day * 24 + author)")
    client.execute(
        "INSERT INTO post VALUES (3, 1, 1, 1) ON CONFLICT (day * 24 + author) DO NOTHING"
    )
    assert query(
        client, "SELECT count(*) FROM post INDEXED BY slot WHERE day * 24 + author = 25"
    ) == [(1,)]


def test_negative_zero_in_a_write_that_runs_later(client: Connection, other: Connection) -> None:
    sql = "SELECT points, balance FROM account WHERE id > 4"
    client.execute(
        "INSERT INTO account (points, balance, raw) VALUES (?, ?, ?)", [-0.0, "-0.00", 1]
    )

    seen = query(client, sql)
    client.commit()

    assert repr(seen) == repr(query(other, sql))


def test_update_of_a_new_table_in_the_order_of_its_index(
    client: Connection, other: Connection
) -> None:
    sql = "SELECT id, place FROM task ORDER BY id"
    client.execute("BEGIN")
    client.execute("CREATE TABLE task (id INTEGER PRIMARY KEY, due INTEGER, place INTEGER)")
    client.execute("CREATE INDEX by_due ON task (due)")
    client.execute("INSERT INTO task VALUES (1, 3, 0), (2, 2, 0), (3, 1, 0)")
    next_place = "SELECT max(place) + 1 FROM task AS other WHERE other.id <> task.id"
    client.execute(f"UPDATE task SET place = ({next_place}) WHERE due BETWEEN 1 AND 3")

    seen = query(client, sql)
    client.commit()

    assert seen == query(other, sql)


INDEXED_PAGES = """
    CREATE TABLE page (id INTEGER PRIMARY KEY, body);
    CREATE VIRTUAL TABLE search USING fts5(body);
    INSERT INTO page VALUES (1, 'old');
    INSERT INTO search VALUES ('old');
    CREATE TRIGGER changed AFTER UPDATE ON page BEGIN
        {} INTO search (rowid, body) VALUES (new.id, new.body);
    END
"""
PAGE_UPSERT = "INSERT INTO page VALUES (1, 'new') ON CONFLICT DO UPDATE SET body = excluded.body"


@pytest.mark.parametrize(
    ("step", "write"),
    [
        ("REPLACE", PAGE_UPSERT),
        ("INSERT OR IGNORE", PAGE_UPSERT),
        ("REPLACE", "UPDATE OR ABORT page SET body = 'new' WHERE id = 1"),
        ("INSERT", "UPDATE page SET body = 'new' WHERE id = 1"),
    ],
)
def test_statement_raises_the_error_of_its_index_trigger(
    client: Connection, other: Connection, step: str, write: str
) -> None:
    other.executescript(INDEXED_PAGES.format(step))

    with pytest.raises(IntegrityError):
        client.execute(write)


@pytest.mark.parametrize(
    ("step", "write"),
    [
        ("REPLACE", "UPDATE page SET body = 'new' WHERE id = 1"),
        ("REPLACE", PAGE_UPSERT.replace("(1,", "(2,")),
        ("DELETE FROM search WHERE rowid = old.id; INSERT", PAGE_UPSERT),
    ],
)
def test_sound_index_trigger_needs_no_dry_run(
    client: Connection, other: Connection, calls: list[Call], step: str, write: str
) -> None:
    other.executescript(INDEXED_PAGES.format(step))
    calls.clear()

    client.execute(write)

    assert not any(call.dry_runs for call in calls)


def test_upsert_overrides_the_index_trigger_of_another_table(
    client: Connection, other: Connection
) -> None:
    other.executescript(f"""
        {INDEXED_PAGES.format("REPLACE").replace("AFTER UPDATE", "AFTER INSERT")};
        CREATE TRIGGER published AFTER UPDATE ON tag BEGIN
            DELETE FROM page WHERE id = 1; INSERT INTO page VALUES (1, 'new');
        END
    """)

    with pytest.raises(IntegrityError):
        client.execute("INSERT INTO tag (id) VALUES (1) ON CONFLICT DO UPDATE SET name = 'b'")
