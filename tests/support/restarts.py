"""A server whose restart is driven by the client's retries instead of a timer."""

from pathlib import Path

import tenacity

from pyrqlite._cluster.retry_policies import leader_retry
from rqlite_embedded import EmbeddedServer, Options
from tests.support.rqlited import free_port

NO_RETRY = tenacity.Retrying(stop=tenacity.stop_after_attempt(1))


class RestartingServer:
    """A server that, after `stop()`, restarts during the second backoff of the retry `policy`.

    `waits` counts the backoffs since the last `stop()`.
    """

    def __init__(self, directory: Path) -> None:
        self._server = EmbeddedServer(directory / "node", Options(port=free_port())).start()
        self.url = self._server.url
        self.waits = 0
        self.policy = leader_retry(10).copy(before_sleep=self._on_backoff)

    def _on_backoff(self, _: tenacity.RetryCallState) -> None:
        self.waits += 1
        if self.waits == 2:
            self._server.start()

    def stop(self) -> None:
        self.waits = 0
        self._server.stop()

    close = stop
