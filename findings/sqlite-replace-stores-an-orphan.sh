#!/bin/sh
# SQLite 3.53.3 (apsw 3.53.3.1), with foreign keys on: REPLACE stores a row whose parent is missing, if the table
# references itself with ON DELETE SET NULL. INSERT rejects the same row. SQLite 3.55.0 rejects both statements.
# Output seen: 3.53.3 ['stored', 'refused'] and 3.55.0 ['refused', 'refused']
set -eu
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder"
cat >"$folder/check.py" <<'PYTHON'
import sys

import apsw


def outcome(verb):
    db = apsw.Connection(":memory:")
    db.execute("PRAGMA foreign_keys = ON")
    db.execute("CREATE TABLE node (id INTEGER PRIMARY KEY, parent REFERENCES node ON DELETE SET NULL)")
    try:
        db.execute(f"{verb} INTO node VALUES (1, 7)")
    except apsw.ConstraintError:
        return "refused"
    return "stored"


seen = [outcome("REPLACE"), outcome("INSERT")]
print(apsw.sqlite_lib_version(), seen)
assert seen == [sys.argv[1], "refused"]
PYTHON
"$folder/bin/pip" install -q apsw==3.53.3.1
"$folder/bin/python" -I "$folder/check.py" stored
"$folder/bin/pip" install -q apsw==3.55.0.0
"$folder/bin/python" -I "$folder/check.py" refused
