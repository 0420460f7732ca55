"""The check that runs after every test recognizes each form of a denied PRAGMA."""

import json

import pytest

from tests.support.logged_pragmas import denied_pragmas

pytestmark = pytest.mark.main


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("statement", "denied"),
    [
        ("BEGIN; PRAGMA read_uncommitted = ON", {"read_uncommitted"}),
        (["DELETE FROM t WHERE a = ?; pragma main.optimize", 1], {"optimize"}),
        ("INSERT INTO t SELECT * FROM pragma_optimize", {"optimize"}),
        ("PRAGMA cache_spill = 16384; DELETE FROM t", {"cache_spill"}),
        ("PRAGMA cache_spill = 16384", set()),
        ("PRAGMA foreign_keys = ON; SELECT * FROM pragma_read_uncommitted", set()),
        ("INSERT INTO t VALUES ('PRAGMA optimize')", set()),
    ],
)
def test_denied_pragmas(statement, denied) -> None:
    assert denied_pragmas(json.dumps([statement]).encode()) == denied
