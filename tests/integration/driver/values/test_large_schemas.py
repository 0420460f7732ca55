"""Generated SQL stays within SQLite's limits for schemas with many tables, columns or foreign keys."""

from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

import apsw
import pytest

import pyrqlite
from pyrqlite.admin import check, verify
from tests.support.replica_sites import Site, from_replica
from tests.support.servers import ClusterFactory, RunningServer

pytestmark = pytest.mark.slow


def repeat(template: str, count: int = 1000, separator: str = ", ") -> str:
    return separator.join(template.format(n=n) for n in range(count))


class Workload(NamedTuple):
    """A schema that has a table named `item`, and statements that can run repeatedly."""

    schema: str
    statements: Sequence[str]


COLUMNS, VALUES, OTHER_VALUES = repeat("c{n}"), repeat("'a{n}'"), repeat("'b{n}'")
WIDE_STATEMENTS = [
    "DELETE FROM item RETURNING c999",
    f"INSERT INTO item ({COLUMNS}) VALUES ({VALUES}) RETURNING {COLUMNS}",
    f"REPLACE INTO item ({COLUMNS}) VALUES ({VALUES})",
    f"SELECT {COLUMNS} FROM item WHERE ({COLUMNS}) = ({VALUES})",
    f"INSERT INTO item ({COLUMNS}) SELECT {repeat('upper(c{n})')} FROM item LIMIT 1",
    f"UPDATE item SET {repeat('c{n} = c{n} || 1')}",
    f"UPDATE item SET ({COLUMNS}) = ({OTHER_VALUES}) FROM (SELECT 'A01' AS x) WHERE c0 = x",
    f"SELECT {COLUMNS} FROM item ORDER BY c0 LIMIT 5 FOR UPDATE",
]
WORKLOADS = {
    "tables": Workload(
        "CREATE TABLE item (id TEXT PRIMARY KEY);"
        + repeat("CREATE TABLE t{n} (id INTEGER PRIMARY KEY, name TEXT)", separator=";"),
        ["REPLACE INTO item VALUES ('a')", *(f"DELETE FROM t{n}" for n in range(1000))],
    ),
    "children": Workload(
        "CREATE TABLE item (id TEXT PRIMARY KEY);"
        + repeat(
            "CREATE TABLE t{n} (id INTEGER PRIMARY KEY,"
            " item TEXT REFERENCES item ON DELETE CASCADE ON UPDATE CASCADE)",
            300,
            ";",
        ),
        [
            "REPLACE INTO item VALUES ('a'), ('b')",
            "REPLACE INTO t299 VALUES (1, 'a'), (2, 'b')",
            "UPDATE item SET id = 'c' WHERE id = 'a'",
            "SELECT * FROM t299",
            "DELETE FROM item WHERE id = 'c' RETURNING id",
            repeat("SELECT * FROM t{n}", 300, " UNION ALL "),
        ],
    ),
    "columns": Workload(
        f"CREATE TABLE item ({repeat('c{n} TEXT')}, day DATE DEFAULT '2020-01-02')", WIDE_STATEMENTS
    ),
    "unique": Workload(
        f"CREATE TABLE item ({repeat('c{n} TEXT NOT NULL DEFAULT 0')}, size AS (length(c0)),"
        f" UNIQUE (size, {COLUMNS}))",
        WIDE_STATEMENTS[:3],
    ),
}
each_workload = pytest.mark.parametrize("workload", WORKLOADS.values(), ids=WORKLOADS)


def compare_with_sqlite(url: str, folder: Path, workload: Workload) -> None:
    """Run the workload in each mode, and compare its results, the replica and the feed with SQLite."""
    with Site(url, folder) as site, closing(apsw.Connection("")) as oracle:
        oracle.pragma("foreign_keys", site.writer.execute("PRAGMA foreign_keys").fetchone()[0])
        oracle.execute(workload.schema)
        site.writer.executescript(f"BEGIN; {workload.schema}; COMMIT")

        def run(connection: pyrqlite.Connection, statements: Sequence[str]) -> None:
            for sql in statements:
                expected = oracle.execute(sql.removesuffix("FOR UPDATE")).fetchall()
                cursor = connection.execute(sql)
                assert sorted(cursor if cursor.description else []) == sorted(expected), sql[:50]
            connection.commit()

        run(site.connect(replica=None, autocommit=False), workload.statements)
        run(site.writer, [sql.removesuffix("FOR UPDATE") for sql in workload.statements[:10]])
        reader, _ = site.warm()
        snapshot = list(site.writer.changes(follow=False))
        run(site.connect(autocommit=False), workload.statements)
        changes = list(site.writer.changes(after=snapshot[-1].position, follow=False))

        rows = sorted(oracle.execute("SELECT * FROM item"))
        assert sorted(from_replica(reader, "SELECT * FROM item")) == rows
        for feed in (snapshot, changes):
            latest = {change.key: change.row for change in feed if change.table == "item"}
            assert sorted(tuple(row) for row in latest.values() if row) == rows
        assert not check(url).errors


@each_workload
def test_with_foreign_keys(fk_server: str, tmp_path: Path, workload: Workload) -> None:
    compare_with_sqlite(fk_server, tmp_path, workload)


@each_workload
def test_without_foreign_keys(server: RunningServer, tmp_path: Path, workload: Workload) -> None:
    compare_with_sqlite(server.url, tmp_path, workload)


@each_workload
def test_verify(cluster_factory: ClusterFactory, workload: Workload) -> None:
    url = cluster_factory().nodes[0].url
    with closing(pyrqlite.connect(url, autocommit=True)) as connection:
        script = ";".join(["BEGIN", workload.schema, *workload.statements[:2], "COMMIT"])
        connection.executescript(script)
    report = verify(url)
    assert len(report.compared) == 3
    assert report.equal, str(report)
