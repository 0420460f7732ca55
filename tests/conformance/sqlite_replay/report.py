"""Check a replay's differences against known.toml."""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any

# These kinds need no entry in the list, since each run establishes their reason.
_ONLY_COUNTED = {
    "not comparable",  # the result depends on the clock, on chance, or on an unspecified row order
    "server",  # rqlite gives the same result without the driver
    "other error",  # SQLite also rejects the statement, with another message
}


def check(
    mode: str, results: Mapping[str, Any], known: Sequence[Mapping[str, Any]]
) -> tuple[Counter[str], list[str]]:
    """Return totals by kind, and a message for each difference that is unlisted or has gone.

    `results` maps each replayed file to its number of statements and its differences.
    """
    listed = {
        (name, group["kind"]): group
        for group in known
        for name in (*group.get("all", ()), *group.get(mode, ()))
        if name.partition("/")[0] in results
    }
    totals, problems, found = Counter(files=len(results)), [], set()
    for file, (statements, differences) in results.items():
        totals["statements"] += statements
        for kind, test, detail in differences:
            found.add(key := (f"{file}/{test}", kind))
            totals[listed.get(key, {}).get("counts_as", kind)] += 1
            if key not in listed and kind not in _ONLY_COUNTED:
                problems.append(f"Not listed: {key[0]} ({mode}, {kind})\n{detail}")
    gone = sorted(key for key in listed.keys() - found if not listed[key].get("intermittent"))
    problems += [f"Gone: {name} ({mode}, {kind})" for name, kind in gone]
    return totals, problems
