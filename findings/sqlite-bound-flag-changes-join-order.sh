#!/bin/sh
# apsw 3.53.4.0, then 3.54.0.0: SQLite 3.54 looks at a bound 0 or 1 when it estimates how selective an
# unindexed equality is. The same join then takes another loop order, and LIMIT returns other rows than in
# 3.53, or than with the equal value 0.0.
# Output seen: 3.53.4 [2, 2]
#              3.54.0 [1, 2]
set -eu
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder"
for version in 3.53.4.0 3.54.0.0; do
    "$folder/bin/pip" install -q "apsw==$version"
    "$folder/bin/python" -I - <<'PYTHON'
import apsw

db = apsw.Connection(":memory:")
db.execute("""
    CREATE TABLE owner (id INTEGER PRIMARY KEY, plan INT);
    CREATE TABLE job (id INTEGER PRIMARY KEY, owner INT, due INT);
    CREATE INDEX by_owner ON job (owner);
    INSERT INTO owner VALUES (1, 0), (2, 0);
    INSERT INTO job VALUES (1, 2, 0), (2, 1, 0);
""")
query = "SELECT job.id FROM job JOIN owner ON owner.id = owner WHERE due < 4 AND plan = ? LIMIT 1"
first = [db.execute(query, [plan]).get for plan in (0, 0.0)]
version = apsw.sqlite_lib_version()
print(version, first)
assert first == {"3.53.4": [2, 2], "3.54.0": [1, 2]}[version]
PYTHON
done
