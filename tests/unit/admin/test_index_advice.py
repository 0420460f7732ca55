"""`verify` does not advise wiping a node for an FTS5 index that only has other bytes."""

from collections import Counter

import pytest

from pyrqlite.admin._verify.report import ComparedNode, Report, TableReport

TABLES = ("post", "post_data", "search_config", "search_data", "search_docsize", "search_idx")


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("differing", "fewer_writes", "is_index"),
    [
        ({"search_data"}, [], True),
        ({"search_data", "search_idx"}, [], True),
        ({"search_data"}, ["2"], False),
        ({"search_data", "search_docsize"}, [], False),
        ({"post_data"}, [], False),
    ],
)
def test_advice(differing, fewer_writes, is_index) -> None:
    nodes = [ComparedNode(id, f"http://{id}", f"{id}:4002", id == "1", True) for id in "123"]
    tables = [TableReport(name) for name in TABLES]
    for table in tables:
        if table.name in differing:
            table.nodes["2"] = Counter(changed=1)

    text = str(Report(nodes, tables=tables, fewer_writes=fewer_writes))

    assert ("""INSERT INTO "search" ("search") VALUES ('rebuild')""" in text) == is_index
    assert ("pyrqlite remove" in text) != is_index
