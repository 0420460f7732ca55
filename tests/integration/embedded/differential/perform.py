"""Run differential test cases against a server."""

from contextlib import ExitStack
from pathlib import Path

from rqlite_embedded import EmbeddedServer, Options
from tests.support.plain_http import PlainClient, PlainResponse
from tests.support.rqlited import running_node, wait_until, write_users
from tests.support.servers import empty_database

from .model import PROFILES, Case, Step
from .responses import NormalizedResponse, normalize


class Targets(ExitStack):
    """One server for each profile, started on first use and stopped on exit.

    Args:
        binary: The rqlited executable, or None for embedded servers.
    """

    def __init__(self, directory: Path, binary: Path | None = None) -> None:
        super().__init__()
        self._directory = directory
        self._binary = binary
        self._clients: dict[str, PlainClient] = {}

    def perform(self, case: Case) -> list[NormalizedResponse]:
        """Run a case on an empty database, and return the responses to its non-setup steps."""
        # Loading a database also resets the server's connection state.
        last = self.send(Step("POST", "/db/load", empty_database(), setup=True), case.profile)
        responses = []
        for step in case.steps:
            if step.load_response:
                step = step.replace(body=last.body)
            last = self.send(step, case.profile)
            if not step.setup:
                responses.append(normalize(step, last, self._clients[case.profile].url))
        return responses

    def send(self, step: Step, profile: str = "plain") -> PlainResponse:
        """Send a step's request. Assert that a setup request succeeds."""
        if profile not in self._clients:
            self._clients[profile] = self.enter_context(PlainClient(self._start(profile)))

        headers = dict(step.headers)
        if step.setup and (admin := PROFILES[profile].admin):
            headers["Authorization"] = admin.authorization

        def attempt() -> PlainResponse | None:
            response = self._clients[profile].send(step.method, step.target, step.body, headers)
            return response if step.until.encode() in response.body else None

        response = wait_until(attempt, what=f"{step.until!r} comes from {step.target}", seconds=5)
        if step.setup:
            shown = f"{step.method} {step.target}: {response.status} {response.body[:500]!r}"
            assert response.status == 200, shown
            document = response.json
            assert all("error" not in part for part in (document, *document["results"])), shown
        return response

    def _start(self, profile: str) -> str:
        options, directory = PROFILES[profile], self._directory / profile
        if self._binary is not None:
            return self.enter_context(running_node(self._binary, directory, options)).url

        same_options = Options(
            node_id="127.0.0.1:4002",  # rqlited's node ID defaults to its Raft address
            raft_addr="127.0.0.1:4002",
            fk=options.foreign_keys,
            auth=str(write_users(options.users, directory)) if options.users else "",
            allow_origin=options.extra[1] if "-http-allow-origin" in options.extra else "",
        )
        return self.enter_context(EmbeddedServer(None, same_options)).url
