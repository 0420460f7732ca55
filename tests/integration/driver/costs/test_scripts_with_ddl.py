"""A script that alternates DDL and writes needs one dry run, and still pins its triggers."""

import sqlite3
from contextlib import closing

import pytest

from pyrqlite import Connection, DatabaseError
from tests.support.clients import Connect, as_process, query
from tests.support.meter import measure

DAY = "2001-09-09"
SCHEMA = """
CREATE TABLE item (id INTEGER PRIMARY KEY, n, code);
CREATE INDEX by_code ON item (code);
CREATE TABLE trail (item, at DEFAULT CURRENT_DATE);
CREATE TRIGGER audit AFTER UPDATE ON item BEGIN INSERT INTO trail (item) VALUES (new.id); END;
CREATE TRIGGER again AFTER UPDATE ON item BEGIN INSERT INTO trail (item) VALUES (-new.id); END;
INSERT INTO item VALUES (1, 0, 'a'), (2, 0, 'b');
"""
# This takes the script's first dry run.
START = "CREATE TABLE IF NOT EXISTS step (n); INSERT INTO step VALUES (1);"
UPDATE = "UPDATE item SET n = n + 1 WHERE id = 1;"
MIGRATION = [
    "ALTER TABLE item ADD COLUMN price",
    "ALTER TABLE trail RENAME at TO day",
    "ALTER TABLE trail RENAME TO history",
    "ALTER TABLE history RENAME TO trail",
    "CREATE TABLE tag (name, made DEFAULT CURRENT_DATE); INSERT INTO tag (name) VALUES ('new')",
    "CREATE TRIGGER tagged AFTER INSERT ON trail BEGIN INSERT INTO tag (name) VALUES (new.item); END",
    "ALTER TABLE item DROP COLUMN price",
    "DROP TABLE trail; CREATE TABLE trail (item, since DEFAULT CURRENT_DATE)",
]
LEGACY_RENAME = [
    "PRAGMA legacy_alter_table = ON; ALTER TABLE trail RENAME TO old;"
    "PRAGMA legacy_alter_table = OFF; CREATE TABLE trail (item, at DEFAULT CURRENT_DATE)",
]
ONLY_ON_SERVER = [
    "CREATE TABLE copy AS SELECT * FROM item; INSERT INTO copy (id) VALUES (9)",
]


@pytest.fixture
def client(url: str, connect_autocommit: Connect) -> Connection:
    connection = connect_autocommit(url, clock=lambda: 1e9)
    connection.executescript(SCHEMA)
    return connection


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("first", "is_tracked", "expected"),
    [([], False, 1), ([], True, 1), (LEGACY_RENAME, False, 1), (ONLY_ON_SERVER, False, 2)],
    ids=["plain", "tracked", "legacy", "server"],
)
def test_migration(client: Connection, first: list[str], is_tracked: bool, expected: int) -> None:
    if is_tracked:
        client.admin.track()
    script = START + "".join(f"{ddl}; {UPDATE}" for ddl in [*first, *MIGRATION])
    cost = measure(lambda: client.executescript(script))
    dry_runs = sum(sent.target.startswith("/db/request") for sent in cost.requests)
    assert dry_runs == expected

    with closing(sqlite3.connect(":memory:")) as oracle:
        oracle.executescript((SCHEMA + script).replace("CURRENT_DATE", repr(DAY)))
        for table in ("item", "trail", "tag"):
            sql = f"SELECT * FROM {table} ORDER BY rowid"
            assert query(client, sql) == oracle.execute(sql).fetchall()


def test_failed_ddl_stores_nothing(client: Connection) -> None:
    for ddl, message in [
        ("ALTER TABLE item ADD COLUMN n", "duplicate column"),
        ("CREATE UNIQUE INDEX by_n ON item (n)", "UNIQUE constraint"),
    ]:
        with pytest.raises(DatabaseError, match=message):
            client.executescript(f"{START} {ddl}; INSERT INTO item (n) VALUES (5)")
    assert query(client, "SELECT * FROM sqlite_schema WHERE name = 'step'") == []


def test_table_of_another_client(client: Connection, url: str, connect_autocommit: Connect) -> None:
    client.execute(UPDATE)
    other = connect_autocommit(url, **as_process(1))
    other.execute("CREATE TABLE tag (name, made DEFAULT CURRENT_DATE)")

    client.executescript(f"""{START}
        CREATE TABLE IF NOT EXISTS tag (name, made);
        INSERT INTO tag (name) VALUES ('new')
    """)
    assert query(client, "SELECT * FROM tag") == [("new", DAY)]


def test_feed_reloads_only_the_altered_table(client: Connection) -> None:
    client.admin.track()
    changes = list(client.changes(follow=False))
    for ddl in [
        "ALTER TABLE trail RENAME at TO day",
        "DROP TRIGGER again; ALTER TABLE trail ADD COLUMN who",
    ]:
        client.executescript(f"{START} {ddl}; {UPDATE}")
        changes = list(client.changes(after=changes[-1].position, follow=False))
        assert [change.is_reset for change in changes if change.table == "item"] == [False], ddl


def test_short_script_does_not_copy_a_large_schema(client: Connection) -> None:
    client.executescript(";".join(f"CREATE TABLE extra{n} (a)" for n in range(30)))

    cost = measure(lambda: client.executescript(START * 2))
    assert sum(sent.target.startswith("/db/request") for sent in cost.requests) == 2


def test_reads_after_recreation(client: Connection, url: str, connect_autocommit: Connect) -> None:
    def column_name() -> str:
        description = client.execute("SELECT code FROM item WHERE id = 1").description
        assert description is not None
        return description[0][0]

    def read_in_transaction() -> None:
        with client.transaction():
            column_name()

    for _ in range(3):
        client.executescript(f"DROP TABLE item; DROP TABLE trail; {SCHEMA}")
        client.execute(UPDATE)
        column_name()
        assert len(measure(column_name).requests) == 1
        assert len(measure(read_in_transaction).requests) == 1

    other = connect_autocommit(url, **as_process(1))
    other.execute("ALTER TABLE item RENAME code TO CODE")
    assert column_name() == "CODE"


def test_recreated_triggers_fire_in_their_new_order(client: Connection) -> None:
    insert = "INSERT INTO sale VALUES (1)"
    read = "SELECT steps FROM summary WHERE id = 1"
    for names in [("bill", "ship"), ("ship", "bill")] * 2:
        script = """
            DROP TABLE IF EXISTS sale;
            DROP TABLE IF EXISTS summary;
            CREATE TABLE sale (id INTEGER PRIMARY KEY);
            CREATE TABLE summary (id INTEGER PRIMARY KEY, steps);
            INSERT INTO summary VALUES (1, '');
        """
        for name in names:
            script += f"""CREATE TRIGGER {name} AFTER INSERT ON sale BEGIN
                UPDATE summary SET steps = steps || '{name}' WHERE id = 1;
            END;"""
        client.executescript(script)

        with closing(sqlite3.connect(":memory:")) as oracle, client.transaction():
            oracle.executescript(script + insert)
            client.execute(insert)
            assert query(client, read) == oracle.execute(read).fetchall()
