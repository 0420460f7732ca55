"""Check a replay's differences against known.toml."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any


def check(
    mode: str, results: Mapping[str, Any], known: Sequence[Mapping[str, Any]]
) -> tuple[Counter[str], list[str]]:
    """Return totals by kind, and a message for each difference that is unlisted or has gone.

    `results` maps each replayed file to its number of statements and its differences.
    """
    listed = {
        (name, group["kind"]): group.get("counts_as", group["kind"])
        for group in known
        for name in (*group.get("all", ()), *group.get(mode, ()))
        if name.partition("/")[0] in results
    }
    totals, problems, found = Counter(files=len(results)), [], set()
    for file, (statements, differences) in results.items():
        totals["statements"] += statements
        for kind, test, detail in differences:
            found.add(key := (f"{file}/{test}", kind))
            totals[listed.get(key, kind)] += 1
            if key not in listed and kind != "not comparable":
                problems.append(f"Not listed: {key[0]} ({mode}, {kind})\n{detail}")
    problems += [f"Gone: {name} ({mode}, {kind})" for name, kind in sorted(listed.keys() - found)]
    return totals, problems
