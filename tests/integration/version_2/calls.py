"""Typical pyrqlite 2 calls, used to compare this driver with that release.

To regenerate recorded.json, install pyrqlite 2, run `python -I calls.py HOST PORT` against an empty
rqlited, and save the output.
"""

import json
import sys
import uuid
import warnings
from typing import Any

# The lines run in order. Each line must be unique, because it is the key for its result.
CALLS = r"""
import datetime, json, pickle, sqlite3, collections.abc as abc
from pyrqlite import connections, constants, cursors, dbapi2, exceptions, extensions, row
dbapi2.connect is dbapi2.Connection is connections.Connection
dbapi2.apilevel, dbapi2.paramstyle, constants.UNLIMITED_REDIRECTS, extensions.PARSE_COLNAMES
exceptions.Error is dbapi2.Error is dbapi2.Connection.Error
dbapi2.STRING, dbapi2.threadsafety
db = connections.Connection(host=host, port=str(port), timeout="30", password="unused", max_redirects=0)
db.scheme, db.host == host, db.port == str(port), db.timeout, db.max_redirects, db.ssl_context
db.detect_types, db.parse_decltypes, db.parse_colnames, db.messages
typed = dbapi2.connect("http", f"{host}:{port}", None, connect_timeout=20, detect_types=3)
typed.timeout, typed.connect_timeout, typed.parse_decltypes, typed.parse_colnames
c = db.cursor()
type(c) is cursors.Cursor, c.connection is db, c.arraysize, c.messages
c.rowcount, c.rownumber, c.lastrowid, c.description, c.fetchone(), c.fetchmany(), c.fetchall()
c.execute("PRAGMA foreign_keys=ON;").fetchall()
c.execute("CREATE TABLE star (id INTEGER PRIMARY KEY, name TEXT UNIQUE)").rowcount
c.execute("INSERT INTO star(name) VALUES (?)", ["Vega"]).rowcount
c.lastrowid, c.description, c.fetchone(), c.fetchmany(2), c.fetchall(), list(c)
c.execute("UPDATE star SET name = :name", {"name": "Rigel", "more": 1}).rowcount, c.lastrowid
_ = c.executemany("INSERT INTO star(name) VALUES (?)", "abc")
c.rowcount, c.fetchone()
c.execute("SELECT * FROM star ORDER BY id").rowcount, c.fetchone(), c.fetchmany(2), c.rownumber, list(c)
c.description[0]
c.rownumber = 3
c.fetchall()
c.execute("SELECT name FROM star WHERE id = ?", "1").fetchall()
c.execute("SELECT name FROM star WHERE 0").rowcount, c.description[0][0]
c.execute("PRAGMA table_info(star)").rowcount, c.fetchone()["name"]
c.execute("DELETE FROM star WHERE id > 2").rowcount, db.rollback(), db.commit()
c.execute("INSERT INTO star(name) VALUES ('queued')", None, True, True).fetchall()
db.execute("SELECT count(*) FROM star", None, True, False, "strong").fetchall()
c.execute("CREATE TABLE queued (a)", queue=True, wait=True).fetchall()
c.execute("CREATE TABLE log (a TEXT UNIQUE); INSERT INTO log VALUES ('a;b');").fetchall()
c.execute("INSERT INTO log VALUES ('new'); INSERT INTO log VALUES ('a;b')")
c.executemany("INSERT INTO log VALUES (?)", [["new"], ["a;b"]])
c.execute("SELECT * FROM log").fetchall()
c.execute("DELETE FROM log WHERE a = ?; DELETE FROM queued", [1]).fetchall()
c.execute("SELECT 1; SELECT 2").fetchall()
c.execute("SELECT count(*) FROM ?", ["star"]).fetchall()
c.execute("SELECT id FROM star ORDER BY ? DESC", [1]).fetchall()
c.execute("WITH one AS (SELECT 1) SELECT * FROM one").fetchall()
c.execute("SELECT 'why?'").fetchall()
c.execute("SELECT ?", [1, 2])
c.execute("SELECT ?", [object()])
c.execute("SELECT ?", [2**64]).fetchall()
c.execute(5)
r = c.execute("SELECT 1 AS a, 'x' AS b, 2 AS a, 3 AS A").fetchone()
r, str(r), r["a"], r["A"], r[-1], r[1:], len(r), json.dumps(r), "a" in r, "x" in r
isinstance(r, abc.Mapping), isinstance(r, tuple), isinstance(r, row.Row), hash(r) == hash(tuple(r))
dict(r), {**r}, r.keys(), list(r.values()), list(r.items()), r.get("b"), r.get("z", 7), r.get(0)
r == c.execute("SELECT 1, 'x', 2, 3").fetchone(), r != (1, "x", 2, 3)
r["B"]
r[9]
pickle.loads(pickle.dumps(r))["b"]
row.Row([("a", 1)])
c.close(), c.fetchone(), c.execute("SELECT 1").fetchall()
db.close(), db.close(), c.execute("SELECT 2").fetchall()
db.close(), db.commit(), db.execute("DELETE FROM star").rowcount
db.close(), db.ping(), db.ping(reconnect=False)
db.close(), db.ping(False)
db.row_factory = sqlite3.Row
db.execute("SELECT 1 AS a").fetchone()["a"], db.cursor(cursors.Cursor).execute("SELECT 1").fetchall()
stored(db, "BOOL", True, False, 2, None)
stored(db, "BOOLEAN", True, False, None)
stored(db, "BOOL", "false")
stored(db, "INTEGER", 2**63 - 1, "7", None)
stored(db, "INTEGER", 1.5)
stored(db, "REAL", 1, 0.1), stored(db, "FLOAT", 1), stored(db, "DECIMAL(5,2)", 1, 1.25)
stored(db, "DOUBLE", 1.0)
stored(db, "VARCHAR(9)", "it's", "é?", ""), stored(db, "BLOB", b"\0\xff", None)
stored(db, "UUID", "abcd")
stored(db, "DATE", datetime.date(2024, 1, 2), "2024-01-02 03:04:05", None)
stored(db, "DATE", "soon")
stored(db, "TIMESTAMP", datetime.datetime(2024, 1, 2, 3, 4, 5, 600), "2024-01-02T03:04:00Z", "2024-01-02")
stored(db, "TIMESTAMP", 1700000000, 1700000000123, "2024-01-02 03:04:05+00:00")
stored(db, "TIMESTAMP", "2024-01-02 03:04:05+02:00")
stored(db, "DATETIME", "2024-01-02T03:04:05Z", "2024-01-02 03:04:00.500", "2024-01-02", 1700000000, None)
stored(db, "DATETIME", "2024-01-02 03:04:05+02:00", "2024-01-02 03:04")
extensions.register_converter("point", lambda data: data.split(b";"))
extensions.register_adapter(complex, lambda z: b"%d;%d" % (z.real, z.imag))
stored(typed, "POINT(2)", 1 + 2j, None), stored(db, "POINT", 3j)
dict(typed.execute('SELECT ? AS "p [bool]"', [1]).fetchone())
typed.execute('SELECT 1 AS "p [bool]"').description[0][0]
del dbapi2.adapters[complex, dbapi2.PrepareProtocol], dbapi2.converters["POINT"]
before = dbapi2.converters["TIMESTAMP"]
dbapi2.register_converter("timestamp", repr), stored(db, "TIMESTAMP", "2024-01-02 03:04:05")
dbapi2.converters["TIMESTAMP"] = before
db.close(), typed.close()
""".strip().splitlines()


def store_and_read(connection: Any, declared: str, *values: object) -> list[object]:
    """Store `values` in a column of type `declared`, and return the values read back."""
    # Use a unique name, or rqlited would report the column types of an earlier table.
    table = f"t{uuid.uuid4().hex}"
    connection.execute(f"CREATE TABLE {table} (a {declared})")
    connection.cursor().executemany(
        f"INSERT INTO {table} VALUES (?)", [[value] for value in values]
    )
    return [row[0] for row in connection.execute(f"SELECT a FROM {table}")]


def results(host: str, port: int) -> dict[str, str]:
    """Map each call to the repr of its result or the name of its exception."""
    names = {"host": host, "port": port, "stored": store_and_read}
    found = {}
    for call in CALLS:
        try:
            code = compile(call, "call", "eval")
        except SyntaxError:
            code = compile(call, "call", "exec")
        try:
            with warnings.catch_warnings(action="ignore"):
                found[call] = repr(eval(code, names))
        except Exception as error:
            found[call] = type(error).__name__
    return found


if __name__ == "__main__":
    print(json.dumps(results(sys.argv[1], int(sys.argv[2])), indent=1))
