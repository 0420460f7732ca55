"""A new data directory survives a power loss."""

import os
import sys
from pathlib import Path

import pytest

from rqlite_embedded import EmbeddedServer


@pytest.mark.skipif(sys.platform == "win32", reason="Windows cannot open a directory")
def test_parent_of_each_new_directory_is_synced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced = set()
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced.add(os.fstat(descriptor).st_ino))
    directory = tmp_path / "var" / "lib" / "data"

    with EmbeddedServer(directory):
        pass

    assert synced >= {parent.stat().st_ino for parent in directory.parents[:3]}
    assert tmp_path.parent.stat().st_ino not in synced
