#!/bin/sh
# apsw 3.55.0.0: the documentation recommends a statement cache larger than the number of distinct statements.
# However, a cache of size 100 evicts a statement after 100 executions of a single other statement.
# Output seen: compiled again after 99 runs of one other statement: False, after 100: True
set -eu
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder"
"$folder/bin/pip" install -q apsw==3.55.0.0
"$folder/bin/python" -I - <<'PYTHON'
import apsw


def is_compiled_again(runs):
    db = apsw.Connection(":memory:", statementcachesize=100)
    db.execute("SELECT 1").fetchall()
    for _ in range(runs):
        db.execute("SELECT 2").fetchall()
    before = db.cache_stats()["misses"]
    db.execute("SELECT 1").fetchall()
    return db.cache_stats()["misses"] > before


fewer, more = is_compiled_again(99), is_compiled_again(100)
print(f"compiled again after 99 runs of one other statement: {fewer}, after 100: {more}")
assert more and not fewer
PYTHON
