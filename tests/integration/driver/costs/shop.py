"""A shop schema with configurable size and key type, and typical ORM statements for it.

In a statement, `<key>` expands to the primary key columns, `<7>` to their values in row 7, and
`<key=7>` to the condition that selects row 7. `<buyer>` and `<buyer=7>` do the same for a sale's
foreign key.
"""

import re

KEYS = {
    "rowid": "id INTEGER PRIMARY KEY",
    "autoincrement": "id INTEGER NOT NULL PRIMARY KEY AUTOINCREMENT",
    "uuid": "id char(32) NOT NULL PRIMARY KEY",
    "composite": "region INT NOT NULL, id INT NOT NULL",
}
_TABLES = """
CREATE TABLE shop (id INTEGER PRIMARY KEY, name TEXT UNIQUE, sales INT DEFAULT 0);
CREATE TABLE buyer ({key}, shop INT REFERENCES shop, email TEXT UNIQUE, name TEXT, n INT CHECK (n >= 0){end};
CREATE INDEX buyer_shop ON buyer (shop);
CREATE UNIQUE INDEX buyer_name ON buyer (lower(name));
CREATE TABLE sale ({key}, {buyer}, state TEXT, at INT, n INT, data TEXT CHECK (json_valid(data)) DEFAULT '{{}}',
    made TEXT DEFAULT CURRENT_TIMESTAMP,
    FOREIGN KEY (<buyer>) REFERENCES buyer ON DELETE CASCADE ON UPDATE CASCADE{end};
CREATE INDEX sale_buyer ON sale (<buyer>);
CREATE INDEX sale_at ON sale (at);
CREATE INDEX sale_state ON sale (state, at);
CREATE TABLE note (id INTEGER PRIMARY KEY, {buyer}, body TEXT,
    FOREIGN KEY (<buyer>) REFERENCES buyer DEFERRABLE INITIALLY DEFERRED);
CREATE INDEX note_buyer ON note (<buyer>);
CREATE TABLE audit (id INTEGER PRIMARY KEY, n INT);
CREATE VIRTUAL TABLE search USING fts5(body, content=note, content_rowid=id);
CREATE TRIGGER indexed AFTER INSERT ON note BEGIN INSERT INTO search (rowid, body) VALUES (new.id, new.body); END;
CREATE TRIGGER unindexed AFTER DELETE ON note BEGIN
    INSERT INTO search (search, rowid, body) VALUES ('delete', old.id, old.body); END;
CREATE TRIGGER audited AFTER UPDATE OF n ON buyer BEGIN INSERT INTO audit (n) VALUES (new.n); END;
CREATE TRIGGER counted AFTER INSERT ON sale BEGIN UPDATE shop SET sales = sales + 1 WHERE id = 1; END;
CREATE VIEW receipt AS SELECT sale.at, sale.n, buyer.email FROM sale JOIN buyer ON <join>;
INSERT INTO shop (id, name) VALUES (1, 'a'), (2, 'b');
"""


def script(kind: str, size: int) -> str:
    """Return the setup script. All buyers belong to one shop, and all sales are 'new'."""
    is_composite = kind == "composite"
    tables = _TABLES.format(
        key=KEYS[kind],
        buyer="buyer_region INT, " * is_composite
        + f"buyer_id {'TEXT' if kind == 'uuid' else 'INT'}",
        end=", PRIMARY KEY (region, id)) WITHOUT ROWID" if is_composite else ")",
    )
    key = {"uuid": "printf('%032x', {})", "composite": "1, {}"}.get(kind, "{}").format
    rows = [
        f"buyer SELECT {key('i')}, 1, 'e' || i, 'N' || i, 0",
        f"sale SELECT {key('i')}, {key('(i + 1) / 2')}, 'new', i, 0, '{{}}', ''",
        f"note SELECT i, {key('max(i, 50)')}, 'w' || i",
        "audit SELECT i, 0",
    ]
    numbers = f"WITH RECURSIVE numbers(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM numbers WHERE i < {size})"
    return spell(kind, tables) + "".join(
        f"{numbers} INSERT INTO {insert} FROM numbers;" for insert in rows
    )


def spell(kind: str, sql: str) -> str:
    """Expand the `<...>` placeholders in `sql` for the key type `kind`."""
    key = ["region", "id"] if kind == "composite" else ["id"]

    def values(number: str) -> list[str]:
        if kind == "uuid":
            return ["printf('%032x', ?)" if number == "?" else f"'{int(number):032x}'"]
        return ["1", number][-len(key) :]

    def part(match: re.Match[str]) -> str:
        name, _, number = match[1].partition("=")
        if name == "join":
            return " AND ".join(f"sale.buyer_{column} = buyer.{column}" for column in key)
        if name.isdigit() or name == "?":
            return ", ".join(values(name))
        columns = [
            name.removesuffix("key") + column if "key" in name else f"{name}_{column}"
            for column in key
        ]
        if not number:
            return ", ".join(columns)
        return " AND ".join(map("{} = {}".format, columns, values(number)))

    return re.sub(r"<([\w.=?]+)>", part, sql).replace("printf('%032x', ?)", "?")


NEW_SALE = "INSERT INTO sale (<key>, <buyer>, state, at, n) VALUES (<9001>, <7>, 'new', 9001, 0)"
NEW_BUYER = "INSERT INTO buyer VALUES (<9001>, 1, 'x', 'Y', 0)"
NEW_NOTE = "INSERT INTO note (<buyer>, body) VALUES (<7>, 'hello')"
OLDEST = "FROM sale WHERE state = 'new' ORDER BY at LIMIT"
# A statement with `?` is for `executemany`.
WRITES = [
    NEW_SALE,
    NEW_BUYER,
    NEW_NOTE,
    f"{NEW_SALE} RETURNING *",
    f"{NEW_NOTE}, (<8>, 'again') RETURNING id",
    "INSERT INTO note (<buyer>, body) VALUES (<?>, 'many')",
    "INSERT INTO note (body) VALUES (hex(randomblob(8)) || datetime('now'))",
    "INSERT INTO note (<buyer>, body) SELECT <buyer>, state FROM sale WHERE at BETWEEN 5 AND 9",
    "INSERT INTO audit (n) SELECT 1 WHERE NOT EXISTS (SELECT 1 FROM buyer WHERE email = 'x')",
    "INSERT INTO audit (n) VALUES ((SELECT max(at) + 1 FROM sale))",
    "INSERT INTO audit (n) SELECT coalesce(max(at), 0) + 1 FROM sale WHERE state = 'new'",
    "INSERT OR IGNORE INTO buyer VALUES (<9001>, 1, 'e7', 'X', 0)",
    "INSERT INTO buyer VALUES (<9001>, 1, 'e7', 'X', 0) ON CONFLICT (email) DO UPDATE SET n = n + 1 RETURNING n",
    "INSERT INTO sale (<key>, n) VALUES (<?>, 1) ON CONFLICT (<key>) DO UPDATE SET n = excluded.n",
    "INSERT INTO shop (id, name) VALUES (1, 'c') ON CONFLICT (id) DO UPDATE SET name = excluded.name",
    "REPLACE INTO sale (<key>, <buyer>) VALUES (<7>, <8>)",
    "REPLACE INTO buyer VALUES (<7>, 1, 'x', 'X', 0)",
    "UPDATE shop SET name = 'c' WHERE id = 1",
    "UPDATE buyer SET shop = 2, email = 'x', name = 'X', n = 1 WHERE <key=7>",
    "UPDATE buyer SET n = n + 1 WHERE email = 'e7' RETURNING *",
    "UPDATE buyer SET n = n + 1 WHERE lower(name) = 'n7'",
    "UPDATE buyer SET n = n + 1 WHERE <key=7> OR email = 'e9'",
    "UPDATE buyer SET n = n + 1 WHERE <key=?>",
    "UPDATE buyer SET email = email || 'x' WHERE email IN ('e7', 'e8')",
    "UPDATE buyer SET (<key>) = (<9001>) WHERE <key=7>",
    "UPDATE buyer SET n = (SELECT count(*) FROM sale WHERE <join>) WHERE <key=7>",
    "UPDATE sale SET data = json_set(data, '$.a', 1), made = datetime('now') WHERE <buyer=7>",
    "UPDATE sale SET n = random() WHERE <buyer=7>",
    "UPDATE sale SET n = 1 WHERE at BETWEEN 5 AND 9",
    "UPDATE sale SET n = 1 WHERE state = 'new' AND at < 5 RETURNING id",
    "UPDATE sale SET n = buyer.n FROM buyer WHERE <join> AND email = 'e7'",
    "UPDATE sale SET n = (SELECT n FROM buyer WHERE <join>) WHERE at < 5",
    "UPDATE sale SET n = 1 WHERE (<buyer>) IN (SELECT <key> FROM buyer WHERE email = 'e7')",
    "UPDATE sale SET n = 1 WHERE (<key>) IN (SELECT <sale.key> FROM sale JOIN buyer ON <join> WHERE email = 'e7')",
    "UPDATE sale SET n = 1 WHERE at IN (SELECT value FROM json_each('[5, 6]'))",
    f"UPDATE sale SET state = 'paid' WHERE (<key>) = (SELECT <key> {OLDEST} 1) RETURNING id",
    f"DELETE FROM sale WHERE (<key>) IN (SELECT <key> {OLDEST} 3)",
    "DELETE FROM sale WHERE <key=?>",
    "DELETE FROM sale WHERE at < 5 RETURNING id",
    "DELETE FROM sale WHERE at < 5 AND EXISTS (SELECT 1 FROM buyer WHERE <join> AND buyer.n = 0)",
    "DELETE FROM sale WHERE at < unixepoch() - 9000000000",
    "DELETE FROM buyer WHERE <key=7>",
    "DELETE FROM note WHERE id IN (7, 8)",
    "DELETE FROM note WHERE id IN (SELECT rowid FROM search WHERE search MATCH 'w7')",
    "DELETE FROM shop WHERE id = 2",
]
# After these updates, any statement on their tables needs the sandbox.
UPDATES = ["UPDATE sale SET n = 5 WHERE <key=1>", "UPDATE buyer SET name = 'X' WHERE <key=7>"]
READS = [
    "SELECT * FROM sale WHERE <key=9001> LIMIT 21",
    "SELECT * FROM sale WHERE <buyer=7> ORDER BY at",
    "SELECT count(*), sum(n) FROM sale WHERE <buyer=7>",
    "SELECT * FROM sale WHERE at < 5",
    "SELECT * FROM buyer WHERE lower(name) = 'x'",
    "SELECT * FROM sale ORDER BY at DESC LIMIT 5",
    "SELECT * FROM sale ORDER BY <key> LIMIT 5 OFFSET 5",
    "SELECT sale.id AS sale_id FROM sale WHERE sale.at > 20 ORDER BY sale.at LIMIT 5 OFFSET 0",
    f"SELECT * {OLDEST} 1",
    "SELECT 1 AS a FROM sale WHERE state = 'new' LIMIT 1",
    "SELECT EXISTS (SELECT 1 FROM sale WHERE state = 'new')",
    "SELECT * FROM sale WHERE state = 'new' LIMIT 1",
    "SELECT * FROM sale WHERE state IN ('new', 'paid') ORDER BY state, at LIMIT 1",
    "SELECT * FROM sale ORDER BY state LIMIT 1",
    "SELECT max(at) FROM sale",
    "SELECT coalesce(min(at), 0) FROM sale WHERE state = 'new'",
    "SELECT count(*) FROM sale",
    "SELECT count(*) FROM (SELECT id FROM sale WHERE at < 5)",
    "SELECT * FROM sale JOIN buyer ON <join> WHERE <sale.key=9001>",
    "SELECT * FROM buyer LEFT JOIN sale ON <join> WHERE email = 'e7'",
    "SELECT * FROM buyer JOIN shop ON shop.id = buyer.shop WHERE email = 'e7'",
    "SELECT * FROM sale JOIN buyer ON <join> WHERE sale.at < 5",
    "SELECT * FROM sale JOIN buyer ON <join> ORDER BY at DESC LIMIT 5",
    "SELECT * FROM sale WHERE (<buyer>) IN (SELECT <key> FROM buyer WHERE email = 'e7')",
    "SELECT (SELECT sum(n) FROM sale WHERE <join>) FROM buyer WHERE <key=7>",
    "SELECT * FROM receipt WHERE email = 'e7'",
    "SELECT rowid FROM search WHERE search MATCH 'hello'",
    "SELECT * FROM sale WHERE <key=1> FOR UPDATE",
    "SELECT * FROM sale WHERE <buyer=7> FOR UPDATE NOWAIT",
    f"SELECT * {OLDEST} 1 FOR UPDATE",
    f"SELECT * {OLDEST} 2 FOR UPDATE SKIP LOCKED",
]
