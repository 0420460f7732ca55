"""Compare the outcomes reported to clients with the final database contents."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from math import inf
from typing import Any

from tests.cluster.failover.firewall.workload import ACCOUNTS, BALANCE, KEYS, Call
from tests.support.histories import Anomaly, Elements, check

Tables = Mapping[str, Sequence[Sequence[Any]]]


def anomalies(calls: Sequence[Call], tables: Tables) -> Iterator[str]:
    """Yield a description of each anomaly."""
    lists: dict[int, Elements] = dict.fromkeys(range(KEYS), ())
    lists |= {key: tuple(map(int, text.split())) for key, text in tables["list"]}
    for _, key, place, element in sorted(tables["item"], key=lambda row: row[2]):
        if place != len(lists[key]):
            yield f"wrong place: {element}"
        lists[key] += (element,)
    stored = Counter(element for elements in lists.values() for element in elements)
    booked = Counter(row[1] for row in tables["ledger"])
    applied = []
    for call in calls:
        copies = [stored[element] for _, element in call.appends]
        if call.kind in ("transfer", "insert"):
            copies.append(booked[call.number])
        yield from _of_call(call, copies)
        if call.outcome == "ok" or any(copies):
            applied.append(call)
    yield from _of_bank(calls, tables)
    yield from _of_order(applied, lists)


def _of_call(call: Call, copies: Sequence[int]) -> Iterator[str]:
    """Check one call. `copies` holds the number of times each of its writes was stored."""
    is_ok, is_refused = call.outcome == "ok", call.kind == "violate_constraint"
    found = {
        "applied twice": any(count > 1 for count in copies),
        "lost": is_ok and not all(copies),
        "applied though failed": call.outcome == "failed" and any(copies),
        "torn": any(copies) and not all(copies),
        "wrong rowcount": is_ok and any(count != 1 for count in call.rowcounts),
        "wrong total": is_ok and call.total not in (None, ACCOUNTS * BALANCE),
        "outcome of another": is_ok if is_refused else call.error == "IntegrityError",
    }
    return (f"{name}: {call}" for name, is_found in found.items() if is_found)


def _of_bank(calls: Sequence[Call], tables: Tables) -> Iterator[str]:
    balances, rowids = dict.fromkeys(range(ACCOUNTS), BALANCE), {}
    for rowid, number, payer, payee, amount in tables["ledger"]:
        balances[payer] -= amount
        balances[payee] += amount
        rowids[number] = rowid
    if sorted(balances.items()) != sorted(map(tuple, tables["account"])):
        yield "wrong balances: they do not follow from the ledger"
    for call in calls:
        if (call.kind, call.outcome) == ("insert", "ok") and call.rowid != rowids.get(call.number):
            yield f"wrong lastrowid: {call}"


def _of_order(applied: Sequence[Call], lists: Mapping[int, Elements]) -> Iterator[str]:
    """Check serializability, and that each process reads its own writes."""
    writers = {
        appended: call for call in applied if call.outcome == "ok" for _, appended in call.appends
    }
    history = []
    for call in applied:
        if call.reads or call.appends:
            # An infinite end time disables real-time ordering, because a deposed leader may lack
            # other processes' writes.
            history.append(replace(call, end=inf, committed=True))
        for key, seen, _ in call.reads:
            missed = (
                writers[appended] for appended in lists[key][len(seen) :] if appended in writers
            )
            if any(writer.machine == call.machine and writer.end < call.start for writer in missed):
                yield f"own write missing: {call}"
    try:
        check(history, lists)
    except Anomaly as anomaly:
        yield f"not serializable: {anomaly}"
