"""API calls that are compared between `sqlite3` and the driver, with known differences."""

from tests.integration.driver.values.calls import conveniences, faults, parameters, results

from .model import CALLS, Call, Observed

__all__ = ["CALLS", "Call", "Observed", "conveniences", "faults", "parameters", "results"]
