"""Helpers for comparing results across SQLite versions."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.machinery import PathFinder
from importlib.util import module_from_spec
from pathlib import Path
from types import ModuleType
from unittest import mock

# The storage class of these values in a numeric column depends on the SQLite version.
STORED_ANEW = (-0.0, -(2.0**63))
_SERVE = """
import sys, apsw, rqlite_embedded
with rqlite_embedded.EmbeddedServer(sys.argv[1]) as server:
    print(server.url, apsw.__file__, flush=True)
    sys.stdin.read()
"""


def load_apsw(folder: Path) -> ModuleType:
    """Load a second apsw. The driver keeps the installed one."""
    spec = PathFinder.find_spec("apsw", [str(folder)])
    if spec is None or spec.loader is None:
        raise SystemExit(f"with this Python, run: pip install --target {folder} apsw==VERSION")
    with mock.patch.dict(sys.modules):
        module = module_from_spec(spec)
        spec.loader.exec_module(module)
    return module


@contextmanager
def embedded_process(apsw_folder: Path, data_folder: Path) -> Iterator[str]:
    """Run the embedded server with another apsw, in a process of its own, and yield its URL."""
    with subprocess.Popen(
        [sys.executable, "-c", _SERVE, data_folder],
        env={**os.environ, "PYTHONPATH": str(apsw_folder.resolve())},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        assert process.stdout is not None
        url, _, apsw_file = process.stdout.readline().strip().partition(" ")
        assert Path(apsw_file).is_relative_to(apsw_folder.resolve()), apsw_file
        try:
            yield url
        finally:
            process.kill()
