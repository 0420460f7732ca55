#!/bin/sh
# SQLite 3.50.4 (apsw 3.50.4.0): printf('%!.20g') often fails to round-trip a very large or very small REAL, although
# 17 digits identify any double. SQLite 3.53.3 (apsw 3.53.3.1) prints the same values correctly.
# Output seen (any errors near 1, 1e250 and 1e-250): False True True on 3.50.4, and False False False on 3.53.3.
set -eu
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder"
check() {
    "$folder/bin/pip" install --quiet --disable-pip-version-check "apsw==$1"
    seen=$("$folder/bin/python" -c '
import apsw
run = apsw.Connection(":memory:").execute
def is_wrong(real):
    return float(run("SELECT printf(?, ?)", ("%!.20g", real)).get) != real
print(*(any(is_wrong(size * n / 7) for n in range(1, 1000)) for size in (1, 1e250, 1e-250)))')
    echo "$1: $seen"
    test "$seen" = "$2"
}
check 3.50.4.0 "False True True"
check 3.53.3.1 "False False False"
