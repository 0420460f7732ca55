"""Random tables, writes and DDL. There are few values, so that rows collide often."""

from itertools import count
from random import Random

from tests.support.generators.grammar import Grammar, parse_rules

# Every shape has columns k, a and b. Within one expansion, `$table` is the same existing table, and
# `$name` the same unused name. `;;` separates statements.
_RULES = """
create: CREATE TABLE $name <shape>
shape: (k INTEGER PRIMARY KEY, a UNIQUE, b)
    ! (k INTEGER PRIMARY KEY AUTOINCREMENT, a TEXT COLLATE NOCASE UNIQUE, b REAL)
    ! (k INTEGER PRIMARY KEY, a NOT NULL DEFAULT 1 UNIQUE ON CONFLICT REPLACE, b)
    ! (k INTEGER PRIMARY KEY, a, b, g AS (a || b) UNIQUE)
    ! (k INTEGER PRIMARY KEY DESC, a, b, UNIQUE (a, b))
    ! (k TEXT PRIMARY KEY, a INTEGER UNIQUE, b BLOB)
    ! (k TEXT COLLATE NOCASE NOT NULL DEFAULT x PRIMARY KEY, a, b)
    ! (k TEXT, a NUMERIC, b UNIQUE, PRIMARY KEY (a DESC, k COLLATE NOCASE)) WITHOUT ROWID
    ! (k REAL PRIMARY KEY, a TEXT, b CHECK (b IS NOT 3)) WITHOUT ROWID
    ! (k, a, b)
    ! (k, a UNIQUE, b, rowid)
    ! (k INTEGER PRIMARY KEY, a REFERENCES <parent> (k) ON DELETE CASCADE ON UPDATE CASCADE, b UNIQUE)
    ! (k INTEGER PRIMARY KEY, a REFERENCES <parent> (k) ON DELETE SET NULL, b)
value: <small> ! <small> ! <small> ! <unusual> ! <unusual>
small: 0 ! 1 ! 2 ! 3 ! 4 ! 5 ! 6
oid: 0 ! 1 ! 2 ! 3 ! 4 ! 5 ! 6 ! 7 ! 8
unusual: NULL ! '1' ! 'x' ! 'X' ! 'y' ! 'Y' ! '' ! '[1]' ! 'ä' ! x'00' ! x'78'
    ! 0.1 ! 1e300 ! -9e999 ! 9223372036854775000
row: (<value> , <value> , <value>)
column: k ! a ! b
where: WHERE <column> <operator> <value>
operator: = ! = ! = ! > ! IS
or: {} ! {} ! OR REPLACE ! OR REPLACE ! OR IGNORE ! OR ABORT ! OR FAIL
write: <insert> ! <insert> ! <other_insert> ! <other_insert> ! <update> ! <other_change>
insert: INSERT <or> INTO $table (k, a, b) VALUES <row>
other_insert: <insert> , <row> , <row> ! <insert> ON CONFLICT DO UPDATE SET <column> = <value>
    ! INSERT <or> INTO $table (k, b) VALUES (<value> , <value>)
    ! INSERT <or> INTO $table (oid, k, a) VALUES (<oid> , <value> , <value>)
    ! INSERT <or> INTO $table (k, a, b) SELECT k, b, a FROM <table> ORDER BY 1, 2, 3 LIMIT 3
update: UPDATE <or> $table SET <column> = <value> <where>
other_change: UPDATE <or> $table SET a = b, b = a <where> ! UPDATE <or> $table SET oid = <oid> <where>
    ! DELETE FROM $table <where>
migration: <create_or_drop> ! DROP TABLE $table ! ALTER TABLE $table RENAME TO $name
    ! <create>;; INSERT OR IGNORE INTO $name (k, a, b) SELECT k, a, b FROM $table;;
      DROP TABLE $table;; ALTER TABLE $name RENAME TO $table
    ! ALTER TABLE $table ADD COLUMN $name DEFAULT <value>
    ! ALTER TABLE $table RENAME b TO $name;; ALTER TABLE $table ADD COLUMN b
    ! <unique> ! <unique> ! <unique> ! CREATE INDEX $name ON $table (b) ! <trigger> ! <trigger>
    ! <drop_other> ! <drop_other> ! VACUUM
unique: CREATE UNIQUE INDEX $name ON $table <terms>
terms: (a) ! (b COLLATE NOCASE) ! (lower(a)) ! (a, b) WHERE k > 2 ! (b || a) WHERE a != b
trigger: CREATE TRIGGER $name <timing> <event> ON $table BEGIN <action>; END
timing: BEFORE ! AFTER
event: INSERT ! UPDATE ! DELETE
action: SELECT RAISE(<failure>) WHERE (SELECT count(*) FROM $table) % 2
    ! UPDATE OR REPLACE $table SET b = <value> WHERE a = <value> ! DELETE FROM $table WHERE b = <value>
failure: IGNORE ! FAIL, failed
undone_migration: ALTER TABLE $table DROP COLUMN b;; ALTER TABLE $table ADD COLUMN b
    ! CREATE UNIQUE INDEX $name ON $table (b);; <replace>;; DROP INDEX $name
    ! CREATE TRIGGER $name AFTER INSERT ON $table BEGIN SELECT RAISE(IGNORE); END;;
      <replace>;; DROP TRIGGER $name
replace: REPLACE INTO $table (k, a, b) VALUES <row>
"""


class Statements(Grammar):
    """Generates statements for the server's current tables. Many are expected to fail."""

    rules = parse_rules(_RULES)

    def __init__(self, random: Random) -> None:
        super().__init__(random)
        self.tables: list[str] = []
        self.others: list[tuple[str, str]] = []  # the kind and name of the indexes and triggers
        self._numbers = count()

    def generate(self, rule: str) -> list[str]:
        """Expand a rule. Names are never reused, so DDL can also run without the driver."""
        name = f"{self.random.choice('tTn')}{next(self._numbers)}"
        text = self.expand(f"<{rule}>").replace("$name", name)
        return (text.replace("$table", self.table()) if self.tables else text).split(";; ")

    def table(self) -> str:
        return self.random.choice(self.tables)

    def parent(self) -> str:
        return self.random.choice([*self.tables, "$name"])

    def create_or_drop(self) -> str:
        return self.expand("<create>") if len(self.tables) < 7 else "DROP TABLE $table"

    def drop_other(self) -> str:
        return f"DROP {' '.join(self.random.choice(self.others))}" if self.others else "VACUUM"
