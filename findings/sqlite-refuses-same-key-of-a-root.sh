#!/bin/sh
# SQLite 3.53.4 (apsw 3.53.4.0), with foreign keys on: if a row references itself through a deferred foreign key,
# setting its key to the current value fails with "FOREIGN KEY constraint failed", although no row is orphaned.
# SQLite 3.55.0 accepts the UPDATE.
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
