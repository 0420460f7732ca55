#!/bin/sh
# apsw 3.55.0.0: after ALTER TABLE, a cached statement's columns are not updated until its first step.
# If an execution tracer reads the description earlier, the cursor returns new rows with the old description.
# Output seen: ['a'] [(1, 2)] without the tracer: ['a', 'b'] [(1, 2)]
set -eu
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder"
"$folder/bin/pip" install -q apsw==3.55.0.0
"$folder/bin/python" -I - <<'PYTHON'
import apsw


def after_alter(tracer):
    db = apsw.Connection(":memory:")
    db.execute("CREATE TABLE t (a); INSERT INTO t VALUES (1)")
    db.execute("SELECT * FROM t").fetchall()
    db.execute("ALTER TABLE t ADD b DEFAULT 2")
    cursor = db.cursor()
    cursor.exec_trace = tracer
    cursor.execute("SELECT * FROM t")
    return [name for name, _ in cursor.get_description()], cursor.fetchall()


traced, plain = after_alter(lambda cursor, *_: bool(cursor.get_description())), after_alter(None)
print(*traced, "without the tracer:", *plain)
assert traced == (["a"], [(1, 2)]) and plain == (["a", "b"], [(1, 2)])
PYTHON
