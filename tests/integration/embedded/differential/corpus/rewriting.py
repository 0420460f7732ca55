"""Statements with time and random functions, which the server must run unchanged."""

from ..model import Case, execute, query, request, setup

TABLE = ("CREATE TABLE t (id INTEGER PRIMARY KEY, a, b)", "INSERT INTO t (a) VALUES (1), (2), (3)")


# Name -> (write, query whose result does not depend on the time).
EFFECTS = {
    "random": ("UPDATE t SET a = random()", "SELECT typeof(a), count(DISTINCT a) FROM t"),
    "random not rewritten": (
        "INSERT INTO t (a) SELECT random() FROM t",
        "SELECT typeof(a) FROM t",
    ),
    "randomblob": ("UPDATE t SET a = randomblob(5)", "SELECT typeof(a), length(a) FROM t"),
    "randomblob of nothing": ("UPDATE t SET a = randomblob(0)", "SELECT length(a) FROM t"),
    "now": (
        "UPDATE t SET a = datetime('now')",
        "SELECT typeof(a), length(a), abs(julianday('now') - julianday(a)) < 0.01 AS near FROM t",
    ),
    "date now": ("UPDATE t SET a = date('now')", "SELECT typeof(a), length(a) FROM t"),
    "julianday": ("UPDATE t SET a = julianday('now')", "SELECT typeof(a), a > 2460000 FROM t"),
    "unixepoch": ("UPDATE t SET a = unixepoch('now')", "SELECT typeof(a), a > 1700000000 FROM t"),
    "strftime": ("UPDATE t SET a = strftime('%s', 'now')", "SELECT typeof(a), length(a) FROM t"),
    "current_timestamp": (
        "INSERT INTO t (a) VALUES (CURRENT_TIMESTAMP)",
        "SELECT typeof(a), length(a) FROM t",
    ),
    "default": (
        "CREATE TABLE u (a DEFAULT CURRENT_TIMESTAMP, b)",
        "SELECT sql FROM sqlite_schema WHERE name = 'u'",
    ),
    "fixed date": ("UPDATE t SET a = date('2024-01-02')", "SELECT a FROM t"),
    "fixed date with limit": (
        "INSERT INTO t (a) SELECT date('2024-01-02') FROM t ORDER BY id LIMIT 1, 1",
        "SELECT a FROM t",
    ),
    "update returning": (
        "UPDATE t SET a = date('2024-01-02') RETURNING a",
        "SELECT a FROM t",
    ),
    "insert returning": (
        "INSERT INTO t (a) VALUES (date('2024-01-02')) RETURNING a",
        "SELECT a FROM t",
    ),
    "strict": (
        "CREATE TABLE u (a TEXT DEFAULT (date('2024-01-02'))) STRICT",
        "SELECT sql FROM sqlite_schema WHERE name = 'u'",
    ),
    "two statements": (
        "UPDATE t SET a = date('2024-01-02'); UPDATE t SET b = 5",
        "SELECT a, b FROM t",
    ),
    "in a literal": ("UPDATE t SET a = 'random() date()'", "SELECT a FROM t"),
    "order by random": (
        "DELETE FROM t WHERE id IN (SELECT id FROM t ORDER BY random())",
        "SELECT 1",
    ),
}
FLAG_SETS = ("", "norwrandom&norwtime")

CASES: tuple[Case, ...] = (
    *(
        Case(
            f"rewriting/{name}/{flags}",
            setup(*TABLE),
            execute(write, flags=flags),
            query(look),
            request(write, look, flags=flags),
        )
        for name, (write, look) in EFFECTS.items()
        for flags in FLAG_SETS
    ),
    Case(
        "rewriting/reads",
        query("SELECT typeof(random()), typeof(date('now'))", "SELECT date('2024-01-02')"),
        query("SELECT date('2024-01-02')", "SELECT typeof(random()) AS r", flags="level=strong"),
        request("SELECT date('2024-01-02')", "SELECT typeof(random()) AS r"),
    ),
)
