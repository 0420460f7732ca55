#!/bin/sh
# Ibis 12.0.0 accepts sqlglot 30.41.0. With that version, drop_table() on SQLite sends an incomplete statement.
# SQLite raises an error and the table is not dropped. The same call works with sqlglot 28.10.1.
# Output seen: incomplete input ['star']; then None []
set -eu
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder"
cat >"$folder/drop.py" <<'PYTHON'
import sqlite3

import ibis

backend, message = ibis.sqlite.connect(), None
backend.raw_sql("CREATE TABLE star (name TEXT)")
try:
    backend.drop_table("star")
except sqlite3.OperationalError as error:
    message = str(error)
print(message, backend.list_tables())
PYTHON
expect() {
    "$folder/bin/pip" install -q --no-compile 'ibis-framework[sqlite]==12.0.0' "sqlglot==$1"
    seen=$("$folder/bin/python" -I "$folder/drop.py")
    echo "$seen"
    [ "$seen" = "$2" ]
}
expect 30.41.0 "incomplete input ['star']"
expect 28.10.1 "None []"
