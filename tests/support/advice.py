"""Related tables, a cascading writer and an operator's actions, for tests that follow advice."""

import shlex
import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pyrqlite
from pyrqlite._cli import main
from pyrqlite.admin import check
from tests.support.node_contents import rows, wait_for_replication
from tests.support.pages import assert_succeeds, section
from tests.support.rqlited import NodeOptions, RqlitedCluster, RqlitedNode
from tests.support.writers import Writer, create_table, wait_for_progress

LIBRARY = """
    CREATE TABLE author (id INTEGER PRIMARY KEY, name TEXT);
    CREATE INDEX author_name ON author (lower(name));
    CREATE TABLE book (
        id INTEGER PRIMARY KEY,
        author INTEGER REFERENCES author ON DELETE CASCADE ON UPDATE SET NULL
    );
    INSERT INTO author VALUES (1, 'ann'), (2, 'bob');
    INSERT INTO book VALUES (10, 1), (20, 2);
"""
BOOKS = [(10, 1), (20, 2)]
# With foreign keys on, this deletes the first book.
REPLACE_AUTHOR = "REPLACE INTO author VALUES (1, 'ann')"
_BASKETS = """
    CREATE TABLE basket (id INTEGER PRIMARY KEY);
    CREATE TABLE item (basket INTEGER REFERENCES basket ON DELETE CASCADE);
    CREATE TRIGGER next_basket AFTER INSERT ON visit BEGIN
        DELETE FROM basket;
        INSERT INTO basket VALUES (NEW.number);
        INSERT INTO item VALUES (NEW.number);
    END;
"""


def connect(cluster: RqlitedCluster, **options: Any) -> closing[pyrqlite.Connection]:
    url = "http://" + ",".join(cluster.hosts)
    return closing(pyrqlite.connect(url, autocommit=True, **options))


def run_command(command: str) -> None:
    """Run a `pyrqlite` command line, and assert that it succeeds."""
    program, *arguments = shlex.split(command)
    assert program == "pyrqlite"
    assert main(arguments) == 0, command


def remedy(cluster: RqlitedCluster, kind: str) -> str:
    """Return the advice of `pyrqlite check` for one kind of finding."""
    findings = check(cluster.leader().url, probes=False).findings
    [text] = [finding.remedy for finding in findings if finding.kind == kind]
    return text


def assert_rows(cluster: RqlitedCluster, query: str, expected: list[Any]) -> None:
    """Assert that every node's own database returns the expected rows."""
    wait_for_replication(cluster)
    found = [rows(node, query) for node in cluster.nodes]
    assert found == [expected] * len(cluster.nodes), found


def assert_library_is_intact(cluster: RqlitedCluster) -> None:
    assert_rows(cluster, "SELECT * FROM author", [(1, "ann"), (2, "bob")])
    assert_rows(cluster, "SELECT * FROM book", BOOKS)


def replace_node(cluster: RqlitedCluster, node: RqlitedNode) -> None:
    """Restart a follower with an empty data directory."""
    node.join = (cluster.leader().raft_address,)
    node.kill()
    shutil.rmtree(node.directory / "data")

    node.restart()
    cluster.wait_ready()


def restart_nodes(cluster: RqlitedCluster, options: NodeOptions, *, kill: bool) -> None:
    for node in cluster.nodes:
        if kill:
            node.kill()
        else:
            node.terminate()

        node.options = options
        node.restart()
        cluster.wait_ready()


def procedure() -> str:
    return section("recover.md", "Change the nodes' flags")


def change_flags(cluster: RqlitedCluster, options: NodeOptions, *, kill: bool) -> None:
    """Follow the manual's procedure for changing the nodes' flags."""
    text = procedure()
    for number, node in enumerate(cluster.nodes, 1):
        text = text.replace(f"http://10.0.0.{number}:4001", node.url)

    for line in text.splitlines():
        is_for_missing_node = "http://10.0.0." in line
        if line.startswith("pyrqlite ") and not is_for_missing_node:
            assert_succeeds(line)
        elif "Restart the nodes" in line:
            restart_nodes(cluster, options, kill=kill)


@contextmanager
def cascading_writer(cluster: RqlitedCluster, directory: Path) -> Iterator[None]:
    """Keep making writes that cascade, and check their rows on every node at the end."""
    with connect(cluster) as connection:
        create_table(connection, "visit")
        connection.executescript(_BASKETS)

        with Writer(cluster.leader().url, "visit", directory) as writer:
            wait_for_progress([writer], 2)
            yield
            wait_for_progress([writer], 2)
            writer.stop_and_check(connection)
            numbers = [(number,) for number in range(len(writer.writes()))]

    assert_rows(cluster, "SELECT number FROM visit ORDER BY number", numbers)
    assert_rows(cluster, "SELECT basket FROM item", numbers[-1:])
