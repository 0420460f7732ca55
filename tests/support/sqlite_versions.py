"""Helpers for comparing results across SQLite versions."""

from __future__ import annotations

import sys
from importlib.machinery import PathFinder
from importlib.util import module_from_spec
from pathlib import Path
from types import ModuleType
from unittest import mock

# The storage class of these values in a numeric column depends on the SQLite version.
STORED_ANEW = (-0.0, -(2.0**63))


def load_apsw(folder: Path) -> ModuleType:
    """Load a second apsw. The driver keeps the installed one."""
    spec = PathFinder.find_spec("apsw", [str(folder)])
    if spec is None or spec.loader is None:
        raise SystemExit(f"with this Python, run: pip install --target {folder} apsw==VERSION")
    with mock.patch.dict(sys.modules):
        module = module_from_spec(spec)
        spec.loader.exec_module(module)
    return module
