"""Only a plain string can name a cluster's database."""

from pathlib import Path

import pytest

from pyrqlite._options.values import is_database_name


@pytest.mark.parametrize(
    ("name", "is_name"), [("my-shop_2", True), ("shop.db", False), (Path("shop"), False)]
)
def test_name(name: object, is_name: bool) -> None:
    assert is_database_name(name) is is_name
