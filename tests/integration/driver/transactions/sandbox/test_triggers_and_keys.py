"""The keys that SQLite generates inside triggers and new tables are the same in the sandbox."""

import pytest

from tests.support.io_modes import sync_only
from tests.support.sqlite_oracle import both as both

io_mode = sync_only
pytestmark = pytest.mark.every_case

TABLES = """
    CREATE TABLE post (id INTEGER PRIMARY KEY, title, seen);
    INSERT INTO post VALUES (1, 'a', NULL);
"""
AUDIT = "CREATE TABLE audit (id INTEGER PRIMARY KEY {}, title {})"
OLD_ROWS = "INSERT INTO audit VALUES (7, 'old'), (9, 'deleted'); DELETE FROM audit WHERE id = 9"
LOG = (
    "CREATE TRIGGER log AFTER UPDATE OF title ON post BEGIN "
    "INSERT INTO audit (title) VALUES (new.title); {} END"
)
READ_KEY = "UPDATE post SET seen = (SELECT max(id) FROM audit) WHERE id = 1;"
COPY_KEY = "CREATE TRIGGER copy AFTER INSERT ON audit BEGIN UPDATE post SET seen = new.id; END"
RENAME = "UPDATE post SET title = ? WHERE id = 1"


@pytest.fixture
def schema_script():
    return "CREATE TABLE unrelated (x)"


def assert_same_rows_before_and_after_commit(both, *tables):
    for end in ("COMMIT", "SELECT 1"):
        for table in tables:
            both.run(f"SELECT rowid, * FROM {table}")
        both.run(end)


@pytest.mark.parametrize(
    ("audit", "triggers", "needs_dry_run"),
    [
        (AUDIT.format("", ""), LOG.format(""), False),
        (AUDIT.format("AUTOINCREMENT", ""), LOG.format(""), False),
        (AUDIT.format("", "UNIQUE"), LOG.format(""), False),
        (AUDIT.format("AUTOINCREMENT", "UNIQUE"), LOG.format(""), True),
        (AUDIT.format("", ""), LOG.format(READ_KEY), True),
        (AUDIT.format("", ""), f"{LOG.format('')}; {COPY_KEY}", True),
    ],
    ids=["unread", "unread counter", "unique", "unique with a counter", "read", "copied"],
)
def test_trigger_inserts_into_an_existing_table(both, audit, triggers, needs_dry_run):
    both.begin(f"{TABLES}; {audit}; {OLD_ROWS}; {triggers}")
    both.run(RENAME, "b")

    assert bool(both.dry_runs) == needs_dry_run
    assert_same_rows_before_and_after_commit(both, "post", "audit")


def test_trigger_that_has_read_a_table_gets_its_next_keys(both):
    count = "UPDATE post SET seen = (SELECT count(*) FROM audit) WHERE id = 1; INSERT"
    trigger = LOG.format(READ_KEY).replace("INSERT", count)
    both.begin(f"{TABLES}; {AUDIT.format('', '')}; {OLD_ROWS}; {trigger}")
    both.run(RENAME, "b")
    both.run(RENAME, "c")
    both.run("SELECT * FROM audit, post")

    assert both.dry_runs == 0
    assert_same_rows_before_and_after_commit(both, "post", "audit")


@pytest.mark.parametrize(
    "audit", [AUDIT.format("AUTOINCREMENT", ""), "CREATE TABLE audit (id, title)"]
)
@pytest.mark.parametrize("is_stale", [False, True], ids=["in the sandbox", "stale"])
def test_trigger_inserts_into_a_new_table(both, audit, is_stale):
    both.begin(TABLES)
    both.run(audit)
    both.run(LOG.format(""))
    both.run("INSERT INTO audit (title) VALUES ('first')")
    if is_stale:
        both.run("INSERT INTO audit (title) SELECT name FROM pragma_table_info('post')")

    before = both.dry_runs
    both.run(RENAME, "b")
    both.run(RENAME, "c")
    assert both.dry_runs == before

    both.run("SELECT * FROM audit")
    assert bool(both.dry_runs) == is_stale

    insert = "INSERT INTO audit (title) VALUES ('last')"
    both.plain.execute(insert)
    assert both.connection.execute(insert).lastrowid == both.plain.last_insert_rowid()
    assert_same_rows_before_and_after_commit(both, "post", "audit")


def test_fetched_row_whose_key_looks_unassigned(both):
    both.begin(f"{TABLES}; INSERT INTO post VALUES (-1, 'b', NULL)")
    both.run("INSERT INTO post VALUES (2, 'c', NULL)")
    both.run("UPDATE post SET seen = 1 WHERE id = -1")

    assert both.dry_runs == 0
    assert_same_rows_before_and_after_commit(both, "post")
