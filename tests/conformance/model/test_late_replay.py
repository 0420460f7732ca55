"""Generated transactions give the same rows on a node that applies the log late."""

from collections import Counter

import pytest

from pyrqlite._plan.determinism.pinning import trigger_text
from rqlite_embedded import EmbeddedServer, Options
from tests.conformance.model import run
from tests.conformance.model.races import race_program
from tests.support.twin import Twin


def differences_after_program(seed: int) -> set[str]:
    """Run the driver's steps of one of the model checker's programs beside a twin."""
    program = race_program(seed, 60, tracks=False)
    program = program._replace(steps=tuple(step for step in program.steps if step.call != "shell"))

    with EmbeddedServer(None, Options(fk=program.fk)) as server, Twin(server.url) as twin:
        run.check(program, [twin.url], Counter())
        return twin.differing_tables()


@pytest.mark.parametrize("seed", range(8))
def test_generated_transactions(seed: int) -> None:
    assert differences_after_program(seed) == set()


def test_twin_notices_unpinned_triggers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(trigger_text, "_pin", lambda *_: trigger_text.PinnedTrigger())

    assert differences_after_program(0) == {"noise"}
