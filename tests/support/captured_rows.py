"""Writes whose returned rows the driver captures on the server."""

from typing import Any

import apsw

import pyrqlite

SCHEMA = """
    CREATE TABLE item (
        id INTEGER PRIMARY KEY, u TEXT UNIQUE, r REAL, b, g REAL AS (id * 2), s TEXT AS (id + 1) STORED,
        j AS (json_array(id))
    );
    INSERT INTO item VALUES (1, 'a', 1, x'00ff'), (2, 'b', 0.1, char(9, 10)), (3, '3', NULL, 9007199254740993),
        (4, 'd', 4, 1e300);
    ALTER TABLE item ADD late REAL DEFAULT 5;
    CREATE TABLE child (id INTEGER PRIMARY KEY, item REFERENCES item ON DELETE CASCADE ON UPDATE CASCADE);
    CREATE TABLE due (id INTEGER PRIMARY KEY, item REFERENCES item DEFERRABLE INITIALLY DEFERRED);
    CREATE TABLE "new" (size TEXT, n INT, slot, PRIMARY KEY (n, size)) WITHOUT ROWID;
    CREATE TABLE log (x);
    CREATE TABLE page (id INTEGER PRIMARY KEY, a, edits DEFAULT 0);
    CREATE TABLE node (id INTEGER PRIMARY KEY, up REFERENCES node ON DELETE CASCADE);
    CREATE VIEW shown AS SELECT x FROM log;
    CREATE VIRTUAL TABLE words USING fts5(word);
    CREATE TRIGGER show INSTEAD OF INSERT ON shown BEGIN INSERT INTO log VALUES (NEW.x); END;
    CREATE TRIGGER logged AFTER UPDATE ON item BEGIN INSERT INTO log VALUES (NEW.id); END;
    CREATE TRIGGER guard BEFORE DELETE ON item WHEN OLD.id = 2 BEGIN SELECT RAISE(IGNORE); END;
    CREATE TRIGGER leave AFTER INSERT ON "new" BEGIN SELECT RAISE(IGNORE); END;
    CREATE TRIGGER fill AFTER INSERT ON page BEGIN UPDATE page SET a = upper(a) WHERE id = NEW.id; END;
    CREATE TRIGGER touch AFTER UPDATE OF a ON page BEGIN UPDATE page SET edits = edits + 1; END;
    INSERT INTO child VALUES (1, 1), (2, 3);
    INSERT INTO node VALUES (1, NULL), (2, 1), (3, 2);
"""
CAPTURED = [
    "DELETE FROM item WHERE id = 4 RETURNING *",
    "UPDATE item SET r = 7 WHERE id = (SELECT id FROM item ORDER BY u DESC LIMIT 1) RETURNING *",
    "UPDATE item SET r = r + 1 -- all\n RETURNING b, id, r, g, late",
    "UPDATE item SET id = 13 WHERE id = 3 RETURNING rowid, s, j",
    "UPDATE item SET r = 0 WHERE 0 RETURNING id",
    "UPDATE item SET b = json_array(up) FROM node WHERE node.up = item.id RETURNING u, b",
    "UPDATE OR IGNORE item SET u = 'a' WHERE id = 2 RETURNING id, u",
    "INSERT INTO item (id, u, r) VALUES (20, 5, 1), (21, 'f', '2') RETURNING *",
    "INSERT INTO item (id, u) VALUES (22, 5), (23, 'g') ON CONFLICT (u) DO UPDATE SET r = 8 RETURNING *",
    "INSERT INTO item (id, u) VALUES (24, 'f') ON CONFLICT DO NOTHING RETURNING id, u",
    "REPLACE INTO item (id, u) VALUES (25, 'f') RETURNING id, u",
    "WITH c AS (SELECT u, id, b FROM item) INSERT INTO new SELECT * FROM c ORDER BY id RETURNING *",
    "INSERT INTO item (id, u) VALUES (30, 'new'), (31, 'a') RETURNING u",
    "INSERT OR ROLLBACK INTO item (id, u) VALUES (30, 'new'), (31, 'a') RETURNING u",
    "INSERT INTO child VALUES (9, 99) RETURNING *",
    "INSERT INTO due VALUES (9, 99) RETURNING *",
    "UPDATE new SET n = '77' WHERE n = 1 RETURNING *",
    "DELETE FROM new RETURNING *",
    "DELETE FROM log RETURNING rowid, x",
    "DELETE FROM item WHERE id < 14 RETURNING *",
    "INSERT INTO page (id, a) VALUES (1, 'x') RETURNING *",
]


def result_of(connection: Any, text: str) -> str:
    try:
        return repr(connection.execute(text).fetchall())
    except apsw.ConstraintError, pyrqlite.IntegrityError:
        return "a violation"
