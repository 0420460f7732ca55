#!/bin/sh
# SQLite in apsw 3.55.0.0: FTS5 flushes its index on COMMIT, which sets changes() to 1.
# With an ordinary table, changes() still returns the last write's row count after COMMIT.
# Output seen: plain (3, 3) fts5 (3, 1)
set -eu
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder"
"$folder/bin/pip" install -q apsw==3.55.0.0
"$folder/bin/python" -I - <<'PYTHON'
import apsw


def around_commit(definition):
    db = apsw.Connection(":memory:")
    db.execute(f"{definition}; BEGIN; INSERT INTO t VALUES ('a'), ('b'), ('c')")
    return db.execute("SELECT changes()").get, db.execute("COMMIT; SELECT changes()").get


plain, search = around_commit("CREATE TABLE t (a)"), around_commit("CREATE VIRTUAL TABLE t USING fts5(a)")
print("plain", plain, "fts5", search)
assert (plain, search) == ((3, 3), (3, 1))
PYTHON
