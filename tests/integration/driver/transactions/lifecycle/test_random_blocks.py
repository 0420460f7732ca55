"""Seeded programs of blocks, savepoints, scripts and exceptions store what plain SQLite stores.

The oracle makes each block a savepoint, and refuses the calls that would end it. Set
`PYRQLITE_EXAMPLES=10` for ten times as many programs.
"""

import random
import sqlite3
from contextlib import closing, contextmanager, suppress
from itertools import count, takewhile

import pytest

import pyrqlite
import pyrqlite.sqlite3
from tests.support.io_modes import ASYNCIO
from tests.support.properties import SCALE

SCHEMA = """
    CREATE TABLE star (id TEXT PRIMARY KEY, data TEXT CHECK (json_valid(data)));
    CREATE TABLE planet (
        star TEXT REFERENCES star ON DELETE CASCADE, number INT, PRIMARY KEY (star, number)
    );
    CREATE TRIGGER settle AFTER INSERT ON star BEGIN INSERT INTO planet VALUES (new.id, 1); END;
"""
CONTENTS = "SELECT id, data FROM star UNION ALL SELECT * FROM planet ORDER BY 1, 2"
INVALID = "INSERT {} INTO star VALUES ('invalid', 'no JSON')"
INTERFACES = {
    "pyrqlite": pyrqlite.connect,
    "asyncio": ASYNCIO.connect,
    "sqlite3": pyrqlite.sqlite3.connect,
}
MODES = [{"autocommit": True}, {"autocommit": False}, {"isolation_level": ""}]
ERRORS = (pyrqlite.Error, sqlite3.Error)


class Oracle:
    """Plain SQLite, with blocks."""

    def __init__(self, *, has_atomic_scripts):
        self.database = sqlite3.connect(":memory:", isolation_level=None)
        self.database.executescript(f"PRAGMA foreign_keys = ON; {SCHEMA}")
        self.has_atomic_scripts = has_atomic_scripts
        self.blocks = []  # the names of each open block's own savepoints

    def execute(self, sql):
        verb, *_, name = f"{sql} {sql}".split()
        if self.blocks and not self.database.in_transaction:
            raise sqlite3.OperationalError("rolled back")

        own = self.blocks[-1] if self.blocks else []
        if verb in ("COMMIT", "END", "RELEASE", "ROLLBACK"):
            if name not in own:
                raise sqlite3.ProgrammingError("not of this block")
            position = len(own) - own[::-1].index(name)
            del own[position - 1 if verb == "RELEASE" else position :]
        elif verb == "SAVEPOINT":
            own.append(name)
        return self.database.execute(sql)

    def commit(self):
        self._end("COMMIT")

    def rollback(self):
        self._end("ROLLBACK")

    def _end(self, sql):
        if self.blocks:
            raise sqlite3.ProgrammingError("in a block")
        if self.database.in_transaction:
            self.database.execute(sql)

    def executescript(self, script):
        statements = script.split("; ")
        if "COMMIT" in statements:
            raise sqlite3.ProgrammingError("in a block")

        # A script that can fail has no savepoints of its own.
        if self.has_atomic_scripts and "invalid" in script:
            with self.transaction():
                for sql in statements:
                    self.execute(sql)
        else:
            for sql in statements:
                self.execute(sql)

    @contextmanager
    def transaction(self, *, force_rollback=False):
        self.execute("SELECT 1")
        self.database.execute("SAVEPOINT block")
        self.blocks.append([])
        block = object()
        is_kept = False
        try:
            yield block
            if not force_rollback:
                self.execute("SELECT 1")
                is_kept = True
        except pyrqlite.Rollback as rollback:
            if rollback.transaction not in (None, block):
                raise
        finally:
            self.blocks.pop()
            if self.database.in_transaction:
                if not is_kept:
                    self.database.execute("ROLLBACK TO block")
                self.database.execute("RELEASE block")


class Program:
    """Runs the steps of one seed on a connection, and records what each of them does."""

    def __init__(self, seed, connection, *, is_autocommit):
        self.random = random.Random(seed)
        self.connection = connection
        self.is_autocommit = is_autocommit
        self.ids = (f"{seed:08x}-{number:04}" for number in count())
        self.trace = []

    def insert(self):
        return f"INSERT INTO star VALUES ('{next(self.ids)}', '[]')"

    def run(self):
        start = self.random.choice([None, None, "BEGIN", "SAVEPOINT a", "write"])
        if start == "write" and not self.is_autocommit and isinstance(self.connection, Oracle):
            self.connection.execute("BEGIN")
        if start == "SAVEPOINT a" or start == "BEGIN":
            self.connection.execute(start)
        if start is not None:
            self.connection.execute(self.insert())

        with suppress(LookupError, *ERRORS):
            self.block([])
            self.trace.append("the block has ended without an error")
        getattr(self.connection, self.random.choice(["commit", "rollback"]))()

        # After ON CONFLICT ROLLBACK, nothing is stored, but an inner block need not raise an error.
        last = ("execute", INVALID.format("OR ROLLBACK"))
        return list(takewhile(lambda step: step != last, self.trace))

    def block(self, outer):
        is_forced = self.random.random() < 0.15
        with self.connection.transaction(force_rollback=is_forced) as block:
            for _ in range(self.random.randint(1, 6)):
                self.step([*outer, block])

            ending = self.random.random()
            if ending < 0.15:
                raise LookupError
            if ending < 0.35:
                raise pyrqlite.Rollback(self.random.choice([None, block, *outer]))

    def step(self, blocks):
        name = self.random.choice("ab")
        calls = [
            *[("execute", self.insert())] * 6,
            *[("execute", f"SAVEPOINT {name}")] * 2,
            ("execute", f"RELEASE {name}"),
            ("execute", f"ROLLBACK TO {name}"),
            ("execute", "DELETE FROM star WHERE id = (SELECT max(id) FROM star)"),
            ("execute", self.random.choice(["COMMIT", "END", "ROLLBACK"])),
            ("execute", INVALID.format(self.random.choice(["", "", "OR ROLLBACK"]))),
            ("commit",),
            ("rollback",),
            ("executescript", "; ".join(self.insert() for _ in range(4))),
            ("executescript", f"{self.insert()}; {INVALID.format('')}; {self.insert()}"),
            ("executescript", f"{self.insert()}; SAVEPOINT {name}; {self.insert()}"),
            ("executescript", f"BEGIN; {self.insert()}; COMMIT"),
            *[("block",)] * (4 if len(blocks) < 3 else 0),
        ]
        method, *arguments = self.random.choice(calls)
        is_caught = self.random.random() < 0.85

        self.trace.append((method, *arguments))
        try:
            if method == "block":
                self.block(blocks)
            else:
                getattr(self.connection, method)(*arguments)
        except (LookupError, *ERRORS) as error:
            self.trace.append(isinstance(error, sqlite3.IntegrityError))
            if not is_caught:
                raise


@pytest.mark.every_case
@pytest.mark.parametrize("mode", MODES, ids=str)
@pytest.mark.parametrize("interface", INTERFACES)
def test_same_rows_as_in_sqlite(target, interface, mode):
    oracle = Oracle(has_atomic_scripts=interface != "sqlite3")
    first = 0 if SCALE == 1 else random.randrange(10**9)
    with (
        closing(oracle.database),
        closing(pyrqlite.connect(target, autocommit=True)) as other,
        closing(INTERFACES[interface](target, foreign_keys=True, **mode)) as connection,
    ):
        other.executescript(SCHEMA)
        for seed in range(first, first + round(15 * SCALE)):
            is_autocommit = mode.get("autocommit", False)
            expected = Program(seed, oracle, is_autocommit=is_autocommit).run()
            assert Program(seed, connection, is_autocommit=is_autocommit).run() == expected, seed

            stored = other.execute(CONTENTS).fetchall()
            assert stored == oracle.database.execute(CONTENTS).fetchall(), (seed, expected)
