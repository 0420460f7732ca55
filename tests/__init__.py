"""The test suites. They use the binary from `make rqlited`, unless RQLITED_PATH is set."""

import os
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
DOWNLOADED_RQLITED = ROOT / ".cache" / "rqlited"

# This is not in conftest.py, because runners such as the model checker need it too.
if DOWNLOADED_RQLITED.exists():
    os.environ.setdefault("RQLITED_PATH", str(DOWNLOADED_RQLITED))
