#!/bin/sh
# SQLite 3.53.4 (apsw 3.53.4.0), with foreign keys on: an UPDATE that gives a row the key that it has already fails
# with "FOREIGN KEY constraint failed", if the row is its own parent by a deferred key. No row lacks a parent.
# SQLite 3.55.0 accepts it.
# Output seen: 3.53.4 refused and 3.55.0 updated
set -eu
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder"
cat >"$folder/check.py" <<'PYTHON'
import sys

import apsw

db = apsw.Connection(":memory:")
db.execute("PRAGMA foreign_keys = ON")
db.execute("CREATE TABLE node (id TEXT PRIMARY KEY, parent REFERENCES node DEFERRABLE INITIALLY DEFERRED)")
db.execute("INSERT INTO node VALUES ('root', 'root'), ('leaf', 'root')")
try:
    db.execute("UPDATE node SET id = 'root' WHERE id = 'root'")
    seen = "updated"
except apsw.ConstraintError:
    seen = "refused"
print(apsw.sqlite_lib_version(), seen)
assert str(seen) == sys.argv[1]
PYTHON
"$folder/bin/pip" install -q apsw==3.53.4.0
"$folder/bin/python" -I "$folder/check.py" "refused"
"$folder/bin/pip" install -q apsw==3.55.0.0
"$folder/bin/python" -I "$folder/check.py" "updated"
