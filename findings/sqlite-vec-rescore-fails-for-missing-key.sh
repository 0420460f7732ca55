#!/bin/sh
# sqlite-vec 0.1.10a4 on apsw 3.55.0.0: on a vec0 table with a rescore index, a SELECT or DELETE for
# a rowid that does not exist raises an error. Without the index, or with a list of missing rowids,
# it finds no row.
# Output seen: plain ['ok', 'ok', 'ok'] rescore ['error', 'error', 'ok']
set -eu
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder"
"$folder/bin/pip" install -q apsw==3.55.0.0 sqlite-vec==0.1.10a4
"$folder/bin/python" -I - <<'PYTHON'
import apsw
import sqlite_vec

STATEMENTS = [
    "SELECT rowid FROM t WHERE rowid = 5",
    "DELETE FROM t WHERE rowid = 5",
    "DELETE FROM t WHERE rowid IN (5, 6)",
]


def outcome(index, statement):
    db = apsw.Connection(":memory:")
    db.enable_load_extension(True)
    db.load_extension(sqlite_vec.loadable_path())
    db.execute(f"CREATE VIRTUAL TABLE t USING vec0(e float[8] {index})")
    db.execute("INSERT INTO t (rowid, e) VALUES (1, '[1, 2, 3, 4, 5, 6, 7, 8]')")

    try:
        assert db.execute(statement).fetchall() == []
    except apsw.Error as error:
        assert "Could not fetch vector data" in str(error)
        return "error"
    return "ok"


plain = [outcome("", statement) for statement in STATEMENTS]
rescore = [outcome("indexed by rescore(quantizer=int8)", statement) for statement in STATEMENTS]
print("plain", plain, "rescore", rescore)
assert (plain, rescore) == (["ok", "ok", "ok"], ["error", "error", "ok"])
PYTHON
