"""Connections to a database with sound indexes. Only `histories.py` makes stale ones."""

import pytest

from tests.integration.driver.full_text.documents import DOCUMENTS


@pytest.fixture
def schema_script():
    return DOCUMENTS
