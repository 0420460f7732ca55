"""Nothing that is known to be outdated outlives an expiry of the schema cache."""

import pytest

from pyrqlite._database.state.schema_cache import SchemaCache
from pyrqlite._runtime import cache_clock
from pyrqlite._sql.planner_statistics import Statistics
from tests.support.canned_nodes import LocalNode
from tests.support.fake_clock import FakeClock


@pytest.fixture
def cache(fake_clock: FakeClock) -> SchemaCache:
    """A cache after a load."""
    loaded = SchemaCache()
    loaded.put(LocalNode("CREATE TABLE a (n)", "CREATE TABLE b (n)").schema(), 7)
    loaded.settings_until = loaded.expires_at
    return loaded


def test_confirmation_does_not_undo_an_expiry(cache: SchemaCache) -> None:
    cache.mark_possibly_stale()
    cache.expire()  # by another thread, during the request
    cache.confirm(1, lambda: True)

    assert not cache.is_fresh()


def test_second_doubt_still_allows_a_confirmation(cache: SchemaCache) -> None:
    cache.mark_possibly_stale()
    cache.mark_possibly_stale()
    assert not cache.is_fresh()

    cache.confirm(1, lambda: True)
    assert cache.is_fresh()


def test_no_read_uses_an_expired_schema(cache: SchemaCache) -> None:
    cache.expire()

    assert cache.begin_spare_read() == 0
    assert cache.at_node_until <= cache_clock.now()


def test_load_renews_the_spare_reads(cache: SchemaCache) -> None:
    assert cache.begin_spare_read()
    assert not cache.begin_spare_read()  # a concurrent read

    cache.put(cache.schema)

    assert not cache.has_skipped_load
    assert cache.begin_spare_read()


def test_follower_with_another_version_is_checked_once_per_schema(cache: SchemaCache) -> None:
    def causes_a_check() -> bool:
        cache.record_other_version(99)
        is_due = not cache.is_fresh()
        cache.confirm(1, lambda: True)
        return is_due

    assert causes_a_check()
    assert not causes_a_check()

    cache.put(LocalNode().schema())
    assert causes_a_check()


@pytest.mark.parametrize("event", ["expiry", "doubt", "load", "a minute"])
def test_series_of_drops_ends(cache: SchemaCache, fake_clock: FakeClock, event: str) -> None:
    cache.expire()
    cache.record_drop(cache.schema, "a")
    assert "a" not in cache.after_drops().tables

    events = {
        "expiry": cache.expire,
        "doubt": cache.mark_possibly_stale,
        "load": lambda: cache.put(cache.schema),
        "a minute": lambda: fake_clock.advance(60),
    }
    events[event]()

    assert cache.after_drops() is None


def test_only_the_first_load_after_ddl_skips_the_quorum(cache: SchemaCache) -> None:
    cache.record_own_ddl()
    assert [cache.begin_load(), cache.begin_load()] == [True, False]


def test_replaced_schema_does_not_get_the_time_of_its_successor(cache: SchemaCache) -> None:
    old = cache.schema
    cache.put(LocalNode().schema(), 9)

    assert (cache.time_of(old), cache.time_of(cache.schema)) == (0, 9)


def test_statistics_in_doubt_are_not_adopted(cache: SchemaCache) -> None:
    cache.undone_statistics = Statistics()
    cache.doubt_statistics()

    assert cache.undone_statistics is None
