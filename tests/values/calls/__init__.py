"""Calls that `sqlite3` and this driver answer alike, or otherwise for a reason."""

from __future__ import annotations

from tests.values.calls import conveniences, faults, parameters, results
from tests.values.calls.model import CALLS, Call, Observed

__all__ = ["CALLS", "Call", "Observed", "conveniences", "faults", "parameters", "results"]
