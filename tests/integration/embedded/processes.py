"""Run the embedded server in a subprocess, and end it while clients write."""

import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.client import HTTPException
from pathlib import Path

from tests.support.plain_http import PlainClient, post
from tests.support.rqlited import wait_until
from tests.support.servers import embedded_process

WRITERS = 4
# With sequential keys, the next run would reuse a lost key and hide the loss.
_INSERT = b'["INSERT INTO t VALUES (random())"]'


def _insert_until_stopped(url: str, acknowledged: list[int]) -> None:
    with PlainClient(url) as client, suppress(OSError, HTTPException):
        # A server that is stopping rejects writes with 503.
        while (reply := client.send("POST", "/db/execute", _INSERT)).status != 503:
            acknowledged.append(reply.json["results"][0]["last_insert_id"])


def end_under_load(folder: Path, number: signal.Signals) -> set[int]:
    """Start a server, signal it while clients write, and return the acknowledged keys."""
    acknowledged: list[list[int]] = [[] for _ in range(WRITERS)]
    with ThreadPoolExecutor(WRITERS) as pool, embedded_process(folder) as (server, url):
        post(url, "/db/execute", ["CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY)"])
        writers = [pool.submit(_insert_until_stopped, url, keys) for keys in acknowledged]
        wait_until(lambda: min(map(len, acknowledged)) >= 50, what="all write", seconds=120)
        server.send_signal(number)
        for writer in writers:
            writer.result()
        server.wait()
    return set().union(*acknowledged)


def stored_keys(folder: Path) -> set[int]:
    """Restart the server and return the stored keys."""
    with embedded_process(folder) as (_, url):
        [result] = post(url, "/db/query", ["SELECT id FROM t"])["results"]
    return {key for (key,) in result["values"]}
