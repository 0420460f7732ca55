#!/bin/sh
# SQLite 3.50.4 (apsw 3.50.4.0): printf('%!.20g') of a very large or small REAL often gives the digits of another
# double, although 17 digits identify each. SQLite 3.53.3 (apsw 3.53.3.1) prints all of them correctly.
# Seen, as "some wrong near 1, near 1e250, near 1e-250": False True True, and False False False.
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
