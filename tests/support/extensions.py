"""Compile SQLite extensions for a test server."""

import shutil
import subprocess
from pathlib import Path

import pytest


def build_extension(code: str, folder: Path) -> Path:
    """Compile `code` into the empty directory `folder`, and return `folder`.

    Skips the test if there is no C compiler or the SQLite headers are missing.
    """
    source = folder.with_suffix(".c")
    source.write_text(code)
    compiler = shutil.which("cc")
    if compiler is None:
        pytest.skip("there is no C compiler")
    command = [compiler, "-shared", "-fPIC", str(source), "-o", str(folder / "some.so"), "-lm"]
    made = subprocess.run(command, check=False, capture_output=True, text=True)
    if "sqlite3ext.h" in made.stderr:
        pytest.skip("the SQLite headers are not installed")
    assert made.returncode == 0, made.stderr
    return folder
