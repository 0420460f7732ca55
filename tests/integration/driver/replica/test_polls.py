"""The requests that a replica needs to fetch another client's changes."""

import sqlite3
from contextlib import closing

import pytest

from tests.support.replica_sites import Site, from_replica

SCHEMA = """
CREATE TABLE page (site TEXT COLLATE NOCASE, path TEXT, body, PRIMARY KEY (site, path));
INSERT INTO page VALUES ('a', '/', 1), ('b', '/', 2), (NULL, '/', 3), (NULL, '/', 4), ('a', NULL, 5);
"""
PAGES = "SELECT rowid, * FROM page ORDER BY rowid"
EDIT = "UPDATE page SET body = body + 1 WHERE site = 'b';"
INSERT = """
WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {})
INSERT INTO page SELECT 'c', i, i FROM n
"""


@pytest.mark.parametrize(
    ("script", "requests"),
    [
        pytest.param(EDIT * 3, 1, id="repeated key"),
        pytest.param(EDIT + "DELETE FROM page WHERE site = 'b'", 1, id="deleted row"),
        pytest.param("UPDATE page SET site = 'B' WHERE site = 'b'", 1, id="equal key"),
        pytest.param("DELETE FROM page WHERE body = 3", 2, id="shared NULL key"),
        pytest.param("UPDATE page SET body = 6 WHERE path IS NULL", 2, id="partly NULL key"),
        pytest.param("UPDATE page SET body = zeroblob(50000) WHERE site = 'b'", 2, id="large row"),
        pytest.param(INSERT.format(150), 1, id="150 rows"),
        pytest.param(INSERT.format(1000), 2, id="1000 rows"),
    ],
)
def test_changes_to_a_busy_table(site: Site, script: str, requests: int) -> None:
    site.writer.executescript(SCHEMA)
    reader, sent = site.warm()
    site.without_driver(EDIT)
    for _ in range(3):  # the table still counts as busy after two empty polls
        from_replica(reader)
    site.without_driver(*filter(None, script.split(";")))
    sent.requests.clear()
    with closing(sqlite3.connect(":memory:")) as oracle:
        oracle.executescript(SCHEMA + EDIT + script)
        assert from_replica(reader, PAGES) == oracle.execute(PAGES).fetchall()
    assert sent.paths == ["/db/query"] * requests
