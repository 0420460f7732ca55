#!/bin/sh
# SQLite 3.55.0 (apsw 3.55.0.0) scans a WITHOUT ROWID table for `(key columns) IN (SELECT ... ORDER BY ... LIMIT n)`.
# It searches the primary key once the subquery is wrapped in SELECT *. SQLite 3.53.4 searches in both forms.
# Output seen: 3.53.4 ['SEARCH', 'SEARCH'] and 3.55.0 ['SCAN', 'SEARCH']
set -eu
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder"
cat >"$folder/check.py" <<'PYTHON'
import sys

import apsw

db = apsw.Connection(":memory:")
db.execute("CREATE TABLE job (queue, place, body, PRIMARY KEY (queue, place)) WITHOUT ROWID")
first = "SELECT queue, place FROM job ORDER BY queue, place LIMIT 3"
explain = "EXPLAIN QUERY PLAN SELECT * FROM job WHERE (queue, place) IN ({})"
plans = [db.execute(explain.format(each)).fetchall() for each in (first, f"SELECT * FROM ({first})")]
seen = [plan[0][3].split()[0] for plan in plans]
print(apsw.sqlite_lib_version(), seen)
assert str(seen) == sys.argv[1]
PYTHON
"$folder/bin/pip" install -q apsw==3.53.4.0
"$folder/bin/python" -I "$folder/check.py" "['SEARCH', 'SEARCH']"
"$folder/bin/pip" install -q apsw==3.55.0.0
"$folder/bin/python" -I "$folder/check.py" "['SCAN', 'SEARCH']"
