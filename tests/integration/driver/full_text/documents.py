"""A schema with a sound loose index, and a way to see what enters the Raft log."""

import io
import json

from tests.support.meter import count_requests
from tests.support.sqlite_oracle import search_triggers

DOCUMENTS = f"""
CREATE TABLE doc (id INTEGER PRIMARY KEY, body TEXT, slug TEXT UNIQUE, rank);
CREATE TABLE log (value);
CREATE VIRTUAL TABLE search USING fts5(body, content=doc, content_rowid=id);
{search_triggers("doc", "search", "body", "id")}
INSERT INTO doc (body) VALUES ('green tea'), ('black tea leaves'), ('milk'), ('sugar'), ('lemon');
"""
TOTALS = "SELECT hex(block) FROM search_data WHERE id = 1"
RANKS = "SELECT rowid, round(rank, 9) FROM search('tea') ORDER BY rowid"


def one_by_one(connection, statements):
    for sql in statements:
        connection.execute(sql)


def by_transaction(connection, statements):
    with connection.transaction():
        one_by_one(connection, statements)


def by_script(connection, statements):
    connection.executescript(";".join(statements))


def by_file(connection, statements):
    connection.admin.load(io.BytesIO(";\n".join([*statements, ""]).encode()))


class Logged:
    """Records the SQL of a connection's requests to the Raft log."""

    def __init__(self, connection):
        self.requests = []
        count_requests(connection).before = self._record

    def _record(self, request):
        body = request.body
        if request.upload is not None:
            request.upload.begin()
            body = b"".join(iter(request.upload.read, b""))

        if request.path in ("/db/execute", "/db/request"):
            texts = (each if isinstance(each, str) else each[0] for each in json.loads(body))
            self.requests.append("\n".join(texts))

    @property
    def pads(self):
        """The number of pads in each request that has any."""
        counts = (text.count("SET block = iif(length(block)") for text in self.requests)
        return [count for count in counts if count]
