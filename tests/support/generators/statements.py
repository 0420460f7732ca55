"""Generate random statements from a grammar, with few values so that they hit the same rows.

In a rule, `<name>` expands to another rule or a part of the table, and `$column` to a value for
that column.
"""

import re
from collections.abc import Callable, Iterator
from itertools import count
from random import Random
from typing import Any

from tests.support.generators.schemas import Schema, additions, literal, random_schema
from tests.support.generators.steps import NewKeys, Step
from tests.support.sqlite_oracle import Database, Sql, schema_of

VALUES: dict[str, list[Any]] = {
    "name": [*"abcdefghijkl", "a", "b", "A", "B", "a ", "é'", "a\ufffd", "1", 1, None],
    "n": [*range(8), *range(5), *range(5), -1, 9, "2", 3.0, 1.5, None],
    "state": ["new", "new", "paid", "done"],
    "data": ['{"a":1}', '{"a":2}', '{"a":1}', "{}", "[]", None],
    "small": [1, 1, 2, 3],
}
# The alternatives of each rule, with their weights.
GRAMMAR: dict[str, dict[str, float]] = {
    "where": {
        "<by_key>": 20,
        "<by_parent>": 4,
        "name = $name": 4,
        "<by_key> AND n = $n": 1,
        "<by_key> AND n >= $small": 2,
        "(<by_key> OR name = $name)": 1,
        "id IN ($id, $id, $id)": 3,
        "<by_prefix>": 1,
        "id > $id": 1,
        "n = $n": 1,
        "state = $state AND n BETWEEN $small AND $n": 1,
        "<rare_where>": 2,
    },
    "rare_where": {
        "name IS NULL": 1,
        "name IS $name": 1,
        "$name = name COLLATE NOCASE": 1,
        "lower(name) = $name": 1,
        "name LIKE 'a%'": 1,
        "NOT (<by_key>)": 1,
        "json_extract(data, '$.a') = $small": 1,
        "n IN (SELECT n FROM account WHERE state = $state)": 1,
        "(<key>) IN (SELECT <key> FROM <t> WHERE state = $state ORDER BY n, <key> LIMIT 1)": 2,
    },
    "columns": {"*": 4, "id, name, n": 2, "n": 2, "id": 1, "n + 1 AS more, state": 1},
    "read": {
        "SELECT <columns> FROM <t> WHERE <where>": 12,
        'SELECT "<t>"."id", "<t>"."n" FROM "<t>" WHERE <by_key> LIMIT 21': 3,
        "SELECT 1 AS a FROM <t> WHERE <where> LIMIT 1": 2,
        "SELECT <columns> FROM <t> WHERE <where> ORDER BY n DESC, <key>": 2,
        "SELECT <columns> FROM <t> ORDER BY name, <key> LIMIT $small OFFSET 1": 1,
        "SELECT count(*), sum(n), max(id) FROM <t> WHERE <where>": 2,
        "SELECT state, count(*) FROM <t> GROUP BY state ORDER BY state": 1,
        "SELECT c.id, c.n, p.name FROM <c> c JOIN <p> p ON <on> WHERE c.id = $child": 2,
        "SELECT p.n, c.n FROM <p> p LEFT JOIN <c> c ON <on> WHERE p.name = $name": 2,
        "SELECT id FROM <p> p WHERE NOT EXISTS (SELECT 1 FROM <c> c WHERE <on>)": 1,
        "<rare_read>": 5,
    },
    "rare_read": {
        "SELECT * FROM ranked": 2,
        "SELECT * FROM report WHERE name = $name": 1,
        "SELECT * FROM counter": 1,
        "SELECT n FROM counter WHERE name = '<t>'": 1,
        "SELECT * FROM audit ORDER BY id DESC LIMIT 3": 1,
        "SELECT id, sum(n) OVER (ORDER BY <key>) AS running FROM <t> ORDER BY <key>": 0.5,
        "WITH found AS (SELECT n FROM <t> WHERE <where>) SELECT n FROM found UNION ALL SELECT n FROM item": 1,
        "SELECT name FROM pragma_table_info('<t>') ORDER BY cid": 0.3,
        "SELECT id, orders.n FROM account JOIN orders USING (id) WHERE id = $id": 0.5,
        "SELECT rowid, n FROM counter WHERE name = '<t>'": 0.5,
        "<state>": 2,
        "<search>": 2,
    },
    # Joins on arbitrary columns, for the conflict range tests.
    "join": {
        "SELECT * FROM <t> c <joined> WHERE c.id IN ($id, $id)": 4,
        "SELECT * FROM <t> c <joined> WHERE c.name = $name AND p.n > 1": 1,
        "SELECT count(*) FROM <t> c <joined> WHERE p.id = $id": 0.5,
        "SELECT z.n FROM <t> c <joined> <kind> <p> z ON z.id = p.<column> WHERE c.id = $id": 1,
    },
    "joined": {
        "<kind> <p> p ON p.<column> = c.<column><more>": 3,
        "<kind> <p> p ON c.name = p.name<more>": 2,
        "<kind> <c> p ON (c.id = p.parent_id)": 1,
        "<kind> <p> p USING (name)": 0.3,
    },
    "kind": {"JOIN": 4, "LEFT JOIN": 4, "RIGHT JOIN": 0.3, "FULL JOIN": 0.3, "CROSS JOIN": 0.3},
    "column": {"id": 2, "name": 1, "n": 1},
    "more": {"": 16, " AND p.n > 1": 2, " OR p.n = 1": 1, " + 1": 1, " COLLATE NOCASE": 1},
    "state": {"SELECT last_insert_rowid() AS id": 1, "SELECT changes() AS n": 1},
    "store_state": {
        "UPDATE counter SET n = last_insert_rowid() WHERE name = 'all'": 1,
        "REPLACE INTO counter VALUES ('changes', changes())": 1,
    },
    "set": {
        "n = $n": 4,
        "n = n + $small": 4,
        "n = n - $small": 2,
        "name = $name": 3,
        "state = $state": 2,
        "name = $name, n = $n, state = $state, data = $data": 3,
        "<set_parent>": 2,
        "<set_owner>": 1.5,
        "id = $id": 1,
        "data = json_set(data, '$.a', $small)": 1,
        "n = CASE WHEN id = $id THEN $n ELSE n END": 1,
        "n = (SELECT count(*) FROM orders WHERE state = $state)": 0.5,
    },
    "returning": {"": 8, " RETURNING id": 1, " RETURNING <columns>": 1},
    "change": {
        "UPDATE <t> SET <set> WHERE <where>": 20,
        "DELETE FROM <t> WHERE <where>": 5,
        "UPDATE OR IGNORE <t> SET <set> WHERE <by_key>": 0.5,
        "UPDATE OR REPLACE <t> SET <set> WHERE <by_key>": 0.5,
    },
    "write": {
        "<change><returning>": 30,
        "UPDATE <c> AS c SET n = p.n FROM <p> p WHERE <on> AND p.name = $name": 0.5,
        "UPDATE report SET n = $n WHERE name = $name": 0.5,
        "REPLACE INTO counter SELECT '<t>', count(*) FROM <t> WHERE <where>": 0.5,
        "<store_state>": 0.5,
        "<split>": 3,
    },
    # Writes that the driver splits in a transaction.
    "first": {"SELECT <key> FROM <t> WHERE <where> ORDER BY n DESC, <key> LIMIT $small": 1},
    "split": {
        "UPDATE <t> SET <set> WHERE (<key>) = (<first>)<returning>": 3,
        "UPDATE <t> SET n = n + 1, state = $state WHERE (<key>) IN (<first>)<returning>": 2,
        "DELETE FROM <t> WHERE (<key>) IN (<first>)<returning>": 2,
        "UPDATE <t> SET name = name || $small WHERE <where>": 1,
        "UPDATE <c> AS c SET (n, state) = (p.n + c.n, p.state) FROM <p> p WHERE <on> AND p.n > $n": 1,
        "UPDATE <t> SET n = (SELECT sum(n) FROM <t> o WHERE o.tag < <t>.tag) WHERE id > $id": 0.5,
        "INSERT INTO <t> (<key>, name, n) SELECT <new_key>, name || 'x', n FROM <t> "
        "WHERE <where> ORDER BY <key> LIMIT 1<upsert><returning>": 2,
        "INSERT INTO counter SELECT state, count(*) FROM <t> WHERE state NOTNULL GROUP BY 1 "
        "ON CONFLICT DO UPDATE SET n = n + excluded.n": 1,
    },
    # Connection-local objects: the TEMP table `mine` and the function `py`.
    "private": {
        "<private_ddl>": 2,
        "<private_write>": 6,
        "<private_read>": 6,
        "<private_split>": 8,
    },
    "private_ddl": {
        "CREATE TEMP TABLE IF NOT EXISTS mine (k, v INT)": 8,
        "CREATE TEMP TABLE IF NOT EXISTS mine AS SELECT id AS k, n AS v FROM <t> WHERE <where>": 2,
        "CREATE INDEX IF NOT EXISTS temp.mine_k ON mine (k)": 1,
        "DROP TABLE IF EXISTS temp.mine": 0.5,
    },
    "private_write": {
        "INSERT INTO mine VALUES ($id, $n), ($id, py($n))": 3,
        "INSERT INTO mine SELECT id, n FROM <t> WHERE <where> ORDER BY <key>": 3,
        "INSERT INTO mine SELECT id, py(n) FROM <t> WHERE <where> ORDER BY <key>": 1,
        "UPDATE mine SET v = (SELECT max(n) FROM <t> WHERE id = k)": 1,
        "DELETE FROM mine WHERE v = $n OR k NOT IN (SELECT id FROM <t>)": 2,
    },
    "private_read": {
        "SELECT * FROM mine": 2,
        "SELECT v, n FROM mine JOIN <t> ON id = k": 2,
        "SELECT id, n FROM <t> WHERE id IN (SELECT k FROM temp.mine WHERE v > $small)": 1,
        "SELECT py(name) AS name, py(n) AS n FROM <t> WHERE <where>": 2,
        "SELECT count(*) FROM <t> WHERE py(n) = $small": 1,
    },
    "private_split": {
        "UPDATE <t> SET n = py(n + $small) WHERE <where><returning>": 3,
        "UPDATE <t> SET name = py(name), state = $state WHERE <by_key><returning>": 2,
        "UPDATE <t> SET <set> WHERE py(n) = $small AND <by_prefix>": 1,
        "UPDATE <t> SET n = (SELECT max(v) FROM mine WHERE k = id) WHERE id IN (SELECT k FROM mine)": 2,
        "UPDATE <t> SET n = m.v FROM (SELECT k, min(v) AS v FROM mine GROUP BY k) m WHERE k = id": 1,
        "DELETE FROM <t> WHERE py(n) = $small<returning>": 1,
        "DELETE FROM <t> WHERE id IN (SELECT k FROM mine WHERE v = $n)": 1,
        "<verb> INTO <t> (<key>, name, n) VALUES (<new_key>, py($name), py($n))<returning>": 2,
        "REPLACE INTO counter SELECT 'mine', count(*) FROM mine": 1,
    },
    "verb": {"INSERT": 20, "INSERT OR IGNORE": 2, "REPLACE": 2, "INSERT OR ROLLBACK": 0.3},
    "upsert": {
        "": 8,
        " ON CONFLICT DO NOTHING": 1,
        " ON CONFLICT (<unique>) DO UPDATE SET n = n + 1": 1,
        " ON CONFLICT (<unique>) DO UPDATE SET name = excluded.name, n = excluded.n": 1,
        " ON CONFLICT (<unique>) DO UPDATE SET state = excluded.state WHERE n < 3": 0.5,
        " ON CONFLICT (<unique>) DO UPDATE SET n = (SELECT count(*) FROM <t> WHERE n > 1)": 0.5,
        " ON CONFLICT (<unique>) DO UPDATE SET <new_parent>": 0.5,
    },
    "ddl": {
        "<addition>": 4,
        "<removal>": 2,
        "ALTER TABLE <t> ADD COLUMN extra INT DEFAULT 4": 2,
        "ALTER TABLE <t> DROP COLUMN extra": 0.5,
        "ALTER TABLE <t> RENAME COLUMN extra TO other": 0.5,
        "CREATE TABLE IF NOT EXISTS copy AS SELECT id, n FROM <t> ORDER BY <key>": 1,
        "DROP TABLE IF EXISTS copy": 0.5,
    },
    "mistake": {
        "SELECT missing FROM <t>": 1,
        "UPDATE <t> SET extra = $n WHERE <by_key>": 2,
        "DELETE FROM copy WHERE n = $n": 1,
        "UPDATE <t> SET n = 'many' WHERE <by_key>": 1,
        "UPDATE <t> SET data = json(name) WHERE <by_key>": 1,
    },
}


class Statements:
    """Generates steps for client 0 that operate on `table`."""

    grammar = GRAMMAR
    values = VALUES

    def __init__(self, random: Random, schema: Schema) -> None:
        self.random = random
        self.schema = schema
        self.table = self._child = schema.tables[1]
        self._tags = count(1)
        self._values: list[Any] = []  # `#3` in a template refers to `_values[3]`

    def turn_to_any_table(self) -> None:
        self.table = self.random.choices(self.schema.tables, [4, 2, 1])[0]
        self._child = self.table if self.table.parent else self.schema.tables[1]

    def step(self, rule: str, style: str = "") -> Step:
        """Expand `rule` into a step. `style` is "?", ":name" or "literal" (default: random)."""
        text = self.expand(rule)
        if self.schema.has_search:  # FTS5 sets changes() whenever it flushes its buffer
            text = text.replace("changes()", "last_insert_rowid()")
        return Step(0, "execute", *self._bind(text, style))

    def private(self) -> Step:
        """Return a statement that uses the TEMP table or the Python function."""
        if self.random.random() < 0.9:
            return self.step("<private>")
        return self.many_by_key("UPDATE <t> SET n = py(n + $small)")

    def many(self) -> Step:
        """Return an `executemany`."""
        if self.random.random() < 0.6:
            automatic = self.table.has_automatic_key and self.random.random() < 0.5
            rows = [self._row(automatic) for _ in range(3)]
            verb = self.random.choice(
                ["INSERT", "INSERT OR IGNORE", *["REPLACE"] * (not automatic)]
            )
            step = self._insert(verb, rows[:1], self.expand("<upsert>"), "?")
            keys = step.keys and step.keys._replace(tags=tuple(row["tag"] for row in rows))
            return Step(0, "executemany", step.sql, [tuple(row.values()) for row in rows], keys)
        head = self.random.choice(
            ["UPDATE <t> SET n = n + $small", "UPDATE <t> SET name = $name", "DELETE FROM <t>"]
        )
        return self.many_by_key(head)

    def many_by_key(self, head: str) -> Step:
        """Return an `executemany` of an UPDATE or DELETE, given its text before WHERE."""
        steps = [self.step(f"{head} WHERE <by_key>", "?") for _ in range(3)]
        return Step(0, "executemany", steps[0].sql, [step.parameters for step in steps])

    def append(self, numbers: list[int], upsert: str = "") -> Step:
        """Return an `executemany` of an INSERT, whose keys and names follow from `numbers`."""
        rows = []
        for number in numbers:
            key = dict(zip(self.table.key, self.table.key_of(number), strict=True))
            rows.append(self._row(False) | key | {"name": f"row {number}", "n": 1})

        sql = self._insert("INSERT", rows[:1], self.expand(upsert), "?").sql
        return Step(0, "executemany", sql, [tuple(row.values()) for row in rows])

    def insert(self, style: str = "", *, automatic: bool = True, returning: bool = True) -> Step:
        automatic = automatic and self.table.has_automatic_key and self.random.random() < 0.6
        omitted = [c for c in ("n", "state", "data") if self.random.random() < 0.25]
        rows = [self._row(automatic) for _ in range(self.random.choice([1, 1, 1, 1, 2, 3]))]
        rows = [{c: value for c, value in row.items() if c not in omitted} for row in rows]
        if automatic and len({str(row["name"]).lower().strip() for row in rows}) < len(rows):
            del rows[1:]  # the key of a replaced row could not be looked up
        verb = "INSERT" if automatic and len(rows) > 1 else self.expand("<verb>")
        tail = self.expand("<upsert>" * (verb == "INSERT") + "<returning>" * returning)
        asks_rowid = automatic or self.random.random() < 0.3
        return self._insert(verb, rows, tail, style)._replace(asks_rowid=asks_rowid)

    def first_rows(self, count: int) -> Iterator[str]:
        """Yield the INSERTs of each table's first rows."""
        for table in self.schema.tables:
            self.table = table
            yield from map(self.first_row, range(1, count + 1))

    def first_row(self, number: int) -> str:
        row = self._row(False) | dict(zip(self.table.key, self.table.key_of(number), strict=True))
        names = [table.name for table in self.schema.tables]
        if self.table.owner and self.table.owner.name in names[names.index(self.table.name) + 1 :]:
            row["owner"] = None  # the owner row does not exist yet
        return self._insert("INSERT", [row], "", "literal").sql

    def expand(self, text: str) -> str:
        text = re.sub(r"<(\w+)>", lambda match: self.expand(self._choose(match[1])), text)
        return re.sub(r"\$(\w+)", lambda match: self._hold(self._value(match[1])), text)

    def _insert(self, verb: str, rows: list[dict[str, Any]], tail: str, style: str) -> Step:
        # `@` marks where the model's statement names the key.
        values = ", ".join(f"(@{', '.join(map(self._hold, row.values()))})" for row in rows)
        text = f"{verb} INTO {self.table.name} (@{', '.join(rows[0])}) VALUES {values}{tail}"
        sql, parameters = self._bind(text, style)
        keyed = sql.replace("@", "id, ", 1)
        for place in range(len(rows)):
            keyed = keyed.replace("@", f"new_key({place}), ", 1)
        keys = NewKeys(self.table.name, tuple(row["tag"] for row in rows), keyed)
        return Step(
            0, "execute", sql.replace("@", ""), parameters, None if "id" in rows[0] else keys
        )

    def _row(self, automatic: bool) -> dict[str, Any]:
        key = zip(self.table.key, self.table.key_of(self.random.randint(1, 12)), strict=True)
        values = {column: self._value(column) for column in ("name", "n", "state", "data")}
        parent = self._parent() if self.table.parent else {}
        if automatic and self.table.parent and self.table.parent.name == self.table.name:
            # The row might reference itself, and its key is unknown after an error.
            parent = dict.fromkeys(parent)
        if self.table.owner:
            is_own = automatic and self.table.owner.name == self.table.name
            parent |= {"owner": None} if is_own else self._owner()
        return {**({} if automatic else dict(key)), **values, **parent, "tag": next(self._tags)}

    def _number(self) -> int:
        return self.random.choice([1, 1, 1, 2, 2, 3, 4, 5, self.random.randint(1, 12)])

    def _key(self) -> dict[str, Any]:
        key = dict(zip(self.table.key, self.table.key_of(self._number()), strict=True))
        if isinstance(key["id"], int) and self.random.random() < 0.06:
            key["id"] = self.random.choice([str(key["id"]), float(key["id"])])  # as from a URL
        return key

    def _parent(self) -> dict[str, Any]:
        if not self.table.parent:
            return {"state": self._value("state")}
        if self.random.random() < 0.1:
            return dict.fromkeys(self.table.reference)
        return dict(
            zip(self.table.reference, self.table.parent.key_of(self._number()), strict=True)
        )

    def _owner(self) -> dict[str, Any]:
        if not self.table.owner:
            return self._parent()
        [key] = self.table.owner.key_of(self._number())
        return {"owner": None if self.random.random() < 0.2 else key}

    def _value(self, column: str) -> Any:
        if column == "child":
            return self._child.key_of(self._number())[-1]
        return self._key()["id"] if column == "id" else self.random.choice(self.values[column])

    def _hold(self, value: Any) -> str:
        self._values.append(value)
        return f"#{len(self._values) - 1}"

    def _equal(self, values: dict[str, Any]) -> list[str]:
        return [f"{column} = {self._hold(value)}" for column, value in values.items()]

    def _choose(self, rule: str) -> str:
        if weights := self.grammar.get(rule):
            return self.random.choices(list(weights), list(weights.values()))[0]
        table, child, choice = self.table, self._child, self.random.choice
        search = "SELECT rowid, name FROM search WHERE search MATCH 'a OR b OR c' ORDER BY rowid"
        made = self.schema.statements
        parts: dict[str, Callable[[], str]] = {
            "t": lambda: table.name,
            "c": lambda: child.name,
            "p": lambda: (child.parent or child).name,
            "on": lambda: child.join("c", "p"),
            "key": lambda: ", ".join(table.key),
            "unique": lambda: choice(["<key>", "name"]) if table.has_unique_name else "<key>",
            "by_key": lambda: " AND ".join(self._equal(self._key())),
            "new_key": lambda: ", ".join(map(self._hold, table.key_of(self.random.randint(4, 12)))),
            "by_prefix": lambda: self._equal(self._key())[0],
            "by_parent": lambda: " AND ".join(self._equal(self._parent())),
            "set_parent": lambda: ", ".join(self._equal(self._parent())),
            "set_owner": lambda: ", ".join(self._equal(self._owner())),
            "new_parent": lambda: ", ".join(f"{c} = excluded.{c}" for c in self._parent()),
            "search": lambda: search if self.schema.has_search else "<read>",
            "addition": lambda: choice(list(additions(table))),
            "removal": lambda: "DROP " + choice(re.findall(r"(?:INDEX|TRIGGER) \w+", str(made))),
        }
        return parts[rule]()

    def _bind(self, text: str, style: str) -> tuple[str, Any]:
        style = style or self.random.choice(["?", "?", "?", ":name", "literal", "literal"])
        if style == "literal":
            return re.sub(r"#(\d+)", lambda match: literal(self._values[int(match[1])]), text), ()
        places = [int(place) for place in re.findall(r"#(\d+)", text)]
        if style == "?":
            return re.sub(r"#\d+", "?", text), tuple(self._values[place] for place in places)
        sql = re.sub(r"#(\d+)", lambda match: f":p{places.index(int(match[1]))}", text)
        return sql, {f"p{places.index(place)}": self._values[place] for place in places}


class RandomSql:
    """A random database with some rows, and statements for it."""

    def __init__(self, seed: int) -> None:
        random = Random(seed)
        schema = random_schema(random)
        self._statements = statements = Statements(random, schema)
        self.database = Database(*schema.statements)
        for table in schema.tables:
            # Only indexed columns get narrow conflict ranges.
            for column in ("name", "n", *table.reference[-1:]):
                self.database.show(
                    Sql(f"CREATE INDEX by_{table.name}_{column} ON {table.name} ({column})")
                )
            statements.table = table
            for number in range(1, 6):
                self.database.show(Sql(statements.first_row(number)))
        self.database.connection.execute(f"PRAGMA foreign_keys = {random.choice((0, 0, 1))}")
        self.database.schema = schema_of(self.database.connection)

    def read(self, rule: str = "<read>") -> Sql:
        """A query whose result depends only on the database."""
        self._statements.turn_to_any_table()
        step = self._statements.step(rule, "?")
        is_of_connection = "changes()" in step.sql or "last_insert_rowid()" in step.sql
        return self.read(rule) if is_of_connection else Sql(step.sql, step.parameters)

    def write(self) -> Sql:
        """An INSERT, UPDATE or DELETE."""
        statements = self._statements
        statements.turn_to_any_table()
        inserts = statements.random.random() < 0.4
        step = statements.insert("?") if inserts else statements.step("<write>", "?")
        return Sql(step.sql, step.parameters)
