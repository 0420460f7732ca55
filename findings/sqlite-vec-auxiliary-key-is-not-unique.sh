#!/bin/sh
# sqlite-vec 0.1.9 on apsw 3.55.0.0: vec0 accepts PRIMARY KEY on an auxiliary column, and ignores it.
# The table then stores two rows with the same key. Without the plus sign, the second row is refused.
# Output seen: ordinary 1 auxiliary 2
set -eu
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder"
"$folder/bin/pip" install -q apsw==3.55.0.0 sqlite-vec==0.1.9
"$folder/bin/python" -I - <<'PYTHON'
import apsw
import sqlite_vec


def rows_after_two_inserts(key):
    db = apsw.Connection(":memory:")
    db.enable_load_extension(True)
    db.load_extension(sqlite_vec.loadable_path())
    db.execute(f"CREATE VIRTUAL TABLE t USING vec0({key} TEXT PRIMARY KEY, e float[2])")
    db.execute("INSERT INTO t (id, e) VALUES ('a', '[1, 2]')")

    try:
        db.execute("INSERT INTO t (id, e) VALUES ('a', '[3, 4]')")
    except apsw.Error as error:
        assert "UNIQUE constraint failed" in str(error)
    return db.execute("SELECT count(*) FROM t").get


ordinary = rows_after_two_inserts("id")
auxiliary = rows_after_two_inserts("+id")
print("ordinary", ordinary, "auxiliary", auxiliary)
assert (ordinary, auxiliary) == (1, 2)
PYTHON
