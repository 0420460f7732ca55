"""Compare both servers' responses with responses recorded from rqlited."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence

import apsw
import pytest

from tests.integration.embedded.differential.corpus import CASES
from tests.integration.embedded.differential.differences import REASONS, key, reasons_for
from tests.integration.embedded.differential.model import Case, Step
from tests.integration.embedded.differential.perform import Targets
from tests.integration.embedded.differential.record import KNOWN_DIFFERENCES, Recording, load
from tests.integration.embedded.differential.responses import NormalizedResponse
from tests.support.known_differences import matches


def subject_of(case: Case) -> str:
    """Return the case's area and the next word of its ID, such as "results/insert"."""
    area, _, rest = case.id.partition("/")
    return f"{area}/{rest.lstrip('/').replace('/', ' ').split(' ')[0]}"


# Run one test per subject. With thousands of tests, pytest's overhead would dominate.
SUBJECTS: dict[str, list[Case]] = {}
for case in CASES:
    SUBJECTS.setdefault(subject_of(case), []).append(case)

each_subject = pytest.mark.parametrize("subject", SUBJECTS)

# Since SQLite 3.55, a numeric column keeps -0.0 as a REAL and stores -(2.0**63) as an INTEGER.
NEEDS_SQLITE_3_55 = "values/stored anew"


@pytest.fixture(scope="module")
def recording() -> Recording:
    return load()


@pytest.fixture(scope="module")
def known_differences() -> Mapping[str, Sequence[NormalizedResponse]]:
    return load(KNOWN_DIFFERENCES).responses


def compared_steps(case: Case) -> list[Step]:
    return [step for step in case.steps if not step.setup]


def explain(
    case: Case, number: int, expected: NormalizedResponse, actual: NormalizedResponse
) -> str:
    step = compared_steps(case)[number]
    return (
        f"{key(case.id, number)}\n"
        f"request:  {step.method} {step.target} {dict(step.headers)} {(step.body or b'')[:2000]!r}\n"
        f"expected: {expected.status} {expected.body!r}\n{expected.headers}\n"
        f"actual:   {actual.status} {actual.body!r}\n{actual.headers}"
    )


def perform(
    subject: str, targets: Targets, recording: Recording
) -> Iterator[tuple[Case, int, NormalizedResponse, NormalizedResponse]]:
    """Run a subject's cases, and yield (case, index, recorded, actual) for each response."""
    for case in SUBJECTS[subject]:
        responses = targets.perform(case)
        pairs = zip(recording.responses[case.id], responses, strict=True)
        for number, (expected, actual) in enumerate(pairs):
            yield case, number, expected, actual


@each_subject
def test_embedded(
    subject: str,
    embedded_targets: Targets,
    recording: Recording,
    known_differences: Mapping[str, Sequence[NormalizedResponse]],
) -> None:
    wrong = []
    for case, number, expected, actual in perform(subject, embedded_targets, recording):
        if case.id == NEEDS_SQLITE_3_55 and apsw.SQLITE_VERSION_NUMBER < 3_055_000:
            continue

        name = key(case.id, number)
        differs = name in known_differences
        if differs and actual == expected:
            wrong.append(f"{name} no longer differs: record the differences anew")
        elif actual != (known_differences[name][0] if differs else expected):
            wrong.append(explain(case, number, expected, actual))
    assert not wrong, "\n\n".join(wrong)


@pytest.mark.slow
@pytest.mark.since(10, 11, 2, reason="the responses were recorded from that version")
@each_subject
def test_rqlited(subject: str, rqlited: Targets, recording: Recording) -> None:
    wrong = [
        explain(case, number, expected, actual)
        for case, number, expected, actual in perform(subject, rqlited, recording)
        if actual != expected
    ]
    assert not wrong, "\n\n".join(wrong)


def test_every_case_has_a_name_of_its_own() -> None:
    assert [name for name, count in Counter(case.id for case in CASES).items() if count > 1] == []


def test_recording_matches_the_cases(recording: Recording) -> None:
    cases = {case.id: len(compared_steps(case)) for case in CASES}
    assert {name: len(responses) for name, responses in recording.responses.items()} == cases


def test_each_known_difference_has_one_reason(
    known_differences: Mapping[str, Sequence[NormalizedResponse]],
) -> None:
    responses = {
        key(case.id, number) for case in CASES for number in range(len(compared_steps(case)))
    }
    assert set(known_differences) <= responses
    assert {
        name: reasons_for(name) for name in known_differences if len(reasons_for(name)) != 1
    } == {}


def test_no_reason_is_unused(
    known_differences: Mapping[str, Sequence[NormalizedResponse]],
) -> None:
    assert [p for p in REASONS if not any(matches(p, name) for name in known_differences)] == []
