"""Known differences between the embedded server and rqlited.

`REASONS` explains each difference, and known_differences.json holds the embedded server's exact
responses. The tests fail if a difference is unlisted, or if a listed difference disappears.
"""

from tests.support.known_differences import matches

NO_OPEN_TRANSACTIONS = (
    "the embedded server rolls back and reports an open transaction, "
    "which would capture other clients' writes"
)
AUTHORIZED = "the embedded server refuses TEMP tables that could shadow other clients' tables"
FEWER_DETAILS = "the embedded server's status has only the fields that clients use"
OTHER_SITES = (
    "the embedded server rejects cross-origin requests, which could write to a developer's database"
)
OWN_SQLITE = (
    "the embedded server's SQLite is built with other options, and without rqlite's patches"
)
OWN_STORAGE = "the embedded server has its own storage layout and keeps its journal mode"
LENIENT_URLS = (
    "the embedded server accepts malformed URLs, and ignores numbers that it does not use"
)
NO_QUEUE = "the embedded server has no write queue: it applies a queued write at once"
GO_TEXT = "the message comes from Go's JSON decoder, or includes its read position"

# "case name #response number" -> reason. `*` is a wildcard.
REASONS: dict[str, str] = {
    "auth/cross-origin/* #*": OTHER_SITES,
    "results/begin*/execute?* #*": NO_OPEN_TRANSACTIONS,
    "results/begin*/request?* #*": NO_OPEN_TRANSACTIONS,
    "results/savepoint/execute?* #*": NO_OPEN_TRANSACTIONS,
    "results/savepoint/request?* #*": NO_OPEN_TRANSACTIONS,
    "transactions/begin* #*": NO_OPEN_TRANSACTIONS,
    "transactions/savepoint/* #*": NO_OPEN_TRANSACTIONS,
    "nodes/status shows an open transaction #*": NO_OPEN_TRANSACTIONS,
    "load/sql open transaction #*": NO_OPEN_TRANSACTIONS,
    "nodes/status #*": FEWER_DETAILS,
    "nodes/status with foreign keys #*": FEWER_DETAILS,
    "results/create temp table/* #*": AUTHORIZED,
    "results/temporary tables #*": AUTHORIZED,
    "results/analyze/* #*": OWN_SQLITE,
    "results/autoincrement #2": OWN_SQLITE,
    "results/vacuum/query #*": OWN_SQLITE,
    "transactions/writes for /db/query/vacuum #*": OWN_SQLITE,
    "results/pragma wal_autocheckpoint read/* #*": OWN_STORAGE,
    "http/path //* #0": LENIENT_URLS,
    "http/query string timeout=9999999999h #*": LENIENT_URLS,
    "http/query string retries=* #*": LENIENT_URLS,
    "http/query string trailing_logs=* #*": LENIENT_URLS,
    "http/query string a=%* #*": LENIENT_URLS,
    "http/query string %zz=a #*": LENIENT_URLS,
    "http/*;* #*": LENIENT_URLS,
    "nodes/snapshot #3": LENIENT_URLS,
    "queue/wait time-out #0": NO_QUEUE,
    "nodes/status key 'http.queue.* #0": NO_QUEUE,
    "nodes/step down * #0": GO_TEXT,
    "auth/* #19": GO_TEXT,
    "parameters/literal * #*": GO_TEXT,
    "queue/bodies #5": GO_TEXT,
}


def key(case: str, number: int) -> str:
    """Return the name that identifies one response in a case."""
    return f"{case} #{number}"


def reasons_for(name: str) -> list[str]:
    """Return the patterns in `REASONS` that match a response name."""
    return [pattern for pattern in REASONS if matches(pattern, name)]
