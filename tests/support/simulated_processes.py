"""Connections that behave as if other processes had opened them."""

from typing import Any


def as_process(number: int) -> dict[str, Any]:
    """Return the connection options for a simulated process. The test's own process is number 0.

    Connections with different numbers share no sockets, caches, reserved keys or lock queue. They
    still know of each other's last write. Connections to ":memory:" and "file:" are not separated.

    Most tests use this through a connection factory, as in `connect(process=1)`.
    """
    if number == 0:
        return {}

    # Any option that is part of `Options.shared_by` would do.
    return {"connect_timeout": 30.0 + number}
