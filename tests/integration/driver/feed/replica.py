"""Compare a replica with the server's database file."""

from contextlib import closing
from pathlib import Path

import apsw

import pyrqlite
from pyrqlite import quote_name
from pyrqlite._plan.binding.system_table_names import POSITION
from tests.integration.driver.feed.consumer import assert_same_rows, open_serialized, user_tables
from tests.support.clients import query
from tests.support.replica_sites import replica_of
from tests.support.rqlited import wait_until


class Replica:
    """A connection that reads from the replica at `path`."""

    def __init__(self, url: str, path: Path) -> None:
        self.path = path
        self.connection = pyrqlite.connect(url, autocommit=True, replica=path)
        # The numbers of the downloads that were compared.
        self.downloads: set[int] = set()

    def close(self) -> None:
        self.connection.close()

    def check(self, server_file: bytes) -> None:
        """Assert that reads match `server_file` immediately, and that the replica catches up."""
        with open_serialized(server_file) as server:
            queries = [f"SELECT * FROM {quote_name(name)}" for name in user_tables(server)]
            reads = {sql: server.execute(sql).fetchall() for sql in queries}
            expected = _content(server)
        state = replica_of(self.connection)

        def is_served_by_replica() -> bool:
            before = state.reader.hits
            for sql, rows in reads.items():
                assert_same_rows(query(self.connection, sql), rows, sql)
            return state.reader.hits - before == len(reads)

        wait_until(is_served_by_replica, what="the replica answers")
        with closing(apsw.Connection(str(self.path), apsw.SQLITE_OPEN_READONLY)) as file:
            file.set_busy_timeout(10_000)
            with file:
                assert_same_rows(_content(file), expected, "the replica")
                self.downloads.add(file.execute(f"SELECT download FROM {POSITION}").get)


def _content(database: apsw.Connection) -> list[object]:
    """Return the definitions, integrity check results, rowids and rows of all user tables."""
    rows: list[object] = []
    for name in user_tables(database):
        defined = "SELECT sql FROM sqlite_schema WHERE tbl_name = ? AND type != 'trigger'"
        has_rowid = not database.execute("SELECT wr FROM pragma_table_list(?)", (name,)).get
        rows += database.execute(defined, (name,))
        rows += database.execute("SELECT * FROM pragma_integrity_check(?)", (name,))
        rows += database.execute(
            f"SELECT ?, {'_rowid_, ' * has_rowid}* FROM {quote_name(name)}", (name,)
        )
    return rows
