"""Check conflict ranges for composite and non-integer keys against SQLite's actual behaviour."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyrqlite._plan.binding.used_tables import UsedTablesFinder
from pyrqlite._plan.conflicts import conflict_ranges, predicate, predicate_ranges
from pyrqlite._plan.conflicts.predicate import Predicate, layouts_of
from pyrqlite._plan.plan import plan
from pyrqlite._sql.statement import parse
from pyrqlite.types import Value
from tests.support.properties import examples
from tests.support.sqlite_oracle import Database, Sql
from tests.unit.plan.conflicts.checks import check, read_names

TYPES = ("INT", "UUID", "BLOB", "TEXT", "UUID COLLATE NOCASE", "TEXT COLLATE RTRIM")
VALUES: tuple[tuple[Value, ...], ...] = (
    (1, 2, 3),
    ("1e-a", "1E-A", "b", "b "),
    (b"a", b"", "61", "a"),
    (1, "1", " 1.e0 ", 1.0, "1\0", 2, None),
)


class Case:
    """A random table with the columns a to d, and statements for it."""

    def __init__(self, seed: int) -> None:
        self.random = random = Random(seed)
        self.pool, types = random.choice(VALUES), random.choices(TYPES, k=2)
        self.key, self.unique, self.index = self.names(), self.names(), self.names()
        columns = ", ".join(f"{name} {random.choice(types)}" for name in "abcd")
        self.database = Database(
            f"CREATE TABLE t({columns}, n DEFAULT 0, PRIMARY KEY ({','.join(self.key)}),"
            f" UNIQUE ({','.join(self.unique)})) {random.choice(('', 'WITHOUT ROWID'))}",
            f"CREATE INDEX i ON t({','.join(self.index)})",
        )
        for _ in range(8):
            self.database.show(self.sql("INSERT INTO t VALUES (?, ?, ?, ?, 0)"))
        self.layout = layouts_of(self.database.schema)["t"]

    def names(self) -> list[str]:
        return self.random.sample("abcd", self.random.randint(1, 3))

    def lookup(self) -> list[str]:
        names = self.random.choice((self.key, self.unique, self.index, self.names()))
        return names[: self.random.randint(1, 3)]

    def sql(self, text: str) -> Sql:
        return Sql(text, tuple(self.random.choices(self.pool, k=text.count("?"))))

    def where(self, names: list[str]) -> str:
        return " AND ".join(
            f"t.{name} {self.random.choice(('= ?', 'IN (?, ?)'))}" for name in names
        )

    def read(self) -> Sql:
        on = " AND ".join(f"u.{name} = t.{self.random.choice('abcd')}" for name in self.lookup())
        join = self.random.choice(("", f"JOIN t u ON {on}"))
        return self.sql(f"SELECT * FROM t {join} WHERE {self.where(self.lookup())}")

    def write(self) -> Sql:
        choice = self.random.choice
        where = self.where(choice((self.key, self.key, self.lookup())))
        change = f"{choice('abcdn')} = {choice('??ab')}"
        forms = (
            *["INSERT INTO t VALUES (?, ?, ?, ?, 1)", f"DELETE FROM t WHERE {where}"] * 2,
            *[f"UPDATE t SET {change} WHERE {where}"] * 4,
            f"UPDATE OR REPLACE t SET {change} WHERE {where}",
            "REPLACE INTO t VALUES (?, ?, ?, ?, 1)",
            f"INSERT INTO t VALUES (?, ?, ?, ?, 1) ON CONFLICT DO UPDATE SET {change}",
        )
        return self.sql(choice(forms))

    def predicate(self) -> Predicate:
        names = tuple(sorted(self.lookup()))
        return Predicate("t", names, tuple(self.random.choices(self.pool, k=len(names))))

    def rows(self, predicate: Predicate) -> list[tuple[Value, ...]]:
        where = " AND ".join(f"{name} = ?" for name in predicate.columns)
        query = f"SELECT {','.join(self.layout.columns)} FROM t WHERE {where}"
        return sorted(self.database.fetch([query, *predicate.values]), key=repr)


def check_statements(seed: int) -> None:
    case = Case(seed)
    check(case.database, [case.read() for _ in range(16)], [case.write() for _ in range(16)])


def check_covers(seed: int) -> None:
    case = Case(seed)
    seen = [(watched := case.predicate(), case.rows(watched)) for _ in range(24)]
    for write in [case.write() for _ in range(16)]:
        written = (
            plan(parse(write.text), case.database.schema).rw_sets_for([write.values]).write_set
        )
        with case.database.rolled_back():
            case.database.show(write)
            for watched, rows in seen:
                if (now := case.rows(watched)) != rows:
                    assert written & predicate_ranges.ranges_of(case.layout, watched, rows), (
                        watched,
                        write,
                    )
                if rows and not now and watched.columns in case.layout.keys:
                    existence = predicate_ranges.existence_of(case.layout, watched)
                    assert written & existence, (watched, write)


@examples(60)
@given(st.integers(0, 1 << 32))
def test_ranges_overlap_if_a_write_changes_a_result_or_cover(seed: int) -> None:
    check_statements(seed)
    check_covers(seed)


MUTATIONS: dict[str, tuple[object, str, object]] = {
    "REPLACE": (
        UsedTablesFinder,
        "_vacated",
        lambda own, _, __, writes: {write.table for write in writes if own._vacates(write)},
    ),
    "conversions": (conflict_ranges, "is_unconverted", lambda *_: True),
    "keys that are blobs": (
        predicate_ranges,
        "bucket_sql",
        lambda column: f"CAST({column} AS TEXT)",
    ),
    "the other columns of a cover": (
        predicate,
        "_partition_entries",
        lambda layout, key, columns: [
            lookup for lookup in layout.lookups if set(lookup.names) <= set(columns)
        ],
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("left_out", MUTATIONS)
def test_mutations_are_detected(left_out: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(*MUTATIONS[left_out])
    with pytest.raises(AssertionError, match="Sql"):
        [checker(seed) for seed in range(300) for checker in (check_statements, check_covers)]


def test_different_composite_keys_share_no_conflict_range() -> None:
    database = Database(
        "CREATE TABLE till(shop INT, id INT, next_sale INT, PRIMARY KEY (shop, id))",
        "CREATE TABLE sale(shop INT, till INT, id INT, PRIMARY KEY (shop, till, id))",
        "INSERT INTO till VALUES (1, 1, 1), (1, 2, 1)",
    )
    join = "SELECT * FROM till t JOIN sale s ON s.shop = t.shop AND s.till = t.id WHERE t.shop = 1 AND t.id = 1"
    read = set(read_names(database, Sql(join)))
    for condition in (
        Predicate("till", ("id", "shop"), (1, 1)),
        Predicate("sale", ("shop", "till"), (1, 1)),
    ):
        read |= predicate_ranges.ranges_of(
            layouts_of(database.schema)[condition.table], condition, []
        )
    for write in (
        "UPDATE till SET next_sale = 2 WHERE shop = 1 AND id = ?",
        "INSERT INTO sale VALUES (1, ?, 1)",
    ):
        assert read & plan(parse(write), database.schema).rw_sets_for([(1,)]).write_set
        assert not read & plan(parse(write), database.schema).rw_sets_for([(2,)]).write_set
