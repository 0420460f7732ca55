#!/bin/sh
# apsw 3.53.2.0, then 3.55.0.0: an untyped child column may refer to the TEXT key '7' with the integer 7.
# With foreign keys on, SQLite 3.53 then lets the parent be deleted, and leaves an orphan. 3.55 refuses.
# Output seen: 3.53.2 deleted, orphans: 1
#              3.55.0 refused, orphans: 0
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
    PRAGMA foreign_keys = ON;
    CREATE TABLE shelf (code TEXT PRIMARY KEY);
    CREATE TABLE item (shelf REFERENCES shelf);
    INSERT INTO shelf VALUES ('7');
    INSERT INTO item VALUES (7);
""")
try:
    db.execute("DELETE FROM shelf WHERE code = '7'")
    outcome = "deleted"
except apsw.ConstraintError:
    outcome = "refused"

orphans = len(db.execute("PRAGMA foreign_key_check").fetchall())
version = apsw.sqlite_lib_version()
print(f"{version} {outcome}, orphans: {orphans}")
assert (outcome, orphans) == {"3.53.2": ("deleted", 1), "3.55.0": ("refused", 0)}[version]
PYTHON
done
