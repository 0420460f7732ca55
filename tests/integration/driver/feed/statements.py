"""Random tables, writes and DDL. There are few values, so that rows collide often."""

from dataclasses import dataclass, field
from itertools import count
from random import Random

# Every shape has columns k, a and b. `{parent}` may be any table, including the table itself.
SHAPES = (
    "(k INTEGER PRIMARY KEY, a UNIQUE, b)",
    "(k INTEGER PRIMARY KEY AUTOINCREMENT, a TEXT COLLATE NOCASE UNIQUE, b REAL)",
    "(k INTEGER PRIMARY KEY, a NOT NULL DEFAULT 1 UNIQUE ON CONFLICT REPLACE, b)",
    "(k INTEGER PRIMARY KEY, a, b, g AS (a || b) UNIQUE)",
    "(k INTEGER PRIMARY KEY DESC, a, b, UNIQUE (a, b))",
    "(k TEXT PRIMARY KEY, a INTEGER UNIQUE, b BLOB)",
    "(k TEXT COLLATE NOCASE NOT NULL DEFAULT x PRIMARY KEY, a, b)",
    "(k TEXT, a NUMERIC, b UNIQUE, PRIMARY KEY (a DESC, k COLLATE NOCASE)) WITHOUT ROWID",
    "(k REAL PRIMARY KEY, a TEXT, b CHECK (b IS NOT 3)) WITHOUT ROWID",
    "(k, a, b)",
    "(k, a UNIQUE, b, rowid)",
    "(k INTEGER PRIMARY KEY, a REFERENCES {parent} (k) ON DELETE CASCADE ON UPDATE CASCADE, b UNIQUE)",
    "(k INTEGER PRIMARY KEY, a REFERENCES {parent} (k) ON DELETE SET NULL, b)",
)
VALUES = (
    *map(str, range(7)),
    *("NULL", "'1'", "'x'", "'X'", "'y'", "'Y'", "''", "'[1]'", "'ä'", "x'00'", "x'78'"),
    *("0.1", "1e300", "-9e999", "9223372036854775000"),
)
INDEXES = ("(a)", "(b COLLATE NOCASE)", "(lower(a))", "(a, b) WHERE k > 2", "(b || a) WHERE a != b")
RESOLUTIONS = ("", "", "OR REPLACE", "OR REPLACE", "OR IGNORE", "OR ABORT", "OR FAIL")


@dataclass
class Statements:
    """Generates statements for the server's current tables. Many are expected to fail."""

    random: Random
    tables: list[str] = field(default_factory=list)
    # The kind and name of the user's indexes and triggers.
    others: list[tuple[str, str]] = field(default_factory=list)
    _numbers: count[int] = field(default_factory=count)

    def _value(self) -> str:
        return self.random.choice(VALUES if self.random.random() < 0.6 else VALUES[:7])

    def _row(self) -> str:
        return f"({self._value()}, {self._value()}, {self._value()})"

    def _name(self, prefix: str) -> str:
        return f"{prefix}{next(self._numbers)}"

    def write(self) -> str:
        """Return an INSERT, UPDATE or DELETE."""
        choice, value = self.random.choice, self._value
        table, resolution = choice(self.tables), choice(RESOLUTIONS)
        where = f"{choice('kab')} {choice(['=', '=', '=', '>', 'IS'])} {value()}"
        insert = f"INSERT {resolution} INTO {table}"
        return choice(
            [
                *[f"{insert} (k, a, b) VALUES {self._row()}"] * 5,
                f"{insert} (k, a, b) VALUES {self._row()}, {self._row()}, {self._row()}",
                f"{insert} (k, b) VALUES ({value()}, {value()})",
                f"{insert} (oid, k, a) VALUES ({self.random.randrange(9)}, {value()}, {value()})",
                f"{insert} (k, a, b) SELECT k, b, a FROM {choice(self.tables)} ORDER BY 1, 2, 3 LIMIT 3",
                f"{insert} (k, a, b) VALUES {self._row()} ON CONFLICT DO UPDATE SET {choice('kab')} = {value()}",
                *[f"UPDATE {resolution} {table} SET {choice('kab')} = {value()} WHERE {where}"] * 3,
                f"UPDATE {resolution} {table} SET a = b, b = a WHERE {where}",
                f"UPDATE {resolution} {table} SET oid = {self.random.randrange(9)} WHERE {where}",
                f"DELETE FROM {table} WHERE {where}",
            ]
        )

    def new_table(self, name: str | None = None) -> str:
        """Return a CREATE TABLE."""
        name = name or self._name(self.random.choice("tT"))
        shape = self.random.choice(SHAPES).format(parent=self.random.choice([*self.tables, name]))
        return f"CREATE TABLE {name} {shape}"

    def undone_migration(self) -> list[str]:
        """Return a migration that may change rows but restores the original schema.

        The feed detects such a migration only if the driver runs it.
        """
        table, name = self.random.choice(self.tables), self._name("n")
        replace = f"REPLACE INTO {table} (k, a, b) VALUES {self._row()}"
        ignore = f"AFTER INSERT ON {table} BEGIN SELECT RAISE(IGNORE); END"
        return self.random.choice(
            [
                [f"ALTER TABLE {table} DROP COLUMN b", f"ALTER TABLE {table} ADD COLUMN b"],
                [f"CREATE UNIQUE INDEX {name} ON {table} (b)", replace, f"DROP INDEX {name}"],
                [f"CREATE TRIGGER {name} {ignore}", replace, f"DROP TRIGGER {name}"],
            ]
        )

    def migration(self) -> list[str]:
        """Return random DDL. Names are never reused, so it can also run without the driver."""
        if len(self.tables) < 4:
            return [self.new_table()]
        choice, name = self.random.choice, self._name("n")
        table = choice(self.tables)
        event = f"{choice(['BEFORE', 'AFTER'])} {choice(['INSERT', 'UPDATE', 'DELETE'])}"
        action = choice(
            [
                f"SELECT RAISE({choice(['IGNORE', 'FAIL, failed'])}) WHERE (SELECT count(*) FROM {table}) % 2",
                f"UPDATE OR REPLACE {table} SET b = {self._value()} WHERE a = {self._value()}",
                f"DELETE FROM {table} WHERE b = {self._value()}",
            ]
        )
        rebuild = [
            self.new_table(name),
            f"INSERT OR IGNORE INTO {name} (k, a, b) SELECT k, a, b FROM {table}",
            f"DROP TABLE {table}",
            f"ALTER TABLE {name} RENAME TO {table}",
        ]
        return choice(
            [
                [self.new_table() if len(self.tables) < 7 else f"DROP TABLE {table}"],
                [f"DROP TABLE {table}"],
                rebuild,
                [f"ALTER TABLE {table} RENAME TO {name}"],
                [f"ALTER TABLE {table} ADD COLUMN {name} DEFAULT {self._value()}"],
                [f"ALTER TABLE {table} RENAME b TO {name}", f"ALTER TABLE {table} ADD COLUMN b"],
                *[[f"CREATE UNIQUE INDEX {name} ON {table} {choice(INDEXES)}"]] * 3,
                [f"CREATE INDEX {name} ON {table} (b)"],
                *[[f"CREATE TRIGGER {name} {event} ON {table} BEGIN {action}; END"]] * 2,
                *[[f"DROP {' '.join(choice(self.others))}" if self.others else "VACUUM"]] * 2,
                ["VACUUM"],
            ]
        )
