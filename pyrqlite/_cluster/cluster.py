"""The state that all connections to a cluster share: nodes, leader, credentials, sockets and retry policies.

Without it each new connection would have to find the leader and open sockets again, and each would run into a
dead node by itself. `Cluster` only holds this state; `failover.py` and `discovery.py` act on it.
"""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from pyrqlite import _monotonic
from pyrqlite._cluster.address_health import AddressHealth
from pyrqlite._cluster.credentials import Credentials
from pyrqlite._cluster.dns_pinning import PinnedAddresses, Pins
from pyrqlite._cluster.leader_probe import Probe
from pyrqlite._cluster.node_pool import NodePool
from pyrqlite._cluster.retry_policies import LEADER_WAIT_SECONDS, exactly_once_retry, leader_retry
from pyrqlite._cluster.single_flight import SingleFlight
from pyrqlite._fork_safety import cached_property, with_lock
from pyrqlite._transport import Transport, TransportOptions
from pyrqlite._transport.dns import has_name
from pyrqlite._transport.sans_io import RequestKind
from pyrqlite.node import Node, node_from_url
from pyrqlite.options import UNLIMITED_REDIRECTS, Options
from pyrqlite.selectors import Nearest, make_selector

if TYPE_CHECKING:
    import tenacity

USER_AGENT = "pyrqlite/3"
# Short-lived connections never update the list of nodes, others once a minute at most.
_FIRST_UPDATE_SECONDS = 1.0
_UPDATE_SECONDS = 60.0
_SEARCH_SECONDS = 5.0


class Cluster:
    """The known nodes, the transport to them, and the searches that are running. Shared by threads.

    `search` is the leader search of failed requests, `watch` that of watchdogs, and `update` the refresh of the
    list of nodes. `on_move` is called when the user's host names turn out to lead to another cluster.
    """

    _lock: Any
    # The blocking transport, after `open_transport`. Event loops have their own.
    transport: Transport

    def __init__(self, options: Options, on_move: Callable[[], None] = lambda: None) -> None:
        selector = make_selector(options.read_from)
        self.nodes = NodePool(options.nodes(), selector)
        self.discovery = options.discovery and not options.is_embedded
        self._translate = options.translate_address
        self.has_own_addresses = self._translate is not None
        # Latencies are measured only if the selector uses them.
        self._compares = isinstance(selector, Nearest) and len(self.nodes.seeds) > 1
        self.search: SingleFlight[Probe] = SingleFlight(_SEARCH_SECONDS)
        self.watch: SingleFlight[Probe] = SingleFlight(_SEARCH_SECONDS)
        self.health = defaultdict[Node, AddressHealth](AddressHealth)
        self.update: SingleFlight[None] = SingleFlight(_SEARCH_SECONDS)
        self.next_update = float("inf")
        if self.discovery or self._compares:
            self.next_update = _monotonic.now() + _FIRST_UPDATE_SECONDS
        self.max_redirects = (
            None if options.max_redirects == UNLIMITED_REDIRECTS else options.max_redirects
        )
        # When an attempt to send a request has last failed, by perf_counter(). Redirects do not count.
        self.failed_at = float("-inf")
        self.has_custom_retry = options.retry is not None
        self.log_values = options.log_values
        self.transport_options = _transport_options(options)
        self.credentials = Credentials(options, self.transport_options)
        self._options = options
        self.connect_timeout = options.connect_timeout
        # None if the user has named no host that can move. A session of the user opens its sockets itself.
        is_followed = options.session is None and any(map(has_name, self.nodes.seeds))
        self.names = (
            PinnedAddresses(self.nodes, self.connect_timeout, self.move) if is_followed else None
        )
        self._on_move = on_move
        with_lock(self)

    def current_names(self) -> PinnedAddresses | None:
        """Return `names`. If another thread is in `move`, wait for it and return the new object."""
        with self._lock:
            return self.names

    def move(self, old: PinnedAddresses, pins: Pins) -> None:
        """Switch to the cluster at the addresses `pins`, and forget the nodes and leader of the `old` one."""
        with self._lock:
            if old.has_moved:
                return
            old.has_moved = True
            self.nodes = NodePool(self.nodes.seeds, make_selector(self._options.read_from))
            self.search, self.watch = SingleFlight(_SEARCH_SECONDS), SingleFlight(_SEARCH_SECONDS)
            self.health.clear()
            self.update_soon()
            self._on_move()
            self.names = PinnedAddresses(self.nodes, self.connect_timeout, self.move, pins)

    @cached_property
    def retry(self) -> tenacity.Retrying:
        """The retry policy for requests that find no leader, or reach no node."""
        return self._options.retry or leader_retry()

    @cached_property
    def once(self) -> tenacity.Retrying:
        """The retry policy for writes with an idempotency key whose response was lost."""
        return self._options.exactly_once_retry or exactly_once_retry()

    def begin_restart_wait(self, failed_at: float) -> bool:
        """Return whether the default policy waits for a call that reached no node at this monotonic time.

        An address that has never responded is probably wrong. Once an outage has outlasted one full wait, calls
        fail at once until a node responds, so that they do not block all workers of the application.
        """
        nodes = self.nodes
        nodes.restart_deadline = min(nodes.restart_deadline, failed_at + LEADER_WAIT_SECONDS)
        return failed_at < nodes.restart_deadline and not self._options.is_embedded

    def is_update_due(self, kind: RequestKind) -> bool:
        """Return whether the caller has to update the list of nodes now. Only one thread at a time gets True."""
        now = _monotonic.now()
        if now < self.next_update or not (self.discovery or not kind.needs_leader):
            return False
        self.next_update = now + _UPDATE_SECONDS
        return True

    def update_soon(self) -> None:
        """Have one of the next requests update the list of nodes, since one of them has failed."""
        if self.next_update != float("inf"):
            self.next_update = min(self.next_update, _monotonic.now() + _FIRST_UPDATE_SECONDS)

    def node_at(self, url: str) -> Node | None:
        """Return the node at a URL that another node names; None if the user's `translate_address` leaves it out.

        Raises ValueError if the URL is not an address, or if the credentials would be sent without TLS.
        """
        node = node_from_url(url)
        if self._translate is not None:
            translated = self._translate(str(node))
            if translated is None:
                return None
            node = node_from_url(translated)
        if node.scheme != "https" and self.nodes.seeds[0].scheme == "https":
            raise ValueError(
                f"{node} is not https, as the nodes are that you named: "
                "give that node a certificate, or use translate_address"
            )
        return node

    def open_transport(self) -> Transport:
        """Return `transport`, which the first call opens."""
        with self._lock:
            if not hasattr(self, "transport"):
                self.transport = _transport(self._options, self.transport_options)
            return self.transport

    def close(self) -> None:
        """Close the blocking transport."""
        if hasattr(self, "transport"):
            self.transport.close()


def _transport_options(options: Options) -> TransportOptions:
    return TransportOptions(
        headers={"User-Agent": USER_AGENT, "Content-Type": "application/json"},
        connect_timeout=options.connect_timeout,
        ca_cert=os.fspath(options.ca_cert) if options.ca_cert else None,
        client_cert=os.fspath(options.client_cert) if options.client_cert else None,
        client_key=os.fspath(options.client_key) if options.client_key else None,
        insecure=options.insecure,
        ssl_context=options.ssl_context,
    )


def _transport(options: Options, shared: TransportOptions) -> Transport:
    if options.is_embedded:
        from pyrqlite._transport.embedded import EmbeddedTransport

        path, settings = options.embedded_path, options.embedded or {}
        return EmbeddedTransport(shared, path, settings)
    if options.session is not None:
        from pyrqlite._transport.requests_session import RequestsTransport

        return RequestsTransport(shared, options.session)
    from pyrqlite._transport.blocking import BlockingTransport

    return BlockingTransport(shared)
