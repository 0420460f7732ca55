"""A loop of saves needs a dry run for each row only beside the features that transaction-costs.md lists."""

import re
from collections.abc import Iterator
from contextlib import closing

import apsw
import pytest

import pyrqlite
from pyrqlite import events
from tests import ROOT
from tests.integration.driver.costs.schema_features import FAST, SLOW, TEXT, Feature
from tests.support.clients import query
from tests.support.meter import keys_off_is_slow
from tests.support.plain_http import post
from tests.support.sqlite_oracle import Mirrored

# The first dry runs may raise the fetch limits, so only the later iterations are measured.
EARLY = range(1, 7)
LATE = range(7, 10)
EXAMPLES = {name: feature for group in SLOW.values() for name, feature in group.items()}


@pytest.fixture
def both(url: str, calls: list[events.Call]) -> Iterator[Mirrored]:
    with (
        closing(pyrqlite.connect(url, autocommit=True)) as connection,
        closing(apsw.Connection(":memory:")) as plain,
    ):
        [(enforces_keys,)] = query(connection, "PRAGMA foreign_keys")
        plain.pragma("foreign_keys", enforces_keys)
        yield Mirrored(connection, plain, calls)


def create_save_and_delete(both: Mirrored, feature: Feature, numbers: range) -> None:
    key = "'k' || :id" if feature.key == TEXT else "NULL"
    statements = [
        f"INSERT INTO doc (id, title, n, owner) VALUES ({key}, 'new ' || :id, :id, :id)",
        *feature.after_save,
        "SELECT title, n FROM doc WHERE id = :id",
        "UPDATE doc SET title = :title WHERE id = :id",
        *feature.after_save,
        "DELETE FROM doc WHERE id = :other",
    ]

    for number in numbers:
        for sql in statements:
            both.run_in_order(
                sql, {"id": number, "title": f"saved {number}", "other": 100 + number}
            )


def late_dry_runs(url: str, both: Mirrored, feature: Feature) -> int:
    """Run a loop in one transaction, and return the dry runs of its last iterations."""
    # The driver would refuse to fill many rows from a random DEFAULT.
    post(url, "/db/execute?noparse&norwtime&norwrandom", [feature.script])
    both.plain.execute(feature.script)

    for sql in (feature.begin, *feature.first):
        both.run(sql)

    create_save_and_delete(both, feature, EARLY)
    early = both.dry_runs
    create_save_and_delete(both, feature, LATE)
    late = both.dry_runs - early

    for sql in (*feature.last, "COMMIT", "SELECT title, n FROM doc", "SELECT * FROM owner"):
        both.run(sql)
    return late


@keys_off_is_slow
@pytest.mark.parametrize("name", FAST)
def test_loop_needs_no_dry_runs(url: str, both: Mirrored, name: str) -> None:
    if "localtime" in FAST[name].script:
        noon = "SELECT time('12:00', 'local' || 'time')"
        if query(both.connection, noon) != both.plain.execute(noon).fetchall():
            pytest.skip("the node is in another time zone")

    assert late_dry_runs(url, both, FAST[name]) == 0


@keys_off_is_slow
@pytest.mark.parametrize("name", EXAMPLES)
def test_listed_feature_needs_dry_runs(url: str, both: Mirrored, name: str) -> None:
    feature = EXAMPLES[name]
    is_slow = both.plain.pragma("foreign_keys") or not feature.needs_foreign_keys

    assert (late_dry_runs(url, both, feature) >= len(LATE)) == is_slow


def test_slow_features_are_documented() -> None:
    page = (ROOT / "docs/transaction-costs.md").read_text(encoding="utf-8")
    section = page.partition("\n## Loops that need dry runs")[2].partition("\n#")[0]
    _heading, *documented = re.findall(r"^\| (.+) \| .+ \|$", section, re.MULTILINE)

    assert documented == list(SLOW)
