#!/bin/sh
# SQLite in apsw 3.55.0.0: EXPLAIN or EXPLAIN QUERY PLAN of a write runs nothing, but sets changes() to 0.
# A tool that explains each write first therefore alters the count that the write sees. Explaining a SELECT is harmless.
# Output seen: [2, 0, 0]
set -eu
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder"
"$folder/bin/pip" install -q apsw==3.55.0.0
"$folder/bin/python" -I - <<'PYTHON'
import apsw


def changes_after(sql):
    db = apsw.Connection(":memory:")
    db.execute("CREATE TABLE t (a); INSERT INTO t VALUES (1), (2)")
    db.execute(sql).fetchall()
    return db.execute("SELECT changes()").get


texts = ["EXPLAIN SELECT a FROM t", "EXPLAIN DELETE FROM t", "EXPLAIN QUERY PLAN UPDATE t SET a = 3"]
seen = [changes_after(sql) for sql in texts]
print(seen)
assert seen == [2, 0, 0]
PYTHON
