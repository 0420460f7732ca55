"""A program: a database, some clients, and their steps in one fixed order."""

from __future__ import annotations

import re
from typing import Any, Literal, NamedTuple

Mode = Literal["serializable", "read committed", "autocommit", "sqlite3", "facade"]
# The modes whose writers lock the database. "facade" is `pyrqlite.sqlite3` with `autocommit=False`.
LOCKING_MODES: tuple[Mode, ...] = ("sqlite3", "facade")
Call = Literal[
    "execute",
    "executemany",
    "executescript",
    "pipeline",  # runs a script as a separate transaction
    "queue",
    "begin",
    "commit",
    "rollback",
    "shell",  # plain HTTP, without the driver
    "backup",
    "restore",  # client 0 uses plain HTTP, the others use the driver
    "lag",  # "lag" and "follow" control the replica
    "follow",
]
READ_PRIVATE = "SELECT * FROM mine"


class NewKeys(NamedTuple):
    """The rows of an INSERT that get generated keys.

    Keys may have gaps, so the model adopts the keys that the driver chose.
    """

    table: str
    tags: tuple[int, ...]  # each row's `tag` value, used to look up its key
    sql: str  # the statement for the model, in which `new_key(0)` is the first key

    @property
    def query(self) -> str:
        """The query that looks up the keys. Its parameters are the first and last tag."""
        return f"SELECT tag, id FROM {self.table} WHERE tag BETWEEN ? AND ?"


class Rival(NamedTuple):
    """A write that another process makes through the driver, during a client's commit."""

    request: int  # the write precedes this request of the commit, counted from 1
    sql: str

    @property
    def step(self) -> Step:
        return Step(0, "execute", self.sql)


class Step(NamedTuple):
    """One call of one client."""

    client: int
    call: Call
    sql: str = ""
    parameters: Any = ()
    keys: NewKeys | None = None
    asks_rowid: bool = False  # optional, because reading lastrowid can affect validation
    rereads: str = ""  # the UPDATE whose row this step reads back, if any
    pause: float = 0  # seconds to advance the fake clock before this step
    lost_response: int = 0  # the request of this call whose response is lost, counted from 1
    rival: Rival | None = None

    @property
    def is_read(self) -> bool:
        return self.sql.startswith(("SELECT", "WITH", "PRAGMA"))

    @property
    def is_insert(self) -> bool:
        return self.sql.startswith(("INSERT", "REPLACE"))

    @property
    def is_write(self) -> bool:
        return self.is_insert or self.sql.startswith(("UPDATE", "DELETE"))

    @property
    def writes_private(self) -> bool:
        """Whether the step writes or defines only the TEMP table."""
        return bool(
            re.match(
                r"(INSERT INTO|UPDATE|DELETE FROM|(CREATE|DROP) [A-Z ]+) (temp\.)?mine", self.sql
            )
        )

    @property
    def copies_to_private(self) -> bool:
        """Whether the step changes the TEMP table according to a query.

        Only the table's rows show which state the query read, so they are part of the outcome.
        """
        return self.writes_private and "SELECT" in self.sql

    @property
    def is_ordered(self) -> bool:
        """Whether the order of the rows is compared. Only `large_tables.PAGE` leaves ties to the query plan."""
        return self.is_read and ("ORDER BY" in self.sql or "FROM ranked" in self.sql)

    @property
    def uses_state(self) -> bool:
        return "last_insert_rowid()" in self.sql or "changes()" in self.sql

    def __repr__(self) -> str:
        fields = list(self)
        while not fields[-1]:
            fields.pop()
        return f"Step{tuple(fields)}"


class Program(NamedTuple):
    """A test case for the model checker.

    Steps that are invalid in context, such as a second BEGIN, are skipped. Any subsequence is
    therefore a valid program.
    """

    setup: tuple[str, ...]
    steps: tuple[Step, ...]
    modes: tuple[Mode, ...]  # one per client
    fk: bool = True
    asyncio: bool = False
    exactly_once: bool = True
    blocks: bool = False  # `transaction()` in place of BEGIN
    replica: bool = False  # the clients read a `Replica`
    copies: bool = False  # a transaction copies a table at its first fetch, as after a long loop
    tracks: bool = True  # otherwise, only a commit's recheck can notice a "shell" write
    large_batch: int = 0  # if not zero, a batch with more rows takes the paths of a large import

    @property
    def calls_python(self) -> bool:
        return any("py(" in step.sql for step in self.steps)

    def source(self, server: str) -> str:
        """Return a Python file that runs the program, and fails if there is a difference."""
        lines = [
            "from tests.support.generators.program import NewKeys, Program, Rival, Step",
            "from tests.model.search import reproduce",
            f"reproduce({server!r}, Program(",
        ]
        for name, items in ("setup", self.setup), ("steps", self.steps):
            lines += [f"    {name}=(", *(f"        {item!r}," for item in items), "    ),"]
        options = ", ".join(f"{name}={getattr(self, name)!r}" for name in self._fields[2:])
        return "\n".join([*lines, f"    {options},", "))"])


class Outcome(NamedTuple):
    """The observable outcome of a step."""

    error: str = ""  # the exception class name
    rows: tuple[str, ...] = ()  # as strings, so that 1 differs from 1.0
    columns: tuple[str, ...] = ()
    rowcount: int | None = None
    lastrowid: int | None = None
    in_transaction: bool = False
    keys: tuple[int | None, ...] = ()  # for the tags of `NewKeys`
    private_rows: tuple[str, ...] = ()  # see `Step.copies_to_private`
    message: str = ""  # the error message; not compared
    has_lost_response: bool = False

    def __repr__(self) -> str:
        pairs = self._asdict().items()
        return str({name: value for name, value in pairs if value != self._field_defaults[name]})


def py(*arguments: Any) -> Any:
    """The function that each connection defines in Python."""
    [value] = arguments
    if isinstance(value, str):
        return value.swapcase()
    return value % 4 if isinstance(value, int | float) else value


def rows_as_text(rows: list[Any], *, ordered: bool = False) -> tuple[str, ...]:
    texts = [repr(tuple(row)) for row in rows]
    return tuple(texts if ordered else sorted(texts))


class Difference(AssertionError):
    """The driver did something that SQLite does not explain."""

    def __init__(self, kind: str, detail: str) -> None:
        super().__init__(f"{kind}: {detail}")
        self.kind, self.detail = kind, detail
