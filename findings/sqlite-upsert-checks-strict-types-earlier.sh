#!/bin/sh
# SQLite 3.53.4 (apsw 3.53.4.0): an upsert into a STRICT table succeeds with a value of the wrong type, if the row
# exists and DO UPDATE does not store that value. SQLite 3.55.0 refuses the same statement.
# Output seen: 3.53.4 updated and 3.55.0 refused
set -eu
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder"
cat >"$folder/check.py" <<'PYTHON'
import sys

import apsw

db = apsw.Connection(":memory:")
db.execute("CREATE TABLE hits (id INTEGER PRIMARY KEY, n INT) STRICT; INSERT INTO hits VALUES (1, 1)")
try:
    db.execute("INSERT INTO hits VALUES (1, 1.5) ON CONFLICT DO UPDATE SET n = n + 1")
    seen = "updated"
except apsw.ConstraintError:
    seen = "refused"
print(apsw.sqlite_lib_version(), seen)
assert str(seen) == sys.argv[1]
PYTHON
"$folder/bin/pip" install -q apsw==3.53.4.0
"$folder/bin/python" -I "$folder/check.py" "updated"
"$folder/bin/pip" install -q apsw==3.55.0.0
"$folder/bin/python" -I "$folder/check.py" "refused"
