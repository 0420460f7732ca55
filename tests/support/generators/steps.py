"""The steps of a generated program."""

import re
from typing import Any, Literal, NamedTuple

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
