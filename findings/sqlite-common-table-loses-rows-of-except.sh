#!/bin/sh
# SQLite 3.53.4 (apsw 3.53.4.0): inside a CTE, EXCEPT compares rows using the ORDER BY collation, and loses rows.
# Outside a CTE, the same query uses the column collations. SQLite 3.55.0 uses the column collations in both cases.
# Output seen: 3.53.4 [[('ann',)], []] and 3.55.0 [[('ann',)], [('ann',)]]
set -eu
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder"
cat >"$folder/check.py" <<'PYTHON'
import sys

import apsw

db = apsw.Connection(":memory:")
db.execute("CREATE TABLE renamed (old, new); INSERT INTO renamed VALUES ('ann', 'Ann')")
query = "SELECT old FROM renamed EXCEPT SELECT new FROM renamed ORDER BY 1 COLLATE NOCASE"
seen = [db.execute(each).fetchall() for each in (query, f"WITH gone AS ({query}) SELECT * FROM gone")]
print(apsw.sqlite_lib_version(), seen)
assert str(seen) == sys.argv[1]
PYTHON
"$folder/bin/pip" install -q apsw==3.53.4.0
"$folder/bin/python" -I "$folder/check.py" "[[('ann',)], []]"
"$folder/bin/pip" install -q apsw==3.55.0.0
"$folder/bin/python" -I "$folder/check.py" "[[('ann',)], [('ann',)]]"
