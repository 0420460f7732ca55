"""Run varied concurrent transactions while nodes are killed, optimized and vacuumed."""

import itertools
import random
import re
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial

import pyrqlite
from pyrqlite import Connection, IntegrityError, OperationalError, ProgrammingError
from tests.support.fault_clients import Clients, Operation, connection_factory
from tests.support.node_contents import execute
from tests.support.rqlited import RqlitedCluster, RqlitedError

ACCOUNTS = 40
START = 100
COUNTERS = 2
MEMBERS = 2
SCHEMA = (
    "CREATE TABLE account(id INTEGER PRIMARY KEY, grp INTEGER, name TEXT COLLATE NOCASE UNIQUE, "
    "balance INTEGER, rate REAL, touched TIMESTAMP DEFAULT CURRENT_TIMESTAMP, "
    "label TEXT AS (lower(name)), worth INTEGER AS (balance * 2) STORED)",
    "CREATE INDEX by_balance ON account(balance)",
    "CREATE INDEX by_group ON account(grp)",
    "CREATE TABLE item(id INTEGER PRIMARY KEY, account INTEGER, kind TEXT, price REAL, "
    "made TIMESTAMP DEFAULT CURRENT_TIMESTAMP, "
    "exact TEXT DEFAULT (strftime('%Y-%m-%d %H:%M:%f', 'now')))",
    "CREATE INDEX by_account ON item(account)",
    "CREATE INDEX by_kind ON item(kind)",
    "CREATE TABLE journal(line TEXT, account INTEGER)",
    "CREATE TABLE done(id TEXT PRIMARY KEY, client INTEGER, number INTEGER, attempt INTEGER)",
    # Each hit increments a counter, after reading it with one of COUNTER_READS.
    "CREATE TABLE counter(id INTEGER PRIMARY KEY, hits INTEGER, due TIMESTAMP, changed TEXT)",
    "CREATE TRIGGER counter_changed AFTER UPDATE OF hits ON counter BEGIN "
    "UPDATE counter SET changed = strftime('%Y-%m-%d %H:%M:%f', 'now') WHERE id = new.id; END",
    "CREATE VIEW past AS SELECT * FROM counter WHERE due < datetime('now')",
    "CREATE TABLE hit(id INTEGER PRIMARY KEY, counter INTEGER)",
    *(f"INSERT INTO counter VALUES ({n}, 0, '2001-01-01 00:00:00', '')" for n in range(COUNTERS)),
    "CREATE TABLE member(id INTEGER PRIMARY KEY, name TEXT UNIQUE)",
    "CREATE TABLE purchase(id INTEGER PRIMARY KEY, member INTEGER)",
    "CREATE INDEX by_member ON purchase(member)",
    # Only plain HTTP clients write here.
    "CREATE TABLE plain(id INTEGER PRIMARY KEY, v INTEGER, at TIMESTAMP DEFAULT CURRENT_TIMESTAMP, "
    "exact TEXT DEFAULT (strftime('%Y-%m-%d %H:%M:%f', 'now')))",
    *(
        ["INSERT INTO account(id, grp, name, balance, rate, touched) VALUES (?, ?, ?, ?, ?, '')",
         n, n % 4, f"Name{n}", START, n / 7]
        for n in range(ACCOUNTS)
    ),
)  # fmt: skip
# Each node fills in its own time here.
CLOCKED_TABLES = {"plain"}
INVARIANTS = {
    "SELECT count(*), sum(balance) FROM account": (ACCOUNTS, ACCOUNTS * START),
    "SELECT count(*) FROM counter WHERE hits <> (SELECT count(*) FROM hit WHERE counter = counter.id)": (
        0,
    ),
    "SELECT count(*) FROM counter WHERE due <> datetime('2001-01-01', hits || ' days')": (0,),
    "SELECT count(*) FROM purchase WHERE member NOT IN (SELECT id FROM member)": (0,),
}
EXACT_WRITER = 1  # the writer that retries commits after a lost response

Action = Callable[[Connection, random.Random], object]


def _account(chance: random.Random) -> int:
    return chance.randrange(ACCOUNTS)


def _kind(chance: random.Random) -> str:
    return chance.choice("abc")


# `$name` stands for a parameter, whose value `_read` draws.
READS = (
    "SELECT * FROM account WHERE id = $account",
    "SELECT id, balance FROM account WHERE name = $mixed_case",
    "SELECT id, name FROM account WHERE balance BETWEEN 20 AND 60 AND grp = $group",
    "SELECT id, rate, touched FROM account WHERE grp = $group ORDER BY balance",
    "SELECT a.name, i.price FROM account a JOIN item i ON i.account = a.id WHERE a.grp = $group AND i.kind = $kind",
    "SELECT a.id, i.id, i.made FROM account a LEFT JOIN item i ON i.account = a.id WHERE a.id = $account",
    "SELECT DISTINCT kind FROM item WHERE account = $account",
    "SELECT id, price FROM item WHERE kind = $kind LIMIT 3",
    "SELECT * FROM item WHERE account = $account AND kind = $kind LIMIT 21",
    "SELECT id FROM item WHERE account < $account ORDER BY id LIMIT 5 OFFSET 2",
    "SELECT count(*) FROM item WHERE account = $account",
    "SELECT sum(balance), max(rate) FROM account WHERE grp = $group",
    "SELECT sum(balance), count(*) FROM account WHERE grp = $group",
    "SELECT max(rate), min(name) FROM account WHERE grp = $group",
    "SELECT max(price), min(kind), count(*) FROM item WHERE account = $account",
    "SELECT id, balance FROM account WHERE grp = $group ORDER BY balance DESC LIMIT 3",
    "SELECT price, kind FROM item WHERE account = $account ORDER BY price DESC, kind LIMIT 1",
    "SELECT id, price FROM item WHERE account = $account ORDER BY price LIMIT 2",
    "SELECT name, worth FROM account WHERE grp = $group ORDER BY name LIMIT 3",
    "SELECT balance, label FROM account ORDER BY balance LIMIT 4",
    "SELECT id, worth FROM account WHERE label = $label",
    "SELECT EXISTS (SELECT 1 FROM item WHERE account = $account AND kind = 'a')",
    "SELECT 1 FROM item WHERE kind = $kind LIMIT 2",
    "SELECT kind, count(*) FROM item WHERE account = $account GROUP BY kind",
    "SELECT * FROM plain WHERE id = $account",
    "SELECT v, exact FROM plain WHERE v < $account AND at > '2001-01-01'",
    "SELECT (SELECT price FROM item WHERE kind = $kind)",
    "SELECT rowid, line FROM journal WHERE account = $account",
    "SELECT count(*) FROM sqlite_schema",
    "SELECT count(*), max(changed) FROM past WHERE due > $day",
    "SELECT a.id FROM account a JOIN past p ON p.id = a.id WHERE a.touched < CURRENT_TIMESTAMP",
    "SELECT id FROM account WHERE name LIKE 'name1%'",
)


def _read(connection: Connection, chance: random.Random, sql: str) -> None:
    values = {
        "account": _account(chance),
        "group": chance.randrange(4),
        "kind": _kind(chance),
        "mixed_case": f"nAME{_account(chance)}",
        "label": f"name{_account(chance)}",
        "day": "2001-01-03",
    }
    parameters = [values[name] for name in re.findall(r"\$(\w+)", sql)]
    connection.execute(re.sub(r"\$\w+", "?", sql), parameters).fetchall()


def _transfer(connection: Connection, chance: random.Random) -> None:
    """Transfer money: by read-modify-write at SERIALIZABLE, otherwise by relative updates."""
    source, target = chance.sample(range(ACCOUNTS), 2)
    amount = chance.randrange(1, 5)
    for account, change in ((source, -amount), (target, amount)):
        if connection.isolation_level == "SERIALIZABLE":
            query = "SELECT balance FROM account WHERE id = ?"
            (balance,) = connection.execute(query, (account,)).fetchone()
            update = "UPDATE account SET balance = ?, touched = CURRENT_TIMESTAMP WHERE id = ?"
            connection.execute(update, (balance + change, account))
        else:
            update = "UPDATE account SET balance = balance + ? WHERE id = ?"
            assert connection.execute(update, (change, account)).rowcount == 1


def _own_writes(connection: Connection, chance: random.Random) -> None:
    """Insert a row and read it back."""
    account = _account(chance)
    insert = "INSERT INTO item(account, kind, price) VALUES (?, ?, ?)"
    key = connection.execute(insert, (account, _kind(chance), chance.random())).lastrowid
    seen = connection.execute("SELECT account, made FROM item WHERE id = ?", (key,)).fetchone()
    assert seen[0] == account
    connection.execute("SELECT id, exact FROM item WHERE account = ?", (account,)).fetchall()


def _returning(connection: Connection, chance: random.Random) -> None:
    insert = "INSERT INTO item(account, kind) VALUES (?, ?), (?, 'a') RETURNING id, account, made"
    values = (_account(chance), _kind(chance), _account(chance))
    assert len(connection.execute(insert, values).fetchall()) == 2


def _journal(connection: Connection, chance: random.Random) -> None:
    insert = "INSERT INTO journal VALUES (CURRENT_TIMESTAMP || ' ' || random(), ?)"
    connection.execute(insert, (_account(chance),))


def _trim(connection: Connection, chance: random.Random) -> None:
    delete = "DELETE FROM item WHERE account = ? AND kind = ?"
    # The plain client inserts items of kind 'a'. Deleting those would often conflict.
    connection.execute(delete, (_account(chance), chance.choice("bc")))


def _upsert(connection: Connection, chance: random.Random) -> None:
    upsert = (
        "INSERT INTO account(id, grp, name, balance, rate) VALUES (?, 0, 'x', 0, 0) "
        "ON CONFLICT (id) DO UPDATE SET rate = rate + 0.1"
    )
    assert connection.execute(upsert, (_account(chance),)).rowcount == 1


def _insert_many(connection: Connection, chance: random.Random) -> None:
    rows = [(_account(chance), _kind(chance)) for _ in range(20)]
    connection.executemany("INSERT INTO item(account, kind) VALUES (?, ?)", rows)
    connection.execute("DELETE FROM item WHERE price IS NULL AND account = ?", (rows[0][0],))


COUNTER_READS = (
    "SELECT hits, due FROM counter WHERE id = ?",
    "SELECT hits, due, changed FROM counter WHERE id = ?",
    "SELECT hits, due FROM past WHERE id = ?",
    "SELECT CAST(julianday(due) - julianday('2001-01-01') AS INTEGER), due FROM counter WHERE id = ?",
    "SELECT hits, due FROM counter WHERE due < CURRENT_TIMESTAMP AND id = ?",
)


def _hit(connection: Connection, chance: random.Random) -> None:
    """Advance a counter and its date, sometimes using a read from a rolled-back savepoint."""
    counter = chance.randrange(COUNTERS)
    if connection.isolation_level == "SERIALIZABLE":
        is_undone = chance.random() < 0.5
        if is_undone:
            connection.execute("SAVEPOINT looking")
        row = connection.execute(chance.choice(COUNTER_READS), (counter,)).fetchone()
        if is_undone:
            connection.execute("ROLLBACK TO looking")
        update = "UPDATE counter SET hits = ?, due = datetime(?, '+1 day') WHERE id = ?"
        connection.execute(update, (row[0] + 1, row[1], counter))
    else:
        update = "UPDATE counter SET hits = hits + 1, due = datetime(due, '+1 day') WHERE id = ?"
        assert connection.execute(update, (counter,)).rowcount == 1
    connection.execute("INSERT INTO hit(counter) VALUES (?)", (counter,))


def _buy(connection: Connection, chance: random.Random) -> None:
    """Add a purchase. If the member already exists, only an IntegrityError reveals that."""
    member = chance.randrange(MEMBERS)
    with suppress(IntegrityError):
        connection.execute("INSERT INTO member VALUES (?, ?)", (member, f"Member {member}"))
    connection.execute("INSERT INTO purchase(member) VALUES (?)", (member,))


def _leave(connection: Connection, chance: random.Random) -> None:
    """Remove a member who has no purchases."""
    member = chance.randrange(MEMBERS)
    if chance.random() < 0.5:
        connection.execute("DELETE FROM purchase WHERE member = ?", (member,))
    if connection.isolation_level == "SERIALIZABLE":
        query = "SELECT 1 FROM purchase WHERE member = ? LIMIT 1"
        if connection.execute(query, (member,)).fetchone() is None:
            connection.execute("DELETE FROM member WHERE id = ?", (member,))
    else:
        delete = "DELETE FROM member WHERE id = ? AND id NOT IN (SELECT member FROM purchase)"
        connection.execute(delete, (member,))


WRITES: Sequence[Action] = (
    _transfer, _own_writes, _returning, _journal, _trim, _upsert, _insert_many, _hit, _hit, _buy, _leave
)  # fmt: skip


class FaultInjector:
    """Runs writer threads and a plain HTTP client, and kills nodes on request."""

    def __init__(self, cluster: RqlitedCluster, seed: int, writers: int) -> None:
        self.kills = 0
        self.writers = Clients(self._connect, self._transact, writers)
        # Only the last attempt of a transaction may be stored in `done`.
        self.last_attempts: dict[Operation, int] = {}
        self._plain_client = Clients(connection_factory(cluster.hosts), self._write_plainly, 1)
        self._cluster = cluster
        self._seed = seed
        self._numbers = itertools.count()
        execute(cluster, *SCHEMA)

    @contextmanager
    def running_writers(self) -> Iterator[None]:
        """Run the clients during the block, and raise their unexpected errors."""
        with self.writers.working(), self._plain_client.working():
            yield
            self.writers.stop_after(0)
            self._plain_client.stop_after(0)

    def kill_nodes(self, count: int) -> None:
        """Kill and restart a random node `count` times, waiting for more commits in between."""
        chance = random.Random(self._seed + self.kills)
        for _ in range(count):
            self.writers.wait(3)
            node = chance.choice(self._cluster.nodes)
            node.kill()
            self.kills += 1
            if len(self._cluster.nodes) > 1 and chance.random() < 0.7:
                self.writers.wait(1)
            node.restart()
            node.wait_ready()

    def _connect(self) -> Connection:
        number = next(self._numbers)
        return pyrqlite.connect(
            host=",".join(self._cluster.hosts),
            autocommit=False,
            isolation_level=("SERIALIZABLE", "READ COMMITTED")[number % 3 == 2],
            level=("weak", "none", None)[number % 3],
            timeout=10,
            exactly_once=number == EXACT_WRITER,
        )

    def _transact(self, connection: Connection, operation: Operation) -> None:
        """Run one transaction with retries, and number its attempts."""
        chance = random.Random(f"{self._seed} {operation}")
        first, second, third = (partial(_read, sql=sql) for sql in chance.choices(READS, k=3))
        actions = [first, second, chance.choice(WRITES), third]
        if chance.random() < 0.5:
            actions.append(chance.choice(WRITES))
        attempts = itertools.count()

        def body(connection: Connection) -> None:
            self.last_attempts[operation] = next(attempts)
            for action in actions:
                action(connection, chance)
            row = (*operation, self.last_attempts[operation])
            connection.execute("INSERT INTO done VALUES (?, ?, ?, ?)", (str(row), *row))

        try:
            pyrqlite.run_transaction(connection, body)
        except ProgrammingError as error:
            if "no such table" not in str(error):
                raise
            # Nothing was applied. A node that replays its log may not know a table yet.
            raise OperationalError(str(error)) from error

    def _write_plainly(self, unused: Connection, operation: Operation) -> None:
        """Write over plain HTTP, using each node's clock and ignoring key reservations."""
        time.sleep(0.03)
        _, number = operation
        chance = random.Random(self._seed + number)
        insert = ["INSERT OR REPLACE INTO plain(id, v) VALUES (?, ?)", number % 200, number]
        update = ["UPDATE plain SET at = CURRENT_TIMESTAMP WHERE v = ?", chance.randrange(200)]
        item = "INSERT INTO item(account, kind, price, made, exact) VALUES (?, ?, ?, ?, ?)"
        values = [_account(chance), "a", 1.5, "2001-01-01 00:00:00", "then"]
        with suppress(OSError, RqlitedError):  # the leader may be down
            execute(self._cluster, insert, update, [item, *values])
