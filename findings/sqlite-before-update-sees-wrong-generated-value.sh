#!/bin/sh
# SQLite 3.53.4 (apsw 3.53.4.0): in a BEFORE UPDATE trigger, a generated column of `new` is computed with NULL for
# every column that neither the UPDATE nor the trigger mentions. The stored row is correct. Fixed in SQLite 3.55.0.
# Output seen: 3.53.4 [None, '3 boxes'] and 3.55.0 ['3 boxes', '3 boxes']
set -eu
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder"
cat >"$folder/check.py" <<'PYTHON'
import sys

import apsw

db = apsw.Connection(":memory:")
db.execute("""
    CREATE TABLE line (amount, unit, label AS (amount || ' ' || unit));
    CREATE TABLE audit (label);
    CREATE TRIGGER note BEFORE UPDATE ON line BEGIN INSERT INTO audit VALUES (new.label); END;
    INSERT INTO line VALUES (2, 'boxes');
    UPDATE line SET amount = 3;
""")
seen = [db.execute(f"SELECT label FROM {table}").get for table in ("audit", "line")]
print(apsw.sqlite_lib_version(), seen)
assert str(seen) == sys.argv[1]
PYTHON
"$folder/bin/pip" install -q apsw==3.53.4.0
"$folder/bin/python" -I "$folder/check.py" "[None, '3 boxes']"
"$folder/bin/pip" install -q apsw==3.55.0.0
"$folder/bin/python" -I "$folder/check.py" "['3 boxes', '3 boxes']"
