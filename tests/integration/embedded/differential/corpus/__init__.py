"""All cases of the differential suite, by subject."""

from importlib import import_module

# The modules, in the order of recorded.json.
_SUBJECTS = (
    *("http", "bodies", "parameters", "values", "results", "transactions", "scripts"),
    *("levels", "queue", "backup", "nodes", "rewriting", "auth"),
)
CASES = tuple(case for name in _SUBJECTS for case in import_module(f"{__name__}.{name}").CASES)
