"""Run random histories of full-text tables and R*Trees through the driver, beside plain SQLite.

A history chooses an index, right or wrong triggers, and a series of *units*: statements that take
one route to the server. After each unit, the driver has SQLite's results and rows, or has raised a
clear error and stored nothing. It may also succeed where SQLite reports corruption. The
rest of that history then only has to keep the nodes running.

The statements leave out the forms that docs/limits.md lists as unguarded.
"""

import io
import random
from collections import Counter
from contextlib import closing, nullcontext

import apsw

import pyrqlite
from pyrqlite._protocol.error_mapping import StaleIndexError

WORDS = ["tea", "milk", "sugar", "lemon", "green", "black", "cup"]
EXTERNAL = "content=doc, content_rowid=id"
INDEXES = {
    "external": f"fts5(title, body, {EXTERNAL})",
    "unindexed": f"fts5(title UNINDEXED, body, {EXTERNAL}, detail=column)",
    "trigram": f"fts5(title, body, {EXTERNAL}, tokenize=trigram)",
    "no sizes": f"fts5(title, body, {EXTERNAL}, columnsize=0)",
    "contentless": "fts5(title, body, content='')",
    "fts4": "fts4(title, body, content=doc)",
    "own content": "fts5(title, body)",
}
TABLES = """
    CREATE TABLE shelf (id TEXT PRIMARY KEY);
    CREATE TABLE doc (
        id INTEGER PRIMARY KEY, title TEXT, body TEXT CHECK (body != ''), slug TEXT UNIQUE,
        shelf TEXT DEFAULT 'a' REFERENCES shelf ON DELETE CASCADE
    );
    CREATE TABLE found (number INTEGER PRIMARY KEY, id, value);
    CREATE VIRTUAL TABLE place USING rtree_i32(id, low, high);
    INSERT INTO shelf VALUES ('a'), ('b');
    INSERT INTO place VALUES (1, 0, 5), (2, 3, 8), (3, 6, 9);
"""
ROUTES = ["autocommit", "transaction", "transaction", "pipeline", "script", "file", "race"]
_SCAN = "FROM place WHERE high >"
_CTE = f"WITH near AS (SELECT * {_SCAN} 0) "
_ROWS = ("SELECT * FROM doc ORDER BY id", "SELECT id, value FROM found", "SELECT * FROM place")


class History:
    """One history. `connect` opens an empty database, as a given `process`."""

    def __init__(self, seed, connect, outcomes: Counter):
        self.random = random.Random(seed)
        self.outcomes = outcomes
        self.kind = self.random.choice([*INDEXES, "external", "trigram"])
        self.is_careful = self.random.random() < 0.35  # it keeps its index sound
        self.told = [f"seed {seed}"]
        self.connection = connect(autocommit=True, foreign_keys=True)
        self.rival = connect(autocommit=True, foreign_keys=True, process=1)
        self.plain = apsw.Connection(":memory:")
        self.plain.pragma("foreign_keys", True)
        self.follows_plain = True

    def run(self, units=8):
        with closing(self.plain), closing(self.connection), closing(self.rival):
            try:
                self.connection.executescript(TABLES)
                self.plain.execute(TABLES)
                self.unit("script", [self.insert() for _ in range(4)])
                self.unit(self.random.choice(ROUTES[:-1]), self.migration())
                for _ in range(units):
                    count = self.random.randint(1, 4)
                    statements = [sql for _ in range(count) for sql in self.statements()]
                    self.unit(self.random.choice(ROUTES), statements)
            except BaseException as error:
                error.add_note("\n".join(self.told))
                raise

    # Statements

    def mistake(self, chance):
        return not self.is_careful and self.random.random() < chance

    def text(self):
        return repr(" ".join(self.random.choices(WORDS, k=self.random.randint(1, 4))))

    def key(self):
        return self.random.randint(1, 7)

    def entry(self, row):
        return f"INSERT INTO search (rowid, title, body) VALUES ({row}.id, {row}.title, {row}.body)"

    def removal(self, key, title, body):
        if self.kind in ("fts4", "own content"):
            return f"DELETE FROM search WHERE rowid = {key}"
        columns = "search, rowid, title, body"
        return f"INSERT INTO search ({columns}) VALUES ('delete', {key}, {title}, {body})"

    def migration(self):
        """Return statements that replace the index and its triggers."""
        removal = self.removal("old.id", "old.title", "old.body")
        changed = self.removal("old.id", "old.title", "new.body") if self.mistake(0.3) else removal
        when = "AFTER" if self.kind != "fts4" or self.mistake(0.3) else "BEFORE"
        triggers = {
            "added": f"AFTER INSERT ON doc BEGIN {self.entry('new')}; END",
            "removed": f"{when} DELETE ON doc BEGIN {removal}; END",
            "changed": f"{when} UPDATE ON doc BEGIN {changed}; {self.entry('new')}; END",
        }
        if self.kind == "fts4":
            triggers["changed"] = f"{when} UPDATE ON doc BEGIN {changed}; END"
            triggers["renewed"] = f"AFTER UPDATE ON doc BEGIN {self.entry('new')}; END"

        statements = [f"DROP TRIGGER IF EXISTS {name}" for name in triggers]
        statements.append("DROP TABLE IF EXISTS search")
        statements.append(f"CREATE VIRTUAL TABLE search USING {INDEXES[self.kind]}")
        for name, trigger in triggers.items():
            if not self.mistake(0.25):
                statements.append(f"CREATE TRIGGER {name} {trigger}")
        if not self.mistake(0.4):
            statements.append(
                "INSERT INTO search (rowid, title, body) SELECT id, title, body FROM doc"
            )
        return statements

    def insert(self):
        verb = "REPLACE" if self.mistake(0.3) else "INSERT OR IGNORE"
        values = f"{self.key()}, {self.text()}, {self.text()}, {self.random.choice('ab')!r}"
        return f"{verb} INTO doc (id, title, body, shelf) VALUES ({values})"

    def search(self):
        """Return the FROM and WHERE clauses of a search."""
        word = self.random.choice(WORDS)
        forms = [f"search WHERE search MATCH '{word}'", f"search WHERE body MATCH '{word}'"]
        if self.kind != "fts4":
            forms += (f"search('{word}')", f"search WHERE '{word}' = (search)")
        if self.kind == "trigram":
            forms += (
                f"search WHERE body LIKE '%{word}%'",
                f"search WHERE title GLOB '{word}*'",
            ) * 2
        forms.append(f"search WHERE search MATCH '{word}' AND rowid = {self.key()}")
        return self.random.choice(forms)

    def value(self, search):
        """Return an expression that reads a hit of this search."""
        forms = ["rowid", "body"]
        if self.kind == "fts4":
            forms += ("hex(matchinfo(search, 'nal'))", "snippet(search)", "offsets(search)")
        elif "LIKE" not in search and "GLOB" not in search:
            forms.append("highlight(search, 1, '[', ']')")
            if self.is_careful or self.kind != "no sizes":
                forms += ("round(rank, 9)", "round(bm25(search), 9)")
            if self.is_careful:
                forms.append("snippet(search, 1, '[', ']', '', 2)")
        return self.random.choice(forms)

    def rtree_write(self):
        low = self.random.randint(0, 9)
        cte, scan = self.random.choice([("", _SCAN), (_CTE, "FROM near WHERE high >")])
        rows = f"{scan} {low}"
        key, condition = self.random.choice(
            [
                (f"(SELECT id + 1 {rows})", "1"),
                (self.key(), f"{self.random.choice(['', 'NOT'])} EXISTS (SELECT 1 {rows})"),
                (self.key(), f"2 IN (SELECT id {rows} LIMIT {self.key()})"),
                (f"(SELECT count(*) {rows})", "1"),
                (f"({_CTE} SELECT id FROM near WHERE high > {low})", "1"),
            ]
        )
        return cte + self.random.choice(
            [
                f"REPLACE INTO place SELECT coalesce({key}, 1), {low}, 12 WHERE {condition}",
                f"UPDATE place SET high = high + 1 WHERE id = {key} AND {condition}",
                f"DELETE FROM place WHERE id = {key} AND {condition}",
            ]
        )

    def statements(self):
        draw = self.random.random()
        search = self.search()
        rows = self.random.choice([f"id = {self.key()}", f"id < {self.key()}"])
        if draw < 0.04:
            return self.migration()
        if draw < 0.07:
            return ["DELETE FROM shelf WHERE id = 'b'", "INSERT INTO shelf VALUES ('b')"]
        if draw < 0.1 and self.kind != "contentless":
            command = self.random.choice(["rebuild", "optimize"])
            return [f"INSERT INTO search (search) VALUES ('{command}')"]
        if draw < 0.15 and self.mistake(1):
            return [self.removal(self.key(), self.text(), self.text())]
        if draw < 0.25:
            return [self.rtree_write()]

        query = f"SELECT rowid, {self.value(search)} FROM {search}"
        resolution = self.random.choice(["", "OR ROLLBACK", "OR IGNORE"])
        choices = [
            self.insert(),
            f"UPDATE doc SET body = {self.text()} WHERE {rows}",
            f"UPDATE doc SET title = {self.text()} WHERE {rows} RETURNING id",
            f"UPDATE {resolution} doc SET slug = {self.key()} WHERE {rows}",
            f"DELETE FROM doc WHERE {rows}",
            f"DELETE FROM doc WHERE id IN (SELECT rowid FROM {search})",
            f"INSERT INTO found (id, value) {query}",
            query,
            query,
        ]
        return [self.random.choice(choices)]

    # Routes

    def unit(self, route, statements):
        if route == "autocommit" and len(statements) > 1:
            for sql in statements:
                self.unit(route, [sql])
            return

        if replica := self.connection.replica:
            assert replica.wait(60)

        rivals = []
        if route == "race":  # its unit takes effect first, but runs in the middle of the other
            rivals = self.migration() if self.random.random() < 0.3 else self.statements()
        self.told += (f"-- {route}", *statements, *(f"-- rival: {sql}" for sql in rivals))

        results = None
        error = None
        try:
            results = self.send(route, statements, rivals)
        except pyrqlite.Error as raised:
            error = raised
            self.told.append(f"-- {error!r}")
        self.compare(route, statements, results, error)

    def send(self, route, statements, rivals):
        connection = self.connection
        if route == "script":
            connection.executescript(";".join(statements))
            return None
        if route == "file":
            if len(statements) % 2:  # short transactions share their pads too
                statements = [f"BEGIN; {sql}; COMMIT" for sql in statements]
            connection.admin.load(io.BytesIO(";\n".join([*statements, ""]).encode()))
            return None
        if route == "autocommit":
            return [_result(connection, statements[0])]

        results = []
        with (
            connection.transaction(),
            connection.pipeline() if route == "pipeline" else nullcontext(),
        ):
            for number, sql in enumerate(statements):
                results.append(_result(connection, sql))
                if number == 0 and rivals:
                    self.interfere(rivals)
        return results if route == "transaction" else None

    def interfere(self, statements):
        error = None
        try:
            self.rival.executescript(";".join(statements))
        except pyrqlite.Error as raised:
            error = raised
            self.told.append(f"-- rival: {error!r}")
        self.compare("script", statements, None, error)

    # The oracle

    def compare(self, route, statements, results, error):
        if not self.follows_plain:
            return
        # A load cannot predict the schema after DDL on a tracked table.
        is_refused = self.connection.replica is not None and "cannot follow" in str(error)
        if is_refused or isinstance(error, pyrqlite.SerializationError):
            assert route == ("file" if is_refused else "race")
            self.outcomes["refused" if is_refused else "conflict"] += 1
            self.compare_rows()
            return

        expected, failure = self.run_on_plain(statements, is_atomic=route != "file")
        if error is None and isinstance(failure, apsw.CorruptError):
            self.outcomes["succeeded anyway"] += 1
            self.follows_plain = False
        elif error is None:
            assert failure is None, failure
            assert results in (None, expected), (results, expected)
            self.outcomes["equal"] += 1
        elif isinstance(error, StaleIndexError):
            assert not self.is_careful
            assert 'index "search"' in str(error)
            self.outcomes["stale"] += 1
            is_same_line = f"line {len(expected) + 1}:" in str(error)
            if route == "file" and not (isinstance(failure, apsw.CorruptError) and is_same_line):
                self.follows_plain = False  # it has stopped earlier than SQLite
        else:
            # A read connection reports a stale index in SQLite's words.
            is_stale = not self.is_careful and ("malformed" in str(error) or "fts5" in str(error))
            assert is_stale or failure is not None, error
            self.outcomes["error"] += 1
            if route == "file" and isinstance(failure, apsw.CorruptError):
                self.follows_plain = False

        if self.plain.in_transaction:
            self.plain.execute("COMMIT" if error is None else "ROLLBACK")
        if self.follows_plain:
            self.compare_rows()

    def run_on_plain(self, statements, *, is_atomic):
        results = []
        if is_atomic:
            self.plain.execute("BEGIN")
        for sql in statements:
            if _SCAN in sql:  # SQLite cannot change an R*Tree while it scans it
                self.plain.execute(
                    "DROP TABLE IF EXISTS copy; CREATE TABLE copy AS SELECT * FROM place"
                )
                sql = sql.replace(_SCAN, _SCAN.replace("place", "copy"))
            try:
                rows = sorted(self.plain.execute(sql), key=repr)
            except apsw.Error as failure:
                return results, failure
            results.append((rows, self.plain.changes() if _is_counted(sql) else None))
        return results, None

    def compare_rows(self):
        queries = list(_ROWS)
        if self.plain.table_exists("main", "search"):
            queries.append(f"SELECT rowid FROM search WHERE search MATCH '{' OR '.join(WORDS)}'")

        reader = self.rival if self.connection.in_transaction else self.connection
        for sql in queries:
            rows = reader.execute(sql).fetchall()
            assert sorted(rows, key=repr) == sorted(self.plain.execute(sql), key=repr), sql

        if self.plain.table_exists("main", "search_data"):  # FTS5 takes missing totals for zeros
            totals = "SELECT block FROM search_data WHERE id = 1"
            [(stored,)] = reader.execute(totals).fetchall()
            assert stored.rstrip(b"\0") == self.plain.execute(totals).get.rstrip(b"\0")


def _is_counted(sql):
    return sql.startswith(("INSERT", "REPLACE", "UPDATE", "DELETE"))


def _result(connection, sql):
    cursor = connection.execute(sql)
    rows = sorted(cursor.fetchall(), key=repr) if cursor.description else []
    return rows, cursor.rowcount if _is_counted(sql) else None
