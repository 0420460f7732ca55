"""A file whose FTS5 index differs from its rows is refused, with advice that repairs it."""

from contextlib import closing
from pathlib import Path

import apsw
import pytest

from pyrqlite import ProgrammingError
from tests.support.clients import Connect, query
from tests.support.servers import RunningServer


def test_file_loads_after_a_rebuild(
    server: RunningServer, connect_autocommit: Connect, tmp_path: Path
) -> None:
    connection = connect_autocommit(server.url)
    path = tmp_path / "notes.db"
    with closing(apsw.Connection(str(path))) as file:
        file.execute("CREATE VIRTUAL TABLE note USING fts5(body)")
        file.execute("INSERT INTO note VALUES ('before')")
        file.execute("UPDATE note_content SET c0 = 'after'")

    with pytest.raises(ProgrammingError, match=r"does not match its rows.*VALUES \('rebuild'\)"):
        connection.admin.load(path)

    with closing(apsw.Connection(str(path))) as file:
        file.execute("INSERT INTO note(note) VALUES ('rebuild')")
    connection.admin.load(path)

    assert query(connection, "SELECT body FROM note('after')") == [("after",)]
