"""With a sound index, the pad changes no result, and each request adds it once."""

from contextlib import closing

import apsw
import pytest

import pyrqlite
from tests.integration.driver.full_text.documents import (
    DOCUMENTS,
    RANKS,
    TOTALS,
    Logged,
    by_file,
    by_script,
    by_transaction,
    one_by_one,
)
from tests.support.clients import query

UPDATES = [f"UPDATE doc SET body = 'tea {'x ' * n}' WHERE id = {n % 5 + 1}" for n in range(150)]
UNPREDICTABLE = "CREATE TABLE copy AS SELECT * FROM doc"  # only a server knows its columns


def assert_as_in_sqlite(connection, statements):
    with closing(apsw.Connection(":memory:")) as plain:
        plain.execute(DOCUMENTS)
        for sql in statements:
            plain.execute(sql).fetchall()
        for sql in ("SELECT * FROM doc", "SELECT * FROM log", TOTALS, RANKS):
            assert query(connection, sql) == plain.execute(sql).fetchall(), sql


@pytest.mark.parametrize("run", [by_transaction, by_script, by_file])
def test_one_pad_for_many_writes(other, run):
    statements = [sql for update in UPDATES for sql in (update, "INSERT INTO log VALUES (1)")]
    logged = Logged(other)

    run(other, statements)

    assert logged.pads == [1]
    assert_as_in_sqlite(other, statements)


def test_one_pad_for_a_dry_run(client):
    for sql in UPDATES[:20]:
        client.execute(sql)
    logged = Logged(client)

    assert_as_in_sqlite(client, UPDATES[:20])

    assert set(logged.pads) == {1}


def test_other_writes_have_no_pad(other):
    logged = Logged(other)

    other.execute("INSERT INTO doc (body) VALUES ('new')")
    other.execute("INSERT INTO search (search) VALUES ('optimize')")
    other.execute("DELETE FROM log")

    assert (len(logged.requests), logged.pads) == (3, [])


@pytest.mark.parametrize("run", [by_transaction, by_script, by_file])
@pytest.mark.parametrize(
    "between",
    [
        "INSERT INTO log SELECT round(rank, 9) FROM search('tea')",
        "INSERT INTO log SELECT round(bm25(search), 9) FROM search('tea')",
        "INSERT INTO search (search) VALUES ('rebuild')",
        "CREATE INDEX by_body ON doc (body)",
    ],
)
def test_the_pad_ends_before(other, run, between):
    statements = [UPDATES[0], between, UPDATES[1]]
    logged = Logged(other)

    run(other, statements)

    assert logged.pads[-1] == 2
    assert_as_in_sqlite(other, statements)


@pytest.mark.parametrize("run", [by_script, by_file])
@pytest.mark.parametrize("before", [[], [UNPREDICTABLE]])
def test_a_trigger_that_the_script_has_moved_is_padded(other, run, before):
    statements = [
        *before,
        "CREATE TRIGGER relay AFTER INSERT ON log BEGIN DELETE FROM doc WHERE id = new.value; END",
        "INSERT INTO log VALUES (2)",
    ]
    logged = Logged(other)

    run(other, statements)

    assert logged.pads == [1]
    assert_as_in_sqlite(other, statements)


@pytest.mark.parametrize("run", [by_script, by_file])
def test_changes_ignores_the_pad(other, run):
    statements = [
        "INSERT INTO log VALUES (1), (2), (3)",
        "UPDATE doc SET rank = changes() WHERE id = 1",
        "INSERT INTO log VALUES (changes())",
        "DELETE FROM doc WHERE id = 99",
        "INSERT INTO log SELECT changes() + 0 * rank FROM search('milk')",
    ]
    run(other, statements)

    assert_as_in_sqlite(other, statements)


@pytest.mark.parametrize("run", [one_by_one, by_script, by_file])
def test_changes_counts_the_rows_of_a_padded_write(other, run):
    run(other, ["DELETE FROM doc WHERE id > 2", "INSERT INTO log VALUES (changes())"])

    assert query(other, "SELECT * FROM log") == [(3,)]


def test_a_file_keeps_what_sqlite_keeps(other):
    kept = ["UPDATE doc SET body = 'tea' WHERE id = 5", "UPDATE doc SET slug = 'a' WHERE id = 1"]
    statements = [kept[0], "UPDATE OR FAIL doc SET slug = 'a'", "DELETE FROM doc"]

    with pytest.raises(pyrqlite.IntegrityError, match="line 2: UNIQUE constraint failed"):
        by_file(other, statements)

    assert_as_in_sqlite(other, kept)


def in_transactions(statements):
    return [sql for statement in statements for sql in ("BEGIN", statement, "COMMIT")]


def test_a_files_short_transactions_share_a_pad(other):
    logged = Logged(other)

    by_file(other, in_transactions(UPDATES[:40]))

    assert logged.pads == [2]
    assert_as_in_sqlite(other, UPDATES[:40])


@pytest.mark.parametrize("resolution", ["ABORT", "FAIL", "ROLLBACK"])
def test_a_file_keeps_the_transactions_before_one_that_fails(other, resolution):
    failing = ["BEGIN", UPDATES[2], f"UPDATE OR {resolution} doc SET slug = 'a'", "COMMIT"]
    statements = [*in_transactions(UPDATES[:2]), *failing, *in_transactions(UPDATES[3:5])]

    with pytest.raises(pyrqlite.IntegrityError, match=r"line 9: UNIQUE.*line 7 was rolled back"):
        by_file(other, statements)

    assert_as_in_sqlite(other, UPDATES[:2])


def test_a_file_stops_at_an_invalid_begin(other):
    statements = [*in_transactions(UPDATES[:2]), "BEGIN WORK", UPDATES[2], "COMMIT"]

    with pytest.raises(pyrqlite.DatabaseError, match='line 7: near "WORK": syntax error'):
        by_file(other, statements)

    assert_as_in_sqlite(other, UPDATES[:2])


def test_a_files_rollback_is_not_shared(other):
    by_file(other, [*in_transactions(UPDATES[:2]), "BEGIN", UPDATES[2], "ROLLBACK"])

    assert_as_in_sqlite(other, UPDATES[:2])


@pytest.mark.parametrize(
    ("key", "first"),
    [("DEFERRABLE INITIALLY DEFERRED", "SELECT 1"), ("", "PRAGMA defer_foreign_keys = ON")],
)
def test_a_file_checks_deferred_keys_at_each_commit(connect, key, first):
    connection = connect(autocommit=True, foreign_keys=True)
    connection.executescript(
        f"CREATE TABLE tag (doc REFERENCES doc {key}); INSERT INTO tag VALUES (2)"
    )
    statements = [first, *in_transactions(["DELETE FROM doc WHERE id = 2", "DELETE FROM tag"])]

    with pytest.raises(pyrqlite.IntegrityError, match="FOREIGN KEY"):
        by_file(connection, statements)

    assert_as_in_sqlite(connection, [])


def test_other_ddl_does_not_give_each_write_of_a_file_its_own_pad(connect):
    connection = connect(autocommit=True, foreign_keys=True)
    connection.execute("CREATE TABLE tag (doc REFERENCES doc)")
    statements = [f"DELETE FROM doc WHERE id = {key}" for key in (1, 3, 5)]
    logged = Logged(connection)

    by_file(connection, ["CREATE TABLE unrelated (a)", *statements])

    assert logged.pads == [1]
    assert_as_in_sqlite(connection, statements)


@pytest.mark.parametrize("run", [by_transaction, by_script])
def test_drop_table_fires_a_new_trigger(connect, run):
    connection = connect(autocommit=True, foreign_keys=True)
    connection.executescript("""
        CREATE TABLE shelf (id PRIMARY KEY); INSERT INTO shelf VALUES (1);
        CREATE TABLE box (shelf REFERENCES shelf ON DELETE CASCADE); INSERT INTO box VALUES (1);
    """)
    delete = "DELETE FROM doc WHERE id = 1"
    trigger = f"CREATE TRIGGER relay AFTER DELETE ON box BEGIN {delete}; END"
    logged = Logged(connection)

    run(connection, [trigger, "DROP TABLE shelf"])

    assert set(logged.pads) == {1}
    assert_as_in_sqlite(connection, [delete])


@pytest.mark.parametrize("ddl", ["ALTER TABLE doc ADD note", "CREATE INDEX ranked ON doc (rank)"])
def test_a_migration_beside_an_index_needs_no_dry_run(other, ddl):
    logged = Logged(other)

    by_script(other, [ddl, UPDATES[0]])

    assert sum(ddl in request for request in logged.requests) == 1
    assert_as_in_sqlite(other, [ddl, UPDATES[0]])


def test_a_file_checks_deferred_keys_after_each_statement(connect):
    connection = connect(autocommit=True, foreign_keys=True)
    connection.executescript("""
        CREATE TABLE tag (doc REFERENCES doc DEFERRABLE INITIALLY DEFERRED);
        INSERT INTO tag VALUES (2);
    """)
    statements = [UPDATES[0], "DELETE FROM doc WHERE id = 2", "DELETE FROM tag"]

    with pytest.raises(pyrqlite.IntegrityError, match="line 2"):
        by_file(connection, statements)

    assert_as_in_sqlite(connection, statements[:1])


def test_a_file_checks_its_own_deferred_keys_after_each_statement(connect):
    connection = connect(autocommit=True, foreign_keys=True)
    statements = [
        "CREATE TABLE tag (doc REFERENCES doc DEFERRABLE INITIALLY DEFERRED)",
        "INSERT INTO tag VALUES (2)",
        "DELETE FROM doc WHERE id = 2",
        "DELETE FROM tag",
    ]
    with pytest.raises(pyrqlite.IntegrityError, match="line 3"):
        by_file(connection, statements)

    assert_as_in_sqlite(connection, [])


@pytest.mark.parametrize("has_keys", [False, True])
@pytest.mark.parametrize("has_index", [False, True])
@pytest.mark.parametrize("run", [one_by_one, by_transaction, by_script])
def test_drop_table_with_a_cascade(connect, run, has_index, has_keys):
    connection = connect(autocommit=True, foreign_keys=has_keys)
    connection.executescript("""
        CREATE TABLE first (id PRIMARY KEY);
        INSERT INTO first VALUES (1);
        ALTER TABLE doc ADD first REFERENCES first ON DELETE CASCADE;
        UPDATE doc SET first = 1 WHERE id = 1;
    """)
    removal = [f"DROP TRIGGER {name}" for name in ("added", "removed", "changed")]
    statements = [] if has_index else [*removal, "DROP TABLE search"]
    logged = Logged(connection)

    run(connection, [*statements, "DROP TABLE first"])

    assert bool(logged.pads) == (has_keys and has_index)
    assert query(connection, "SELECT count(*) FROM doc") == [(5 - has_keys,)]


def test_a_write_cannot_both_rank_and_remove(other):
    best = "SELECT rowid FROM search('tea') ORDER BY rank LIMIT 1"
    with pytest.raises(pyrqlite.NotSupportedError, match="both rank a search of search and remove"):
        other.execute(f"DELETE FROM doc WHERE id IN ({best})")

    own_rank = "DELETE FROM doc WHERE rank IS NULL AND id IN (SELECT rowid FROM search('tea'))"
    assert other.execute(own_rank).rowcount == 2


@pytest.mark.parametrize("run", [by_transaction, by_script, by_file])
@pytest.mark.parametrize(
    "statements",
    [
        [
            "ALTER TABLE doc ADD score",
            "UPDATE doc SET rank = 1, score = 2 WHERE id IN (SELECT rowid FROM search('tea'))",
        ],
        [
            UNPREDICTABLE,
            "INSERT INTO log SELECT rank FROM search('tea')",
        ],
        [
            UNPREDICTABLE,
            "UPDATE doc SET rank = 1 WHERE id IN (SELECT rowid FROM search('tea'))",
        ],
        [
            "DROP TRIGGER changed",
            "UPDATE doc SET rank = (SELECT rank FROM search('tea') WHERE rowid = doc.id)",
        ],
    ],
)
def test_a_write_after_ddl_may_rank_or_remove(other, run, statements):
    run(other, statements)

    assert_as_in_sqlite(other, statements)


def test_the_pad_ends_before_a_files_new_trigger_ranks(other):
    earlier = [
        "CREATE VIEW best AS SELECT round(rank, 9) FROM search('tea')",
        "INSERT INTO log VALUES (0)",
    ]
    statements = [
        UNPREDICTABLE,
        "CREATE TRIGGER new DELETE ON copy BEGIN UPDATE log SET value = (SELECT * FROM best); END",
        UPDATES[0],
        "DELETE FROM copy",
    ]
    one_by_one(other, earlier)
    by_file(other, statements)

    assert_as_in_sqlite(other, earlier + statements)


@pytest.mark.parametrize("run", [by_transaction, by_script, by_file])
def test_a_copy_of_the_totals_has_no_pad(other, run):
    statements = [UPDATES[0], f"INSERT INTO log {TOTALS}"]
    run(other, statements)

    assert_as_in_sqlite(other, statements)


def test_a_queued_write_with_a_pad_is_sent_directly(other):
    assert other.execute(UPDATES[0], queue=True).rowcount == 1

    assert_as_in_sqlite(other, UPDATES[:1])


def test_every_total_is_kept(other):
    other.executescript("""
        CREATE TABLE t (a, "2020", c); INSERT INTO t VALUES ('x', 'y z', 1), ('x', 'y', 2);
        CREATE VIRTUAL TABLE wide USING fts5(a, 2020, c UNINDEXED, cont = t);
        INSERT INTO wide (wide) VALUES ('rebuild');
    """)
    logged = Logged(other)

    other.execute("DELETE FROM wide WHERE rowid = 2")

    assert logged.pads == [1]
    assert query(other, "SELECT hex(block) FROM wide_data WHERE id = 1") == [("01010200",)]


def test_totals_of_each_length(other):
    for count in (120, 3, 1, 16_250, 5, 1):  # across the limits of one and two bytes
        other.execute("UPDATE doc SET body = body || ? WHERE id = 1", [" x" * count])
        padded = query(other, TOTALS)

        other.execute("INSERT INTO search (search) VALUES ('rebuild')")
        assert padded == query(other, TOTALS)
