"""A transaction reads its own AUTOINCREMENT keys from sqlite_sequence without dry runs."""

import random
import sqlite3
from contextlib import closing

import pytest

import pyrqlite
import pyrqlite.sqlite3
from tests.support.clients import as_process

SCHEMA = """
CREATE TABLE item (id INTEGER PRIMARY KEY AUTOINCREMENT, a UNIQUE);
CREATE TABLE "It's" (id INTEGER PRIMARY KEY AUTOINCREMENT, a);
CREATE TABLE picky (id INTEGER PRIMARY KEY AUTOINCREMENT, a);
CREATE TRIGGER skip BEFORE INSERT ON picky BEGIN SELECT RAISE(IGNORE) WHERE new.a % 2; END;
CREATE TABLE logged (a);
CREATE TRIGGER log AFTER INSERT ON logged BEGIN INSERT INTO "It's" (a) VALUES (new.a); END;
"""
COMMON_WRITES = [
    "INSERT INTO item (a) VALUES ({n})",
    "INSERT INTO item (a) VALUES ({n}), ({n} + 1)",
    "INSERT OR IGNORE INTO item (a) VALUES ({n})",
    "INSERT INTO item (a) VALUES ({n}) ON CONFLICT DO UPDATE SET a = a",
    "INSERT OR IGNORE INTO item VALUES ({n}0, {n})",
    'INSERT INTO "It\'s" (a) VALUES ({n})',
    'REPLACE INTO "It\'s" VALUES (-{n}, 0)',
    "DELETE FROM item WHERE a > {n}",
    "SAVEPOINT s",
    "ROLLBACK TO s",
]
RARE_WRITES = [
    "INSERT INTO picky VALUES ({n}00, {n})",
    "INSERT INTO logged VALUES ({n})",
    "UPDATE sqlite_sequence SET seq = CAST(seq + 5 AS TEXT)",
    "INSERT INTO item (a) SELECT a + 100 FROM item LIMIT 1",
]
QUERIES = [
    "SELECT seq FROM sqlite_sequence WHERE name = 'item'",
    "SELECT * FROM sqlite_sequence",
    "SELECT max(s.seq) + 1 FROM sqlite_sequence AS s",
    "SELECT rowid, seq FROM sqlite_sequence",
    "SELECT seq FROM main.sqlite_sequence",
    "WITH s AS (SELECT * FROM sqlite_sequence) SELECT * FROM s",
    "SELECT seq, (SELECT count(*) FROM item) FROM sqlite_sequence",
]


def run(db, sql):
    try:
        cursor = db.execute(sql)
    except sqlite3.IntegrityError as error:
        return str(error)
    return cursor.fetchall(), [column[0] for column in cursor.description or ()]


@pytest.mark.filterwarnings("ignore::pyrqlite.PerformanceWarning")
@pytest.mark.parametrize("seed", range(3))
def test_counters_match_sqlite(url, seed):
    draw = random.Random(seed)
    statements = []
    for _ in range(8):
        statements += ["BEGIN", "SAVEPOINT s"]
        for _ in range(6):
            write = draw.choice(COMMON_WRITES * 3 + RARE_WRITES).format(n=draw.randint(1, 9))
            statements += [write, draw.choice(QUERIES[:3] * 3 + QUERIES)]
        statements.append(draw.choice(["COMMIT", "ROLLBACK"]))

    with (
        closing(pyrqlite.sqlite3.connect(url, isolation_level=None)) as db,
        closing(sqlite3.connect(":memory:", isolation_level=None)) as oracle,
    ):
        db.executescript(SCHEMA)
        oracle.executescript(SCHEMA)
        for position, sql in enumerate(statements):
            assert run(db, sql) == run(oracle, sql), statements[: position + 1]


def test_loop_sends_linear_bytes(url, calls):
    def sent_bytes(count):
        calls.clear()
        with db:
            for _ in range(count):
                key = db.execute("INSERT INTO item (a) VALUES (randomblob(500))").lastrowid
                query = "SELECT seq FROM sqlite_sequence WHERE name = ?"
                assert db.execute(query, ("item",)).fetchall() == [(key,)]
        assert sum(len(call.dry_runs) for call in calls) <= 1  # the commit's validation
        return sum(request.sent_bytes for call in calls for request in call.requests)

    with closing(pyrqlite.sqlite3.connect(url)) as db:
        db.executescript(SCHEMA)
        small = sent_bytes(10)
        assert sent_bytes(40) < 5 * small


def test_commit_validates_the_counter(url):
    with (
        closing(pyrqlite.connect(url)) as db,
        closing(pyrqlite.connect(url, autocommit=True, **as_process(1))) as other,
    ):
        other.executescript(SCHEMA)
        db.execute("INSERT INTO item VALUES (5, 'ours')")
        assert db.execute(QUERIES[0]).fetchall() == [(5,)]
        other.execute("INSERT INTO item VALUES (9, 'theirs')")

        with pytest.raises(pyrqlite.SerializationError):
            db.commit()
