"""Schema features that applications use, and whether a loop beside them needs dry runs.

Each key of `SLOW` is a row of "Loops that need dry runs" in docs/transaction-costs.md.
"""

from dataclasses import dataclass, replace

from tests.support.sqlite_oracle import fill, search_triggers


@dataclass(frozen=True)
class Feature:
    """A variation of the table `doc`, or of the loop that saves its rows."""

    ddl: str = ""
    columns: str = ""
    key: str = "INTEGER PRIMARY KEY"
    options: str = ""
    begin: str = "BEGIN"
    first: tuple[str, ...] = ()  # statements before the loop
    after_save: tuple[str, ...] = ()  # they can use :id and :title
    last: tuple[str, ...] = ()  # statements after the loop
    needs_foreign_keys: bool = False

    @property
    def script(self) -> str:
        return f"""
            CREATE TABLE owner (id INTEGER PRIMARY KEY, docs INTEGER);
            CREATE TABLE doc (
                id {self.key} NOT NULL, title TEXT, n INTEGER, owner INTEGER REFERENCES owner {self.columns}
            ) {self.options};
            CREATE INDEX by_owner ON doc (owner);
            {fill("owner", 300, "i, 0")}
            {fill("doc (id, title, n, owner)", 3000, "i, 'old ' || i, i, 1 + i % 300")}
            {self.ddl}
        """


def on_save(body: str) -> str:
    """Return triggers that run `body` for a new or renamed document, which it calls ROW."""
    body = body.replace("ROW", "new")
    return f"""
        CREATE TRIGGER added AFTER INSERT ON doc BEGIN {body}; END;
        CREATE TRIGGER saved AFTER UPDATE OF title ON doc BEGIN {body}; END;
    """


def on_change(body: str) -> str:
    """Like `on_save`, but also for a deleted document."""
    of_old_row = body.replace("ROW", "old")
    return f"{on_save(body)} CREATE TRIGGER deleted AFTER DELETE ON doc BEGIN {of_old_row}; END;"


def search_index(key: str) -> str:
    return f"""
        CREATE VIRTUAL TABLE search USING fts5(title, content=doc);
        INSERT INTO search (search) VALUES ('rebuild');
        {search_triggers("doc", "search", "title", key)}
    """


def own_row(value: str, where: str = "id = ROW.id") -> Feature:
    """Return a trigger that sets a column of its own row, and first fires for ten rows at once."""
    return Feature(
        on_save(f"UPDATE doc SET v = {value} WHERE {where}"),
        columns=", v DEFAULT 0",
        first=("UPDATE doc SET title = 'x' WHERE owner = 70",),
    )


def owners_total(value: str) -> Feature:
    return Feature(on_change(f"UPDATE owner SET docs = {value} WHERE id = ROW.owner"))


def history(version: str) -> Feature:
    body = f"INSERT INTO history (title, version) VALUES (ROW.title, {version})"
    return Feature(HISTORY + on_change(body))


def without_autoincrement(feature: Feature) -> Feature:
    return replace(feature, ddl=feature.ddl.replace("AUTOINCREMENT", ""))


TEXT = "TEXT PRIMARY KEY"
FTS5 = "CREATE VIRTUAL TABLE search USING fts5(title);"
INDEX_TITLE = "INTO search (rowid, title) VALUES (:id, :title)"
SEARCH = "SELECT count(*) FROM search('absent')"
HISTORY = """
    CREATE TABLE history (id INTEGER PRIMARY KEY AUTOINCREMENT, title, version);
    CREATE INDEX by_title ON history (title);
"""
ADD_HISTORY = "INSERT INTO history (title) VALUES (:title)"
NUMBERED = history("(SELECT count(*) FROM history WHERE title = ROW.title)")
OUTBOX = Feature(
    "CREATE TABLE outbox (id INTEGER PRIMARY KEY AUTOINCREMENT, title UNIQUE);"
    + on_change("INSERT OR IGNORE INTO outbox (title) VALUES (ROW.title)")
)
COUNTER = owners_total("docs + 1")
TOUCH = "UPDATE doc SET title = title WHERE id IN ({})"
UPDATE_FROM = "UPDATE doc SET n = docs FROM owner WHERE owner.id = owner"
VIEW = Feature(
    "CREATE VIEW listed AS SELECT title, n FROM doc",
    after_save=("SELECT * FROM listed WHERE title = :title",),
)
NATURAL_TREE = Feature(
    "CREATE INDEX by_parent ON doc (parent)",
    columns=", parent TEXT REFERENCES doc (title), UNIQUE (title)",
    needs_foreign_keys=True,
)

# These include the workarounds for `SLOW`.
FAST = {
    "plain": Feature(),
    "text key": Feature(key=TEXT),
    "autoincrement": Feature(key="INTEGER PRIMARY KEY AUTOINCREMENT"),
    "strict, without rowid": Feature(key=TEXT, options="STRICT, WITHOUT ROWID"),
    "fts5 triggers": Feature(search_index("id"), last=(SEARCH,)),
    "fts5 triggers, text key": Feature(search_index("rowid"), key=TEXT),
    "fts5 insert": Feature(FTS5, after_save=("INSERT INTO search VALUES (:title)",)),
    "fts5 replace": Feature(FTS5, after_save=(f"REPLACE {INDEX_TITLE}",)),
    "fts4 triggers": Feature(
        "CREATE VIRTUAL TABLE search USING fts4(title);"
        + on_change("REPLACE INTO search (docid, title) VALUES (ROW.id, ROW.title)")
    ),
    "audit": history("json_object('n', ROW.n)"),
    "audit, text key": replace(history("ROW.id"), key=TEXT),
    "own audit rows": Feature(HISTORY, after_save=(ADD_HISTORY,)),
    "own audit rows first": replace(
        history("0"), first=("INSERT INTO history (title) VALUES (1)",)
    ),
    "numbered history": without_autoincrement(NUMBERED),
    "outbox": without_autoincrement(OUTBOX),
    "counter": replace(COUNTER, after_save=(TOUCH.format(2001), TOUCH.format(2002))),
    "total": owners_total("(SELECT total(n) FROM doc WHERE owner = ROW.owner)"),
    "version": own_row("v + 1"),
    "version by rowid": own_row("v + 1", "rowid = ROW.rowid"),
    "version by rowid, text key": replace(own_row("v + 1", "rowid = ROW.rowid"), key=TEXT),
    "updated_at": own_row("CURRENT_TIMESTAMP"),
    "local updated_at": own_row("datetime('now', 'localtime')"),
    **{
        f"raise {how}": Feature(on_save(f"SELECT RAISE({how}, 'no') WHERE ROW.n < 0"))
        for how in ("ABORT", "FAIL", "ROLLBACK")
    },
    "checks and generated columns": Feature(
        columns=""", j DEFAULT '{}' CHECK (json_valid(j) AND title NOT LIKE '%!' AND title GLOB '?*'),
            a AS (j ->> 'a'), folded AS (lower(title)) STORED"""
    ),
    "random trigger": history("hex(randomblob(16))"),
    "random default": Feature(columns=", token UNIQUE DEFAULT (lower(hex(randomblob(16))))"),
    "clock default": Feature(columns=", at DEFAULT CURRENT_TIMESTAMP"),
    "local time default": Feature(columns=", at DEFAULT (datetime('now', 'localtime'))"),
    "unique indexes": Feature("""
        CREATE UNIQUE INDEX partial ON doc (title) WHERE n >= 0;
        CREATE UNIQUE INDEX computed ON doc (lower(title));
        CREATE UNIQUE INDEX collated ON doc (title COLLATE NOCASE)
    """),
    "unique with the key": Feature("CREATE UNIQUE INDEX pair ON doc (owner, id)"),
    "tree and cascade": Feature(
        """CREATE INDEX by_parent ON doc (parent);
        CREATE TABLE part (doc INTEGER REFERENCES doc ON DELETE CASCADE);
        INSERT INTO part SELECT id FROM doc ORDER BY id""",
        columns=", parent INTEGER REFERENCES doc ON DELETE CASCADE",
    ),
    "view under the lock": replace(VIEW, begin="BEGIN IMMEDIATE"),
    "large update first": Feature(first=("UPDATE doc SET n = n + 1",)),
    "update from last": Feature(last=(UPDATE_FROM,)),
}

SLOW = {
    "a statement on a virtual table, other than a write by key to FTS5 or `vec0`": {
        "delete and insert": Feature(
            FTS5, after_save=("DELETE FROM search WHERE +rowid = :id", f"INSERT {INDEX_TITLE}")
        ),
        "search": Feature(search_index("id"), after_save=(SEARCH,)),
    },
    "a trigger that writes to another virtual table, such as an R*Tree": {
        "rtree": Feature(
            "CREATE VIRTUAL TABLE box USING rtree(id, low, high);"
            + on_change("REPLACE INTO box VALUES (ROW.id, ROW.n, ROW.n)")
        ),
    },
    "a write that fires random triggers more than once, or a random trigger on rows that it "
    "does not select by primary key": {
        "two random triggers": Feature(
            history("random()").ddl
            + """;CREATE TABLE drawn (n); CREATE TRIGGER draw AFTER INSERT ON doc
            BEGIN INSERT INTO drawn VALUES (random()); END"""
        ),
    },
    "a trigger that stores the rowid of a table without an `INTEGER PRIMARY KEY`": {
        "audit by rowid": replace(history("ROW.rowid"), key=TEXT),
    },
    "a trigger that inserts into an `AUTOINCREMENT` table, and queries it or meets a unique index": {
        "numbered history": NUMBERED,
        "outbox": OUTBOX,
    },
    "statements on a table into which a trigger has inserted rows with generated keys": {
        "own audit rows": replace(history("0"), after_save=(ADD_HISTORY,)),
    },
    "a trigger with `LIMIT` or `INSERT ... SELECT`": {
        "latest": owners_total(
            "(SELECT n FROM doc WHERE owner = ROW.owner ORDER BY id DESC LIMIT 1)"
        ),
        "tags": Feature(
            "CREATE TABLE tag (title, name);"
            + on_change("INSERT INTO tag SELECT ROW.title, value FROM json_each('[1, 2]')")
        ),
    },
    "an earlier write to several rows, whose trigger changes other rows or uses `OR IGNORE`": {
        "counter": replace(COUNTER, first=(TOUCH.format("2001, 2002"),)),
        "outbox of two rows": replace(FAST["outbox"], first=(TOUCH.format("2001, 2002"),)),
    },
    "an earlier write to several rows, whose trigger updates its own row, "
    "but is a `BEFORE` trigger, has a subquery or compares the key with `IS`": {
        "before": replace(own_row("1"), ddl=own_row("1").ddl.replace("AFTER", "BEFORE")),
        "subquery": own_row("(SELECT date('now'))"),
        "is": own_row("1", "id IS ROW.id"),
    },
    "an earlier `UPDATE ... FROM` of many rows": {"update from": Feature(first=(UPDATE_FROM,))},
    "a constraint with `ON CONFLICT FAIL`": {
        "fail": Feature(columns=", u UNIQUE ON CONFLICT FAIL")
    },
    "assigning a column that a foreign key of the same table refers to": {"tree": NATURAL_TREE},
    "a query on a view, without the database lock "
    "or with a date function, `LIKE`, `GLOB`, `substr`, `printf` or `format`": {
        "view": VIEW,
        "view with dates": replace(
            FAST["view under the lock"], ddl="CREATE VIEW listed AS SELECT title, date(n) FROM doc"
        ),
    },
    "a write to a view": {
        "writable view": Feature(
            f"""{HISTORY} CREATE VIEW titles AS SELECT title FROM history;
            CREATE TRIGGER forward INSTEAD OF INSERT ON titles
            BEGIN INSERT INTO history (title) VALUES (new.title); END""",
            after_save=("INSERT INTO titles VALUES (:title)",),
        ),
    },
}
