"""SQLite allows NULL in most primary keys. The feed never delivers two rows under one key."""

import pytest

from pyrqlite import NotSupportedError
from pyrqlite._feed import log_reader
from tests.integration.driver.feed.consumer import Consumer, begin, catch_up
from tests.support.plain_http import execute_over_http

TABLE = "CREATE TABLE t (shop TEXT COLLATE NOCASE, code, name, PRIMARY KEY (shop, code))"
DISTINCT = "INSERT INTO t VALUES ('a', NULL, 1), ('b', NULL, 2), (NULL, NULL, 3), ('a', 1, 4)"


@pytest.fixture(autouse=True)
def _short_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_reader, "PAGE_ROWS", 2)


def test_distinct_keys_may_contain_null(url: str, consumer: Consumer) -> None:
    begin(url, consumer, TABLE, DISTINCT)
    execute_over_http(url, "UPDATE t SET name = -name", "DELETE FROM t WHERE shop = 'b'")
    catch_up(url, consumer)
    assert len(consumer.tables["t"]) == 3


@pytest.mark.parametrize("shop", ["'a'", "'A'", "NULL"])
@pytest.mark.parametrize("is_in_snapshot", [True, False], ids=["snapshot", "log"])
def test_shared_key_stops_the_feed_until_it_is_corrected(
    url: str, consumer: Consumer, shop: str, is_in_snapshot: bool
) -> None:
    begin(url, consumer, TABLE, DISTINCT)
    execute_over_http(url, f"INSERT INTO t VALUES ({shop}, NULL, 5)")
    if is_in_snapshot:
        consumer = Consumer(consumer.connection)
    with pytest.raises(NotSupportedError, match="rows of t have the same primary key"):
        consumer.read()

    execute_over_http(url, "UPDATE t SET code = 2 WHERE name = 5")
    catch_up(url, consumer)
    assert len(consumer.tables["t"]) == 5
