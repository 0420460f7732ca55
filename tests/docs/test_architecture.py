"""The diagram and the file names in the architecture page match the code."""

import re

import pytest

from docs.draw_architecture import PICTURE, draw
from tests.support.layers import DRIVER

TEXT = PICTURE.with_name("architecture.md").read_text()


def test_diagram_matches_the_imports() -> None:
    assert draw() == PICTURE.read_text(), "run: python -m docs.draw_architecture"


@pytest.mark.parametrize("name", sorted(set(re.findall(r"`([\w/]+\.py)`", TEXT))))
def test_files_exist(name: str) -> None:
    outside_driver = ("docs/", "tests/", "django_rqlite/", "sqlalchemy_rqlite/")
    folder = DRIVER.parent if name.startswith(outside_driver) else DRIVER
    assert (folder / name).exists()
