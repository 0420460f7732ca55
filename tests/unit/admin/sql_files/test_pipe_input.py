"""Standard input is read in parts, but a dump stays whole or is refused."""

import math
import os
import queue
import sys

import pytest

from pyrqlite import ProgrammingError
from pyrqlite.admin._sql_files import pipe_input
from pyrqlite.admin._sql_files.pipe_input import input_parts
from pyrqlite.admin._sql_files.script_reader import read_commands

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="a pipe is seekable on Windows")

TABLE = b"CREATE TABLE note (a);\n"
ROW = b"INSERT INTO note VALUES (1);\n"
DUMP = TABLE + ROW * 300


@pytest.fixture
def read_pipe(monkeypatch):
    """Return the number of commands in each part of a pipe whose writer never pauses."""
    monkeypatch.setattr(pipe_input, "_WAIT", 1000)
    monkeypatch.setattr(pipe_input, "_HEAD_BYTES", 4000)

    def read(content, max_bytes):
        reading, writing = os.pipe()
        os.write(writing, content)
        os.close(writing)
        with open(reading) as pipe:
            monkeypatch.setattr(sys, "stdin", pipe)
            return [len(list(part)) for part in input_parts(max_bytes)]

    return read


@pytest.mark.parametrize("max_bytes", [len(DUMP), math.inf])
def test_dump_within_the_limit_is_one_part(read_pipe, max_bytes):
    assert read_pipe(DUMP, max_bytes) == [301]


def test_other_input_is_split_at_the_limit(read_pipe):
    assert read_pipe(ROW * 500, 27 * 200 - 1) == [200, 200, 100]


def test_only_the_first_part_can_be_refused_as_a_dump(read_pipe):
    assert sum(read_pipe(ROW * 200 + DUMP, 27 * 200 - 1)) == 501


def test_input_ends_at_quit(read_pipe):
    assert read_pipe(ROW + b".quit\n" + ROW, math.inf) == [1]


def test_redirected_dump_is_refused_by_its_size(tmp_path, monkeypatch):
    (tmp_path / "dump.sql").write_bytes(DUMP)

    with open(tmp_path / "dump.sql") as file:
        monkeypatch.setattr(sys, "stdin", file)
        with pytest.raises(ProgrammingError, match=f"<stdin> has {len(DUMP):,} bytes"):
            input_parts(4000)


def test_read_error_is_not_the_end_of_the_input(monkeypatch):
    reading, writing = os.pipe()
    with open(reading), open(writing) as wrong_end:
        monkeypatch.setattr(sys, "stdin", wrong_end)
        with pytest.raises(OSError, match="Bad file descriptor"):
            [list(part) for part in input_parts(math.inf)]


def test_reading_ahead_stops_at_the_limit(tmp_path):
    content = ROW * 10_000
    (tmp_path / "rows.sql").write_bytes(content)

    with open(tmp_path / "rows.sql", "rb") as file:
        pipe = pipe_input._ReadAhead(file.fileno(), limit=1000)
        assert pipe.readall() == content

    assert pipe.size < len(content) / 2


class PausedWriter:
    """A queue of lines that outlasts every timeout, and records the timeouts."""

    def __init__(self):
        self.timeouts = []

    def get(self, timeout=None):
        self.timeouts.append(timeout)
        if timeout is not None:
            raise queue.Empty
        return ROW


@pytest.mark.parametrize(
    ("arrived", "timeout"),
    [
        (b"", None),
        (b"BEGIN;" + TABLE + ROW, None),
        (b"BEGIN;" + TABLE + b"COMMIT;", pipe_input._WAIT),
        (b"BEGIN;" + ROW, pipe_input._WAIT),
        (b"BEGIN;" + TABLE + b"SELECT 1;" + ROW, pipe_input._WAIT_AFTER_QUERY),
    ],
)
def test_pause_ends_a_part_unless_it_is_inside_a_dump(arrived, timeout):
    part = pipe_input._Part()
    part.add(list(read_commands([arrived], "pipe")))
    writer = PausedWriter()

    line = part.wait_for(writer)

    assert writer.timeouts == [timeout]
    assert line == (ROW if timeout is None else None)
