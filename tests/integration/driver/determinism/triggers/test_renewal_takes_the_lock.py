"""A transaction that begins by reading fails on a node whose file another program has locked."""

import json
from contextlib import closing

import pyrqlite
from pyrqlite._database.system_tables.stored_format import CHECK_FORMAT
from tests.support.plain_http import send_once
from tests.support.proxy import Proxy
from tests.support.servers import RunningServer

SCHEMA = [
    "CREATE TABLE event (name TEXT, at TEXT)",
    "CREATE TRIGGER stamp AFTER INSERT ON event BEGIN "
    "UPDATE event SET at = datetime('now') WHERE rowid = new.rowid; END",
]


def test_renewal_before_a_queued_write(server: RunningServer) -> None:
    # Another program has created the schema, so the version table is missing too.
    send_once(server.url, "POST", "/db/execute?noparse", json.dumps(SCHEMA).encode())

    with Proxy(server.url) as proxy, closing(pyrqlite.connect(proxy.url, autocommit=True)) as db:
        db.execute("INSERT INTO event (name) VALUES ('login')", queue=True)
        db.execute("INSERT INTO event (name) VALUES ('logout')", queue=True, wait=True)
        assert db.execute("SELECT count(at) FROM event").fetchall() == [(2,)]

    renewal = next(message for message in proxy.seen if b"DROP TRIGGER" in message.body)
    assert json.loads(renewal.body)[0] == CHECK_FORMAT
