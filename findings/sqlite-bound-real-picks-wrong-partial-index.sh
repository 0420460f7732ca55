#!/bin/sh
# apsw 3.53.2.0, apsw 3.55.0.0: a TEXT column has a partial index WHERE version = 1. In 3.53.2, a query that binds 1.0
# is answered from that index, and misses the row with '1.0' that it found before the index existed. 3.55 finds the row.
# Output seen: 3.53.2 before [2] after []; 3.55.0 before [2] after [2]
set -eu
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder"
for version in 3.53.2.0 3.55.0.0; do
    "$folder/bin/pip" install -q "apsw==$version"
    "$folder/bin/python" -I - <<'PYTHON'
import apsw

db = apsw.Connection(":memory:")
db.execute("""
    CREATE TABLE package (id INTEGER PRIMARY KEY, name TEXT, version TEXT);
    INSERT INTO package VALUES (1, 'a', '1'), (2, 'a', '1.0');
""")
query = "SELECT id, version FROM package WHERE name = 'a' AND version = ?"

before = [key for key, _ in db.execute(query, [1.0])]
db.execute("CREATE UNIQUE INDEX first ON package (name) WHERE version = 1")
after = [key for key, _ in db.execute(query, [1.0])]

version = apsw.sqlite_lib_version()
print(f"{version} before {before} after {after}")
assert (before, after) == ([2], [] if version == "3.53.2" else [2])
PYTHON
done
