"""Generate scripts that mix writes with transaction control and the PRAGMAs that affect them."""

from dataclasses import dataclass
from itertools import count
from random import Random

SCHEMA = """
CREATE TABLE parent (id INTEGER PRIMARY KEY, v);
CREATE TABLE child (id TEXT PRIMARY KEY, parent REFERENCES parent);
CREATE TABLE guard (id INTEGER PRIMARY KEY, parent REFERENCES parent ON DELETE RESTRICT);
CREATE TABLE fan (id INTEGER PRIMARY KEY, parent REFERENCES parent ON DELETE CASCADE);
CREATE TABLE late (id INTEGER PRIMARY KEY, parent REFERENCES parent DEFERRABLE INITIALLY DEFERRED);
CREATE TABLE item (id INTEGER PRIMARY KEY, v CHECK (v >= 0));
CREATE TABLE owner (name TEXT PRIMARY KEY, parent);
CREATE TABLE log (v);
CREATE TABLE renamed (v);
CREATE VIEW of_renamed AS SELECT v FROM renamed;
CREATE TRIGGER keep AFTER DELETE ON item BEGIN INSERT INTO log VALUES (old.v); END;
CREATE TRIGGER tidy AFTER DELETE ON owner BEGIN DELETE FROM parent WHERE id = old.parent; END;
INSERT INTO parent VALUES (1, 0), (2, 0), (3, 0);
INSERT INTO child VALUES ('first', 1);
INSERT INTO guard VALUES (1, 2);
INSERT INTO fan VALUES (1, 3);
INSERT INTO item VALUES (1, 0);
INSERT INTO owner VALUES ('Ann', 3);
"""
SWITCHES = ("recursive_triggers", "legacy_alter_table", "case_sensitive_like")
# Unlike SQLite, the driver obeys this in a transaction, if the connection has chosen no setting.
PAUSE = "PRAGMA foreign_keys = OFF /* pause */"
# This marks an INSERT whose parent row is inserted by the next statement.
CHILD_FIRST = "/* child first */"
_FAILURES = (
    "INSERT INTO item VALUES (1, 0)",
    "INSERT INTO missing VALUES (1)",
    "INSERT OR ROLLBACK INTO item VALUES (2, -1)",
)


@dataclass(frozen=True)
class Script:
    """A script's statements, and the settings that the connection has chosen before it."""

    foreign_keys: bool | None
    switches: list[str]
    statements: list[str]

    @property
    def setup(self) -> list[str]:
        keys = [] if self.foreign_keys is None else [f"PRAGMA foreign_keys = {self.foreign_keys}"]
        return [*keys, *(f"PRAGMA {name} = ON" for name in self.switches)]

    @property
    def text(self) -> str:
        return "".join(f"{sql};\n" for sql in self.statements)


def script(seed: int) -> Script:
    return _Generator(Random(seed)).script()


class _Generator:
    def __init__(self, random: Random) -> None:
        self._random = random
        self._numbers = count(10)
        self._name = "renamed"
        self._foreign_keys = random.choice([True, True, True, False, None, None])

    def script(self) -> Script:
        random = self._random
        switches = [name for name in SWITCHES if random.random() < 0.15]
        if random.random() < 0.06:
            switches = random.choice([switches, ["recursive_triggers"]])
            return Script(self._foreign_keys, switches, self._dump())

        statements: list[str] = []
        for _ in range(random.randint(2, 5)):
            kind = random.random()
            if kind < 0.35:
                statements += self._plain()
            elif kind < 0.6:
                statements += self._pragma(in_transaction=False)
            elif self._may_pause(statements) and random.random() < 0.5:
                statements += ["BEGIN", PAUSE, *self._body(), "PRAGMA foreign_keys = ON", "COMMIT"]
            else:
                [end] = random.choices([["COMMIT"], ["ROLLBACK"], []], [16, 1, 1])
                statements += ["BEGIN", *self._body(), *end]
        return Script(self._foreign_keys, switches, statements)

    def _may_pause(self, earlier: list[str]) -> bool:
        return self._foreign_keys is None and not any(" foreign_keys" in sql for sql in earlier)

    def _dump(self) -> list[str]:
        """Return a script that is long enough for the shell to load it in one request."""
        return [
            "CREATE TABLE seed (id INTEGER PRIMARY KEY, v)",
            "CREATE TABLE gone (v)",
            "CREATE TRIGGER went AFTER DELETE ON seed BEGIN INSERT INTO gone VALUES (old.v); END",
            *(f"REPLACE INTO seed VALUES ({n % 50}, {n})" for n in range(100)),
            *self._random.choice([[], self._pragma(in_transaction=False)]),
        ]

    def _body(self) -> list[str]:
        random = self._random
        body = ["PRAGMA defer_foreign_keys = ON"] if random.random() < 0.4 else []
        for _ in range(random.randint(1, 4)):
            kind = random.random()
            if kind < 0.65:
                body += self._plain()
            elif kind < 0.88:
                body += self._pragma(in_transaction=True)
            elif "SAVEPOINT s" in body:
                body.append(random.choice(["ROLLBACK TO s", "ROLLBACK TO s", "RELEASE s"]))
            else:
                body.append("SAVEPOINT s")
                body += self._plain() if kind < 0.94 else self._pragma(in_transaction=True)
                body += random.choice([[], ["ROLLBACK TO s"]])
        return body

    def _pragma(self, *, in_transaction: bool) -> list[str]:
        names = ["defer_foreign_keys"] * 3 + [*SWITCHES]
        if not in_transaction or self._foreign_keys is not None:
            names.append("foreign_keys")
        return [f"PRAGMA {self._random.choice(names)} = {self._random.choice(['ON', 'ON', 'OFF'])}"]

    def _plain(self) -> list[str]:
        random = self._random
        n = next(self._numbers)
        if random.random() < 0.05:
            old = self._name
            self._name = f"renamed{n}"
            return [f"ALTER TABLE {old} RENAME TO {self._name}"]

        orphan = f"INSERT INTO {random.choice(['child', 'child', 'late'])} VALUES ({n}, {n})"
        weights = {
            (f"INSERT INTO log VALUES ({n})",): 2,
            ("INSERT INTO log SELECT 'a' LIKE 'A'",): 1,
            (f"REPLACE INTO item VALUES (1, {n})",): 3,
            ("REPLACE INTO owner VALUES ('Ann', 3)",): 1,
            (orphan,): 1,
            (f"{orphan} {CHILD_FIRST}", f"INSERT INTO parent VALUES ({n}, 0)"): 2,
            (f"REPLACE INTO parent VALUES ({random.randint(1, 3)}, {n})",): 2,
            (f"DELETE FROM parent WHERE id = {random.choice([1, 3, 3, 3])}",): 2,
            (f"UPDATE parent SET v = {n}",): 1,
            (f"CREATE TABLE new{n} (v)", f"INSERT INTO new{n} VALUES ({n})"): 2,
            (f"CREATE INDEX index{n} ON item (v)",): 1,
            (f"PRAGMA user_version = {n}",): 1,
            (random.choice(_FAILURES),): 1,
            ("SELECT count(*) FROM item",): 1,
        }
        [statements] = random.choices(list(weights), list(weights.values()))
        return list(statements)
