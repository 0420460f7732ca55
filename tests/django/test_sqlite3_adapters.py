"""Raw SQL uses the `sqlite3` adapter of a type that the driver does not know."""

from __future__ import annotations

import sqlite3
from typing import Any

import numpy as np
import pytest

SQLITE3_ADAPTERS: dict[Any, Any] = sqlite3.adapters


def test_numpy_integers(shop: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(SQLITE3_ADAPTERS, (np.int64, sqlite3.PrepareProtocol), int)

    with shop.cursor() as cursor:
        cursor.execute("CREATE TABLE stock (n INTEGER)")
        cursor.execute("INSERT INTO stock VALUES (%s)", [np.int64(1)])
        cursor.executemany("INSERT INTO stock VALUES (%s)", [[np.int64(2)], [np.int64(3)]])

        assert cursor.execute("SELECT n FROM stock ORDER BY n").fetchall() == [(1,), (2,), (3,)]
