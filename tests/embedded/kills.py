"""`python -m tests.embedded.kills`: kill the server again and again under load, and look for lost writes."""

from __future__ import annotations

import argparse
import signal
import tempfile
import threading
from http.client import HTTPException
from pathlib import Path

from tests.embedded.processes import process
from tests.support.plain_http import PlainClient, send_once

WRITERS = 4
_TABLE = b'["CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY)"]'
# With keys that count up, the next run would write a lost key again and hide the loss.
_INSERT = b'["INSERT INTO t VALUES (random())"]'


class Writer(threading.Thread):
    """Writes until the server ends."""

    def __init__(self, url: str, wanted: int) -> None:
        super().__init__()
        self.acknowledged: list[int] = []
        self.has_enough = threading.Event()
        self._url = url
        self._wanted = wanted

    def run(self) -> None:
        """Note the key of each row that was acknowledged."""
        with PlainClient(self._url) as client:
            try:
                while True:
                    reply = client.send("POST", "/db/execute", _INSERT)
                    if reply.status == 503:  # it is stopping, and has not written the row
                        break
                    self.acknowledged.append(reply.json["results"][0]["last_insert_id"])
                    if len(self.acknowledged) == self._wanted:
                        self.has_enough.set()
            except (OSError, HTTPException):
                pass
        self.has_enough.set()


def end_under_load(folder: Path, number: signal.Signals, wanted: int = 50) -> set[int]:
    """Start a server, send it a signal while clients write, and return what was acknowledged."""
    with process(folder) as (server, url):
        send_once(url, "POST", "/db/execute", _TABLE)
        writers = [Writer(url, wanted) for _ in range(WRITERS)]
        for writer in writers:
            writer.start()
        for writer in writers:
            writer.has_enough.wait()
        server.send_signal(number)
        for writer in writers:
            writer.join()
        server.wait()
    assert all(len(writer.acknowledged) >= wanted for writer in writers)
    return {key for writer in writers for key in writer.acknowledged}


def stored(folder: Path) -> set[int]:
    """Return what is in the database."""
    with process(folder) as (_, url):
        reply = send_once(url, "POST", "/db/query", b'["SELECT id FROM t"]')
        return {row[0] for row in reply.json["results"][0]["values"]}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--count", type=int, default=100)
    count = parser.parse_args().count
    acknowledged: set[int] = set()
    with tempfile.TemporaryDirectory() as name:
        for _ in range(count):
            acknowledged |= end_under_load(Path(name), signal.SIGKILL)
        lost = acknowledged - stored(Path(name))
    print(f"{count} kills, {len(acknowledged)} acknowledged writes, {len(lost)} lost")


if __name__ == "__main__":
    main()
