#!/bin/sh
# apsw 3.55.0.0 exports SQLITE_DBCONFIG_FP_DIGITS, which can restore the 15-digit REAL format used before SQLite 3.53.
# Passing it to Connection.config() raises an error and leaves the setting unchanged.
# Output seen: not an error 0.30000000000000004
set -eu
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder"
"$folder/bin/pip" install -q apsw==3.55.0.0
"$folder/bin/python" -I - <<'PYTHON'
import apsw

db, message = apsw.Connection(":memory:"), None
try:
    db.config(apsw.SQLITE_DBCONFIG_FP_DIGITS, 15)
except apsw.SQLError as error:
    message = str(error)
text = db.execute("SELECT CAST(0.1 + 0.2 AS TEXT)").get
print(message, text)
assert (message, text) == ("not an error", "0.30000000000000004")
PYTHON
