"""The initial snapshot follows the order of `tables`. By default, parent tables come first."""

import pytest

from tests.integration.driver.feed.consumer import Consumer, catch_up, resets_in
from tests.support.plain_http import execute_over_http


@pytest.fixture(autouse=True)
def tables(url: str, consumer: Consumer) -> None:
    for name, parent in ("aB", "bc", "cc", "de", "ed"):
        table = f"CREATE TABLE {name} (id INTEGER PRIMARY KEY, up REFERENCES {parent})"
        execute_over_http(url, table)
    execute_over_http(url, *(f"INSERT INTO {name} VALUES (1, NULL)" for name in "abcde"))
    consumer.connection.admin.track()


@pytest.mark.parametrize(("names", "order"), [(None, "cbaed"), (list("bAcb"), "bac")])
def test_with_a_crash_after_each_change(
    consumer: Consumer, names: list[str] | None, order: str
) -> None:
    consumer.names = names
    assert resets_in(change for _ in range(11) for change in consumer.read(1)) == list(order)


def test_changed_order_skips_no_table(url: str, consumer: Consumer) -> None:
    consumer.names = list("abcde")
    consumer.read(5)
    consumer.names = list("edcba")
    catch_up(url, consumer)


def test_dropping_a_table_skips_no_other_table(url: str, consumer: Consumer) -> None:
    consumer.read(7)
    execute_over_http(url, "DROP TABLE a")
    catch_up(url, consumer)


def test_adding_a_table_repeats_no_other_table(url: str, consumer: Consumer) -> None:
    consumer.read(7)
    execute_over_http(url, "CREATE TABLE aa (id INTEGER PRIMARY KEY)")
    assert resets_in(catch_up(url, consumer)) == ["d", "aa"]
