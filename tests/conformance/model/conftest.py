from collections.abc import Iterator

import pytest

from tests.conformance.model.search import Checker


@pytest.fixture(scope="module")
def checker(request: pytest.FixtureRequest) -> Iterator[Checker]:
    with Checker(getattr(request, "param", "embedded")) as started:
        yield started
