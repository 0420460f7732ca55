#!/bin/sh
# SQLite 3.53.4 (apsw 3.53.4.0), with foreign keys on: an UPDATE OR REPLACE that sets a TEXT key to another row's key
# fails with "UNIQUE constraint failed" on an unchanged column, if a child table has ON UPDATE CASCADE.
# The child table is empty, and the column has no duplicates. SQLite 3.55.0 replaces the other row.
# Output seen: 3.53.4 UNIQUE constraint failed: team.name, and 3.55.0 [('a', 'blue')]
set -eu
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder"
cat >"$folder/check.py" <<'PYTHON'
import sys

import apsw

db = apsw.Connection(":memory:")
db.execute("""
    PRAGMA foreign_keys = ON;
    CREATE TABLE team (id TEXT PRIMARY KEY, name TEXT UNIQUE);
    CREATE TABLE member (team TEXT REFERENCES team ON UPDATE CASCADE);
    INSERT INTO team VALUES ('a', 'red'), ('b', 'blue')
""")
try:
    db.execute("UPDATE OR REPLACE team SET id = 'a' WHERE id = 'b'")
    seen = db.execute("SELECT * FROM team").fetchall()
except apsw.ConstraintError as error:
    seen = error
print(apsw.sqlite_lib_version(), seen)
assert str(seen) == sys.argv[1]
PYTHON
"$folder/bin/pip" install -q apsw==3.53.4.0
"$folder/bin/python" -I "$folder/check.py" "UNIQUE constraint failed: team.name"
"$folder/bin/pip" install -q apsw==3.55.0.0
"$folder/bin/python" -I "$folder/check.py" "[('a', 'blue')]"
