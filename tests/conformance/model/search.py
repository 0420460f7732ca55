"""Start servers for the model checker, and shrink failing programs."""

from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from textwrap import indent
from unittest import mock

import apsw

from tests.conformance.model.oracle import first_state
from tests.conformance.model.program import Difference, Program
from tests.conformance.model.run import check
from tests.support.servers import own_server
from tests.support.sqlite_oracle import load_apsw


class Checker(ExitStack):
    """Runs programs on one kind of server, started on demand with and without `-fk`.

    SQLite versions differ in rare cases, and the driver may match either the client's version or
    the server's. A failing program is therefore checked again with the apsw in the `oracle`
    directory.
    """

    def __init__(self, server: str, oracle: Path | None = None) -> None:
        super().__init__()
        self.server = server
        self._other_apsw = oracle and load_apsw(oracle)
        self._urls: dict[bool, list[str]] = {}

    def difference(self, program: Program, counts: Counter[str] | None = None) -> Difference | None:
        counts = Counter() if counts is None else counts
        difference = self._difference(program, counts)
        if difference and self._other_apsw:
            with mock.patch("tests.conformance.model.oracle.apsw", self._other_apsw):
                if other := self._difference(program, Counter()):
                    return other
            if self._difference(program, Counter()):  # rule out a timing-dependent failure
                counts["programs that only the server's SQLite explains"] += 1
                return None
        return difference

    def _difference(self, program: Program, counts: Counter[str]) -> Difference | None:
        if program.fk not in self._urls:
            nodes = self.enter_context(own_server(self.server, fk=program.fk))
            self._urls[program.fk] = [node.url for node in nodes]
        try:
            check(program, self._urls[program.fk], counts)
        except Difference as difference:
            return difference
        return None

    def report(self, program: Program, difference: Difference) -> str:
        """Shrink the program, and return it as a Python file with the difference in a comment."""

        def keep(smaller: Program) -> bool:
            nonlocal program, difference
            try:
                first_state(smaller.setup)
            except apsw.SQLError:
                return False
            found = self.difference(smaller)
            if found is None or found.kind != difference.kind:
                return False
            program, difference = smaller, found
            return True

        keep(program._replace(asyncio=False, exactly_once=True, blocks=False))
        for _ in range(2):
            _shrink(program.steps, lambda steps: keep(program._replace(steps=steps)))
            _shrink(program.setup, lambda setup: keep(program._replace(setup=setup)))
        return f"{indent(str(difference), '# ')}\n{program.source(self.server)}\n"


def _shrink[T](items: tuple[T, ...], keep: Callable[[tuple[T, ...]], bool]) -> None:
    """Try removing ever smaller slices, back to front. `keep` accepts or rejects each result."""
    size = len(items)
    while size > 1:
        size = (min(size, len(items)) + 1) // 2 or 1
        for start in reversed(range(0, len(items), size)):
            if keep(fewer := items[:start] + items[start + size :]):
                items = fewer


def refuses_too_much(counts: Counter[str]) -> bool:
    """Return whether needless conflicts or unknown values are too frequent.

    Each is allowed individually, so without this limit a driver that refused everything would pass.
    """
    return (
        counts["needless conflicts"] > 5 + counts["commits"] * 0.05
        or counts["unknown functions"] > 5 + counts["statements"] * 0.025
    )


def reproduce(server: str, program: Program) -> None:
    """Run a program that a report has printed, and raise its difference."""
    with Checker(server) as checker:
        if difference := checker.difference(program):
            raise difference
