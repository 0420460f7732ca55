#!/bin/sh
# sqlite-vec 0.1.9 on apsw 3.55.0.0: for an existing rowid, INSERT OR REPLACE and INSERT OR IGNORE
# both fail on a vec0 table. The error is SQLITE_ERROR, not SQLITE_CONSTRAINT. FTS5 accepts both.
# Output seen: fts5 ['ok', 'ok'] vec0 ['SQLError', 'SQLError']
set -eu
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder"
"$folder/bin/pip" install -q apsw==3.55.0.0 sqlite-vec==0.1.9
"$folder/bin/python" -I - <<'PYTHON'
import apsw
import sqlite_vec


def insert_again(module, resolution):
    db = apsw.Connection(":memory:")
    db.enable_load_extension(True)
    db.load_extension(sqlite_vec.loadable_path())
    db.execute(f"CREATE VIRTUAL TABLE t USING {module}")
    db.execute("INSERT INTO t (rowid, a) VALUES (1, '[1, 2]')")

    try:
        db.execute(f"INSERT OR {resolution} INTO t (rowid, a) VALUES (1, '[3, 4]')")
    except apsw.Error as error:
        assert "UNIQUE constraint failed" in str(error)
        return type(error).__name__
    return "ok"


search = [insert_again("fts5(a)", resolution) for resolution in ("REPLACE", "IGNORE")]
vectors = [insert_again("vec0(a float[2])", resolution) for resolution in ("REPLACE", "IGNORE")]
print("fts5", search, "vec0", vectors)
assert (search, vectors) == (["ok", "ok"], ["SQLError", "SQLError"])
PYTHON
