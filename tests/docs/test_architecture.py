"""The page about the architecture is true: its picture, and the files that it names."""

from __future__ import annotations

import re

import pytest

from docs.draw_architecture import DRIVER, PAGE, draw

TEXT = PAGE.read_text()


def test_picture_is_that_of_the_imports() -> None:
    assert draw() in TEXT, "run: python docs/draw_architecture.py"


@pytest.mark.parametrize("name", sorted({*re.findall(r"`([\w/]+\.py)`", TEXT)}))
def test_files_exist(name: str) -> None:
    assert (DRIVER / name).exists() or [*DRIVER.rglob(name)]


@pytest.mark.parametrize("row", re.findall(r"^\| .+\.py` \| `.+$", TEXT, re.MULTILINE))
def test_functions_are_in_their_files(row: str) -> None:
    _, _, files, functions, _ = row.split("|")
    code = "".join((DRIVER / name).read_text() for name in re.findall(r"`(.+?)`", files))
    for name in re.findall(r"`(?:\w+\.)?(\w+)`", functions):
        assert re.search(rf"\b(def|class) {name}\b", code), name
