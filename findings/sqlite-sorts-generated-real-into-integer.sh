#!/bin/sh
# SQLite 3.53.4 (apsw 3.53.4.0): a VIRTUAL generated REAL column returns an integer if the query sorts by another
# column, and a REAL if the query is unsorted. SQLite 3.55.0 returns a REAL in both cases.
# Output seen: 3.53.4 [10.0, 10] and 3.55.0 [10.0, 10.0]
set -eu
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder"
cat >"$folder/check.py" <<'PYTHON'
import sys

import apsw

db = apsw.Connection(":memory:")
db.execute("CREATE TABLE line (name TEXT, amount INT, total REAL AS (amount * 2) VIRTUAL)")
db.execute("INSERT INTO line VALUES ('pen', 5)")
seen = [db.execute(f"SELECT total FROM line {order}").get for order in ("", "ORDER BY name")]
print(apsw.sqlite_lib_version(), seen)
assert str(seen) == sys.argv[1]
PYTHON
"$folder/bin/pip" install -q apsw==3.53.4.0
"$folder/bin/python" -I "$folder/check.py" "[10.0, 10]"
"$folder/bin/pip" install -q apsw==3.55.0.0
"$folder/bin/python" -I "$folder/check.py" "[10.0, 10.0]"
