"""A load says what it has applied, even if the requests that follow the upload fail too."""

import io
import json
from collections.abc import Callable
from dataclasses import dataclass

import pytest

import pyrqlite
from pyrqlite._database.system_tables.stored_format import SET_FORMAT
from pyrqlite._transport.sans_io import Response, Transport
from tests.support.canned_nodes import attempts
from tests.support.clients import query
from tests.support.io_modes import replace_transport
from tests.support.meter import count_requests

FAILURE = {"results": [], "error": "disk I/O error"}
TAGS = (
    "INSERT INTO tag VALUES ('a');\nINSERT INTO tag VALUES ('old');\nINSERT INTO tag VALUES ('b');"
)


@dataclass
class Failing:
    """A transport that lets `fails(request, uploads so far)` choose the requests that fail."""

    inner: Transport
    fails: Callable
    uploads: int = 0

    def send(self, node, request):
        if self.fails(request, self.uploads):
            return Response(200, {}, json.dumps(FAILURE).encode(), node)
        if request.upload is not None:
            self.uploads += 1
        return self.inner.send(node, request)

    def close(self):
        self.inner.close()


@pytest.fixture
def db(server, connect_autocommit):
    connection = connect_autocommit(server.url, retry=attempts(1))
    connection.executescript("CREATE TABLE tag (name UNIQUE); INSERT INTO tag VALUES ('old')")
    return connection


def load_and_fail(db, script):
    """Return the error of a load after whose upload every request fails."""
    transport = Failing(None, lambda request, uploads: uploads > 0)

    def wrap(inner):
        transport.inner = inner
        return transport

    replace_transport(db, wrap)
    with pytest.raises(pyrqlite.IntegrityError) as caught:
        db.admin.load(io.BytesIO(script.encode()))

    transport.fails = lambda request, uploads: False
    return caught.value


def tags(db):
    return [name for (name,) in query(db, "SELECT name FROM tag ORDER BY name")]


@pytest.mark.parametrize(
    ("start", "outcome", "stored"),
    [
        ("INSERT OR FAIL", "FAIL keeps any rows", ["b", "old"]),
        ("INSERT INTO tag SELECT 'a'; INSERT", "before it were applied; later", ["a", "old"]),
    ],
)
def test_error_of_the_file_is_kept(db, start, outcome, stored):
    error = load_and_fail(db, f"{start} INTO tag VALUES ('b'), ('old')")

    assert outcome in str(error)
    assert "The write that follows a load failed too" in error.__notes__[0]
    assert tags(db) == stored


@pytest.mark.parametrize(
    ("script", "doubt"),
    [(TAGS, ", some of which may have been applied"), (f"BEGIN; {TAGS} COMMIT;", "")],
    ids=["autocommit", "transaction"],
)
def test_failed_search_for_the_line_gives_a_range(db, script, doubt):
    error = load_and_fail(db, script)

    assert f"in one of the statements up to line 3{doubt} (" in str(error)
    assert tags(db) == ["old"]


def test_cause_is_removed_before_the_search_for_the_line(db, server, connect_autocommit):
    other = connect_autocommit(server.url)
    uploads = []

    def delete_before_the_second_upload(request):
        if request.upload is not None:
            uploads.append(request)
            if len(uploads) == 2:
                other.execute("DELETE FROM tag")

    count_requests(db).before = delete_before_the_second_upload

    with pytest.raises(pyrqlite.IntegrityError, match=r"line 3: .* in an earlier attempt"):
        db.admin.load(io.BytesIO(TAGS.encode()))

    assert tags(db) == ["a", "b", "old"]


def test_load_succeeds_although_its_format_is_not_recorded(server, connect_autocommit, caplog):
    def sets_format(request, uploads):
        return (request.body or b"").endswith(f'"{SET_FORMAT}"]'.encode())

    connection = connect_autocommit(server.url, retry=attempts(1))
    replace_transport(connection, lambda inner: Failing(inner, sets_format))

    connection.admin.load(io.BytesIO(b"CREATE TABLE tag (name); INSERT INTO tag VALUES ('a')"))

    assert "may have an older format" in caplog.text
    assert tags(connection) == ["a"]
