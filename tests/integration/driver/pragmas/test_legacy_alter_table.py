"""PRAGMA legacy_alter_table has the same effect as in SQLite, although no node runs it."""

import sqlite3 as standard
from contextlib import closing
from typing import Any

import pytest

import pyrqlite
from pyrqlite import sqlite3
from pyrqlite._transport.sans_io import Request
from tests.support.meter import count_requests
from tests.support.node_contents import contents, replay, rows, wait_for_replication
from tests.support.plain_http import post
from tests.support.rqlited import NodeOptions
from tests.support.servers import ClusterFactory, RunningServer

SCHEMA = """
CREATE TABLE owner (id INTEGER PRIMARY KEY, name TEXT UNIQUE);
CREATE TABLE pet (name TEXT PRIMARY KEY, owner_id REFERENCES owner ON DELETE CASCADE);
CREATE VIRTUAL TABLE search USING fts5(text);
CREATE VIEW names AS SELECT name FROM owner UNION SELECT name FROM pet;
INSERT INTO owner VALUES (1, 'Ann');
INSERT INTO pet VALUES ('Rex', 1);
"""
ON, OFF = "PRAGMA legacy_alter_table = ON", "PRAGMA legacy_alter_table = OFF"
FAILING = "ALTER TABLE owner RENAME TO search"
REBUILD = [
    "INSERT INTO search VALUES ('a'), ('b'), ('c')",
    ON,
    "ALTER TABLE owner RENAME TO former",
    "CREATE TABLE rebuilt (id INTEGER PRIMARY KEY, name TEXT NOT NULL)",
    "INSERT INTO rebuilt SELECT * FROM former ORDER BY id",
    "ALTER TABLE rebuilt RENAME TO owner",
    "INSERT INTO owner VALUES (2, 'Bob')",
    "DELETE FROM former",
    "SELECT * FROM names ORDER BY 1",
    OFF,
    "ALTER TABLE pet RENAME TO animal",
]
WITH_ERROR = [*REBUILD[:-2], FAILING, *REBUILD[-2:]]
STATE = ["SELECT name, sql FROM sqlite_master ORDER BY 1", "SELECT * FROM names ORDER BY 1"]
PROGRAMS = {
    "autocommit": WITH_ERROR,
    "transaction": ["BEGIN", *WITH_ERROR, *STATE, "COMMIT"],
    "script": ["; ".join(REBUILD)],
    "failed dry run": [ON, "BEGIN", FAILING, "ROLLBACK", *REBUILD[-2:]],
}


def outcome(connection: Any, sql: str) -> Any:
    try:
        return (connection.executescript if ";" in sql else connection.execute)(sql).fetchall()
    except standard.OperationalError as error:
        return str(error)


def compare(url: str, program: list[str], schema: str = SCHEMA, state: list[str] = STATE) -> None:
    with (
        closing(sqlite3.connect(url, isolation_level=None)) as connection,
        closing(standard.connect(":memory:", isolation_level=None)) as oracle,
    ):
        for sql in (schema, *program, *state):
            assert outcome(connection, sql) == outcome(oracle, sql), sql


@pytest.mark.parametrize("keys", ["ON", "OFF"])
@pytest.mark.parametrize("program", PROGRAMS)
def test_renames_match_sqlite(fk_server: str, keys: str, program: str) -> None:
    compare(fk_server, [f"PRAGMA foreign_keys = {keys}", *PROGRAMS[program]])


def test_a_failed_script_keeps_its_earlier_renames(fk_server: str) -> None:
    compare(fk_server, ["PRAGMA foreign_keys = ON", "; ".join(WITH_ERROR)])


SHOP = """
CREATE TABLE audit (what, day);
CREATE TABLE client (
    id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT COLLATE NOCASE UNIQUE, shout AS (upper(name))
);
CREATE TABLE "the page" (slug TEXT PRIMARY KEY, up REFERENCES "the page", body CHECK (body != ''));
CREATE TABLE line (sale, n, PRIMARY KEY (sale, n DESC)) WITHOUT ROWID;
CREATE TABLE sale (
    client REFERENCES client ON DELETE CASCADE, a, b, FOREIGN KEY (a, b) REFERENCES line
);
CREATE INDEX initials ON client (substr(name, 1, 1)) WHERE id > 1;
CREATE VIRTUAL TABLE search USING fts5(body, content="the page");
CREATE VIEW buyers AS SELECT name FROM client JOIN sale ON client = id;
CREATE VIEW buyer_count AS SELECT count(*) AS n FROM buyers;
CREATE TRIGGER b INSTEAD OF DELETE ON buyers BEGIN INSERT INTO audit (what) VALUES ('view'); END;
CREATE TRIGGER z AFTER INSERT ON main.client BEGIN INSERT INTO audit (what) VALUES ('z'); END;
CREATE TRIGGER a AFTER INSERT ON client BEGIN
    INSERT INTO audit VALUES ('a', date('now') > '2000');
END;
CREATE TRIGGER y AFTER INSERT ON sale BEGIN INSERT INTO audit (what) SELECT n FROM buyer_count; END;
CREATE TRIGGER x AFTER INSERT ON sale BEGIN INSERT INTO audit (what) VALUES ('x'); END;
INSERT INTO client (id, name) VALUES (1, 'Ann'), (2, 'Bob'), (9, 'Gone');
DELETE FROM client WHERE id = 9;
INSERT INTO "the page" (rowid, slug, up, body) VALUES (4, 'b', NULL, 'tea'), (8, 'a', 'b', 'milk');
INSERT INTO search (search) VALUES ('rebuild');
INSERT INTO line VALUES (1, 1), (1, 2);
INSERT INTO sale VALUES (2, 1, 2);
"""
SHOP_STATE = [
    "SELECT type, name, tbl_name, sql FROM sqlite_master ORDER BY 2",
    "SELECT * FROM sqlite_sequence ORDER BY 1",
    "SELECT rowid, * FROM audit",
    "SELECT * FROM sale",
]
MIGRATIONS = {
    "counter and triggers": [
        "ALTER TABLE client RENAME TO former",
        "CREATE TABLE client (id INTEGER PRIMARY KEY, name)",
        "INSERT INTO former (name) VALUES ('Cy')",
        "INSERT INTO sale VALUES (1, 1, 1)",
        "SELECT * FROM former ORDER BY id",
    ],
    "rowids": [
        'ALTER TABLE "the page" RENAME TO "it\'s"',
        "ALTER TABLE main.line RENAME TO item",
        'SELECT rowid, * FROM "it\'s" ORDER BY 1',
        "SELECT * FROM item",
    ],
    "broken view": [
        "CREATE VIEW days AS SELECT day FROM audit",
        "CREATE VIEW first_day AS SELECT min(day) FROM days",
        "DROP TRIGGER a",
        "DROP TABLE audit",
        "CREATE TABLE audit (what)",
        "ALTER TABLE sale RENAME TO purchase",
        "ALTER TABLE purchase RENAME TO sale",
    ],
    "broken triggers": [
        "CREATE TABLE i (a)",
        "CREATE TABLE u (a, b)",
        "CREATE TABLE d (a)",
        "CREATE VIEW v AS SELECT 1 AS a",
        "CREATE TRIGGER on_i AFTER INSERT ON i BEGIN SELECT new.gone; END",
        "CREATE TRIGGER on_u AFTER UPDATE OF b ON u BEGIN SELECT gone FROM audit; END",
        "CREATE TRIGGER on_d AFTER DELETE ON d BEGIN DELETE FROM gone; END",
        "CREATE TRIGGER on_v INSTEAD OF DELETE ON v BEGIN SELECT old.gone; END",
        "ALTER TABLE search RENAME TO finder",
    ],
}


def in_way(way: str, statements: list[str]) -> list[str]:
    if way == "transaction":
        return ["BEGIN", *statements, "COMMIT"]
    if way == "script":
        return ["; ".join(statements), *(sql for sql in statements if sql.startswith("SELECT"))]
    return statements


@pytest.mark.every_case
@pytest.mark.parametrize("migration", MIGRATIONS)
@pytest.mark.parametrize(
    "way", [pytest.param("autocommit", marks=pytest.mark.slow), "transaction", "script"]
)
def test_nothing_is_lost(fk_server: str, way: str, migration: str) -> None:
    program = ["PRAGMA foreign_keys = OFF", ON, *in_way(way, MIGRATIONS[migration])]
    compare(fk_server, program, SHOP, SHOP_STATE)


@pytest.mark.every_case
@pytest.mark.parametrize("way", ["autocommit", "script"])
def test_copy_leaves_the_last_rowid_alone(server: RunningServer, way: str) -> None:
    steps = [
        "INSERT INTO pet (rowid, name) VALUES (7, 'Tom')",
        "ALTER TABLE owner RENAME TO former",
    ]
    state = ["SELECT last_insert_rowid(), changes()"]
    compare(server.url, [ON, *in_way(way, steps)], state=state)


def test_script_cannot_read_the_rowid_of_the_copy(server: RunningServer) -> None:
    rename = "ALTER TABLE owner RENAME TO former"
    read = "INSERT INTO pet VALUES (last_insert_rowid(), NULL)"
    with closing(pyrqlite.connect(server.url, autocommit=True, foreign_keys=False)) as connection:
        connection.executescript(SCHEMA)
        with pytest.raises(pyrqlite.NotSupportedError, match="last_insert_rowid"):
            connection.executescript(f"{ON}; {rename}; {read}")

        connection.executescript(f"{rename}; INSERT INTO former VALUES (5, 'Eve'); {read}")
        assert connection.execute("SELECT min(name) FROM pet").fetchall() == [("5",)]


def test_script_cannot_read_the_row_count_of_the_copy(server: RunningServer) -> None:
    script = (
        "DELETE FROM pet; ALTER TABLE owner RENAME TO former; INSERT INTO pet SELECT changes(), 1"
    )
    with closing(pyrqlite.connect(server.url, autocommit=True, foreign_keys=False)) as connection:
        connection.executescript(SCHEMA + ON)
        with pytest.raises(pyrqlite.NotSupportedError, match="changes"):
            connection.executescript(script)


@pytest.mark.every_case
@pytest.mark.parametrize(
    "ddl",
    [
        "CREATE TABLE tag (id PRIMARY KEY, up REFERENCES tag DEFAULT '\ufffd')",
        "CREATE TABLE tag (id); CREATE VIEW tags AS SELECT '\ufffd' FROM tag",
    ],
    ids=["table", "view"],
)
def test_text_that_may_be_invalid_is_not_recreated(server: RunningServer, ddl: str) -> None:
    with closing(sqlite3.connect(server.url, isolation_level=None)) as connection:
        connection.executescript(f"{ddl}; {ON}")
        with pytest.raises(sqlite3.NotSupportedError, match=r"cannot create tags? again"):
            connection.execute("ALTER TABLE tag RENAME TO label")


def test_script_with_random_values_keeps_the_setting(server: RunningServer) -> None:
    script = "ALTER TABLE owner RENAME TO former; UPDATE pet SET name = hex(randomblob(8))"
    compare(server.url, ["INSERT INTO pet VALUES ('Tom', 1)", ON, script], state=STATE[:1])


def test_virtual_parent_is_refused(server: RunningServer) -> None:
    with closing(sqlite3.connect(server.url, isolation_level=None)) as connection:
        connection.executescript(f"{SCHEMA} CREATE TABLE hit (id REFERENCES search); {ON}")
        with pytest.raises(sqlite3.NotSupportedError, match=r"legacy_alter_table.*search"):
            connection.execute("ALTER TABLE search RENAME TO finder")


@pytest.mark.main
@pytest.mark.every_case
@pytest.mark.parametrize("way", ["transaction", "script"])
def test_feed_follows_the_copy_and_reloads_no_other_table(server: RunningServer, way: str) -> None:
    with closing(pyrqlite.connect(server.url, autocommit=True, foreign_keys=False)) as connection:
        connection.executescript(f"""
            {SCHEMA} CREATE TABLE note (id INTEGER PRIMARY KEY, text);
            CREATE TRIGGER noted AFTER UPDATE ON note BEGIN INSERT INTO search VALUES (new.text); END;
            {ON}
        """)
        connection.admin.track("owner")
        connection.admin.track("note")
        *_, last = connection.changes(follow=False)
        connection.execute("UPDATE owner SET name = 'Anne'")
        *_, last = connection.changes(after=last.position, follow=False)

        for sql in in_way(way, ["ALTER TABLE owner RENAME TO former", "DELETE FROM search"]):
            (connection.executescript if ";" in sql else connection.execute)(sql)
        post(server.url, "/db/execute", ["INSERT INTO former VALUES (7, 'Eve')"])

        changes = list(connection.changes(after=last.position, follow=False))
        assert {change.table for change in changes} == {"owner", "former"}
        assert ("former", (7,)) in [(change.table, change.key) for change in changes]


@pytest.mark.every_case
@pytest.mark.parametrize("way", ["autocommit", "script"])
@pytest.mark.parametrize(
    "ddl",
    [
        "CREATE TABLE visit (pet references pet)",
        "CREATE VIEW pets AS SELECT * FROM pet",
        "CREATE TRIGGER adopt AFTER INSERT ON owner BEGIN DELETE FROM pet; END",
        "DROP VIEW names; CREATE VIEW names AS SELECT name FROM pet",
    ],
    ids=["child", "view", "trigger", "other definition"],
)
def test_object_that_appears_just_before_the_commit_is_left_alone(
    server: RunningServer, way: str, ddl: str
) -> None:
    pending = [ddl]

    def interfere(request: Request) -> None:
        body = request.body or b""
        if pending and b"RENAME TO" in body and b"_pyrqlite_slots" in body:
            post(server.url, "/db/execute", [pending.pop()])

    with closing(pyrqlite.connect(server.url, autocommit=True, foreign_keys=False)) as connection:
        connection.executescript(SCHEMA + ON)
        count_requests(connection).before = interfere
        run = connection.executescript if way == "script" else connection.execute
        run("ALTER TABLE pet RENAME TO animal")

        assert not pending
        definitions = connection.execute("SELECT sql FROM sqlite_master").fetchall()
        assert (ddl.removeprefix("DROP VIEW names; "),) in definitions


def test_requests_do_not_grow_with_the_views_and_triggers(server: RunningServer) -> None:
    def requests_for(table: str, count: int) -> int:
        script = f"CREATE TABLE {table} (a); {ON};"
        for name in (f"{table}{number}" for number in range(count)):
            script += f"""
                CREATE TABLE {name} (a);
                CREATE VIEW v_{name} AS SELECT a FROM {table};
                CREATE TRIGGER t_{name} AFTER INSERT ON {name} BEGIN DELETE FROM {table}; END;
            """

        with closing(pyrqlite.connect(server.url, autocommit=True)) as connection:
            connection.executescript(script)
            traffic = count_requests(connection)
            connection.execute(f"ALTER TABLE {table} RENAME TO former_{table}")
            connection.executescript(f"CREATE TABLE {table} (a)")
            return len(traffic.paths)

    assert requests_for("few", 1) >= requests_for("many", 10)


@pytest.mark.parametrize("keys", ["ON", "OFF"])
def test_sqlite_utils_transforms_a_parent(fk_server: str, keys: str) -> None:
    sqlite_utils = pytest.importorskip("sqlite_utils")

    def transform(connection: Any) -> list[Any]:
        with closing(connection):
            connection.executescript(f"{SCHEMA} PRAGMA foreign_keys = {keys}")
            owner = sqlite_utils.Database(connection)["owner"]
            owner.transform(not_null={"name"})
            owner.transform(defaults={"name": "?"}, keep_table="former")
            return [outcome(connection, sql) for sql in (*STATE, "SELECT * FROM former, pet")]

    assert transform(sqlite3.connect(fk_server)) == transform(standard.connect(":memory:"))


@pytest.mark.cluster
@pytest.mark.parametrize("foreign_keys", [False, True])
def test_nodes_agree_after_a_restart(cluster_factory: ClusterFactory, foreign_keys: bool) -> None:
    cluster = cluster_factory(options=NodeOptions(foreign_keys=foreign_keys))
    after_error = [ON, FAILING, OFF, "ALTER TABLE animal RENAME TO pet"]
    compare(cluster.leader().url, [*PROGRAMS["transaction"], *after_error])
    wait_for_replication(cluster)
    before = contents(cluster.leader()), rows(cluster.leader(), STATE[0])
    replay(cluster)
    assert [(contents(node), rows(node, STATE[0])) for node in cluster.nodes] == [before] * 3


@pytest.mark.parametrize("method", ["execute", "executescript"])
def test_rename_obeys_the_schema_name(server: RunningServer, method: str) -> None:
    with closing(sqlite3.connect(server.url, isolation_level=None)) as connection:
        connection.executescript("""
            CREATE TABLE shop (id INTEGER PRIMARY KEY); CREATE TABLE till (shop REFERENCES shop);
            PRAGMA legacy_alter_table = ON
        """)
        with pytest.raises(sqlite3.OperationalError, match=r"no such table: staging\.shop"):
            getattr(connection, method)("ALTER TABLE staging.shop RENAME TO old")

        getattr(connection, method)("ALTER TABLE MAIN.shop RENAME TO old")
        assert connection.execute("PRAGMA foreign_key_list(till)").fetchone()[2] == "shop"
