"""Store a star for each number in argv, and print the number."""

import sys

from sqlite_utils import Database

database = Database("stars.db")
for number in map(int, sys.argv[1:]):
    database["star"].upsert({"id": number, "name": f"star {number}"}, pk="id")
    print(number, flush=True)
