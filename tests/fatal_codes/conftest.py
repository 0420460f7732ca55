"""Connections to a database with sound indexes. Only `histories.py` makes stale ones."""

import pytest

from tests.fatal_codes.documents import DOCUMENTS
from tests.support.client_fixtures import client as client
from tests.support.client_fixtures import connect as connect
from tests.support.client_fixtures import other as other


@pytest.fixture
def schema_script():
    return DOCUMENTS
