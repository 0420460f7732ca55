"""`python -m tests.integration.embedded.kills`: repeatedly kill a busy server and count lost writes."""

import argparse
import signal
import tempfile
import threading
from http.client import HTTPException
from pathlib import Path

from tests.integration.embedded.processes import process
from tests.support.plain_http import PlainClient, send_once

WRITERS = 4
_TABLE = b'["CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY)"]'
# With sequential keys, the next run would reuse a lost key and hide the loss.
_INSERT = b'["INSERT INTO t VALUES (random())"]'


class Writer(threading.Thread):
    """A thread that inserts rows until the server stops."""

    def __init__(self, url: str, wanted: int) -> None:
        super().__init__()
        self.acknowledged: list[int] = []
        self.has_enough = threading.Event()
        self._url = url
        self._wanted = wanted

    def run(self) -> None:
        """Insert rows and record the acknowledged keys."""
        with PlainClient(self._url) as client:
            try:
                while True:
                    reply = client.send("POST", "/db/execute", _INSERT)
                    if reply.status == 503:  # the server is stopping and rejected the write
                        break
                    self.acknowledged.append(reply.json["results"][0]["last_insert_id"])
                    if len(self.acknowledged) == self._wanted:
                        self.has_enough.set()
            except OSError, HTTPException:
                pass
        self.has_enough.set()


def end_under_load(folder: Path, number: signal.Signals, wanted: int = 50) -> set[int]:
    """Start a server, signal it while clients write, and return the acknowledged keys."""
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


def stored_keys(folder: Path) -> set[int]:
    """Restart the server and return the stored keys."""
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
        lost = acknowledged - stored_keys(Path(name))
    print(f"{count} kills, {len(acknowledged)} acknowledged writes, {len(lost)} lost")


if __name__ == "__main__":
    main()
