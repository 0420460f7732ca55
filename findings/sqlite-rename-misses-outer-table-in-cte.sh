#!/bin/sh
# apsw 3.53.2.0: a trigger's UPDATE has a subquery whose recursive CTE refers to the updated table by name.
# The trigger works, but ALTER TABLE ... RENAME TO does not rewrite that reference, and so fails.
# Output seen: 3.53.2 depth 3; error in trigger measure after rename: no such column: folder.id
set -eu
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder"
"$folder/bin/pip" install -q apsw==3.53.2.0
"$folder/bin/python" -I - <<'PYTHON'
import apsw

db = apsw.Connection(":memory:")
db.execute("""
    CREATE TABLE folder (id INTEGER PRIMARY KEY, depth);
    CREATE TRIGGER measure AFTER INSERT ON folder BEGIN
        UPDATE folder SET depth = (
            WITH RECURSIVE up(n) AS (SELECT folder.id UNION ALL SELECT n / 2 FROM up WHERE n > 1)
            SELECT count(*) FROM up
        );
    END;
    INSERT INTO folder (id) VALUES (5);
""")
depth = db.execute("SELECT depth FROM folder").get
try:
    db.execute("ALTER TABLE folder RENAME TO directory")
    outcome = "renamed"
except apsw.SQLError as error:
    outcome = str(error)

print(f"{apsw.sqlite_lib_version()} depth {depth}; {outcome}")
assert (depth, outcome) == (3, "error in trigger measure after rename: no such column: folder.id")
PYTHON
