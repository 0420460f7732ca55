"""Random scripts produce the same responses and table contents on both servers."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.integration.embedded.differential.corpus.scripts import (
    ENDPOINTS,
    FLAGS,
    READS,
    WRITES,
    script,
)
from tests.integration.embedded.differential.model import Case, Step
from tests.integration.embedded.differential.perform import Targets
from tests.support.properties import examples

flags = st.lists(st.sampled_from(FLAGS), unique=True, max_size=3)
items = st.lists(st.sampled_from(WRITES + READS), min_size=1, max_size=6)
requests = st.tuples(st.sampled_from(sorted(set(ENDPOINTS))), flags, items)
scripts = st.lists(requests, min_size=1, max_size=4).map(script)


@pytest.mark.rqlited
@pytest.mark.since(10, 11, 2, reason="the embedded server follows that version")
@examples(60)
@given(steps=scripts)
def test_scripts(steps: tuple[Step, ...], embedded_targets: Targets, rqlited: Targets) -> None:
    case = Case("random script", *steps)
    assert embedded_targets.perform(case) == rqlited.perform(case)
