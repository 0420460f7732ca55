"""A program: a database, some clients, and their steps in one fixed order."""

from typing import Any, Literal, NamedTuple

from tests.support.generators.steps import Step

Mode = Literal["serializable", "read committed", "autocommit", "sqlite3", "facade"]
# The modes whose writers lock the database. "facade" is `pyrqlite.sqlite3` with `autocommit=False`.
LOCKING_MODES: tuple[Mode, ...] = ("sqlite3", "facade")
READ_PRIVATE = "SELECT * FROM mine"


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
    low_limits: bool = False  # a few rows or values take the paths of a large job
    stand_ins: bool = False  # every value counts as large, so fetches leave it out if they may

    @property
    def calls_python(self) -> bool:
        return any("py(" in step.sql for step in self.steps)

    def source(self, server: str) -> str:
        """Return a Python file that runs the program, and fails if there is a difference."""
        lines = [
            "from tests.conformance.model.program import Program",
            "from tests.conformance.model.search import reproduce",
            "from tests.support.generators.steps import NewKeys, Rival, Step",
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
