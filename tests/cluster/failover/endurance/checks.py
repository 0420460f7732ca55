"""Invariant checks. Each prints its statistics and yields one message per violation."""

from collections import Counter
from collections.abc import Iterator, Sequence
from statistics import median

from tests.cluster.failover.endurance.bank import BALANCE
from tests.cluster.failover.endurance.clients import Page
from tests.cluster.failover.endurance.deployment import SITES, Deployment
from tests.cluster.failover.endurance.faults import WITHOUT_ERRORS

_WRONG_BALANCES = """
    SELECT count(*) FROM bank_account AS a WHERE balance != ?
        - (SELECT total(amount) FROM bank_transfer WHERE source_id = a.id)
        + (SELECT total(amount) FROM bank_transfer WHERE target_id = a.id)
"""
_MAX_GROWTH = 1.1
_MAX_SECONDS = 10.0


def check_pages(fault: str, pages: Sequence[Page]) -> Iterator[str]:
    """Check the responses and their latency during one fault."""
    for site in SITES:
        own = [page for page in pages if page.site == site]
        times = [page.seconds for page in own]
        errors = Counter(page.error.partition(":")[0] for page in own if page.error)
        print(
            f"    {site.name:10}{len(own):4} pages, median {median(times) * 1000:3.0f} ms",
            f"longest {max(times):4.1f} s",
            *(f"{count} {name}" for name, count in errors.items()),
            sep=", ",
        )
        if max(times) > _MAX_SECONDS:
            slowest = own[times.index(max(times))]
            yield f"{site.name}: a {slowest.name} took {slowest.seconds:.1f} s ({slowest.error or 'no error'})"
        yield from {
            f"{site.name}: {page.error}"
            for page in own
            if page.is_wrong or (page.error and fault in WITHOUT_ERRORS)
        }


def check_books(deployment: Deployment, pages: Sequence[Page]) -> Iterator[str]:
    """Compare the stored data with all outcomes reported to clients so far."""
    execute = deployment.connection.execute
    stored = Counter(token for (token,) in execute("SELECT token FROM bank_transfer"))
    acknowledged = {page.token for page in pages if page.is_committed}
    unknown = {page.token for page in pages if page.is_unknown}
    counts = {
        "lost": len(acknowledged - stored.keys()),
        "applied twice": stored.total() - len(stored),
        "refused but applied": len(stored.keys() - acknowledged - unknown),
        "wrong balances": execute(_WRONG_BALANCES, [BALANCE]).fetchone()[0],
    }
    print(
        f"    {len(acknowledged)} transfers acknowledged, {len(unknown)} unknown",
        *(f"{count} {name}" for name, count in counts.items()),
        sep=", ",
    )
    yield from (f"{count} {name}" for name, count in counts.items() if count)


def check_memory(megabytes: Sequence[float], warm_up: int) -> Iterator[str]:
    """Check that worker memory stops growing after the first `warm_up` faults fill the caches."""
    if len(megabytes) <= warm_up:
        print("Memory is not judged: that needs more than one round of faults.")
        return
    warm, last = max(megabytes[:warm_up]), megabytes[-1]
    print(f"The largest worker had {warm:.0f} MB in the first round, and {last:.0f} MB at the end.")
    if last > warm * _MAX_GROWTH:
        yield "the memory of the workers grows"
