#!/bin/sh
# SQLite 3.55.0 (apsw 3.55.0.0) converts the string 'inf' to infinity in arithmetic and in CAST, whereas 3.53.2 converts
# it to 0. SQLite itself writes that string when an infinite REAL is stored in a TEXT column, so an upgrade changes sums.
# Output seen (stored value, its sum, CAST of 'inf'): Inf 0.0 0.0 on 3.53.2, and Inf inf inf on 3.55.0.
set -eu
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder"
check() {
    "$folder/bin/pip" install --quiet --disable-pip-version-check "apsw==$1"
    seen=$("$folder/bin/python" -I -c '
import apsw
run = apsw.Connection(":memory:").execute
run("CREATE TABLE reading (value TEXT); INSERT INTO reading VALUES (9e999)")
print(*run("SELECT value, sum(value), CAST(? AS REAL) FROM reading", ("inf",)).get)')
    echo "$1: $seen"
    test "$seen" = "$2"
}
check 3.53.2.0 "Inf 0.0 0.0"
check 3.55.0.0 "Inf inf inf"
