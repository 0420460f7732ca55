"""Keep a `file:` database open between web requests.

Django closes its connections after each request, and opening a file starts a helper process, which
takes much longer than most requests. The extra connection ends after a pause, so that a developer
can still delete or replace the file while the site is running.
"""

import threading
from typing import Any

import pyrqlite

IDLE_SECONDS = 5.0

# For each target, the extra connection and the timer that closes it.
_kept: dict[str, tuple[pyrqlite.Connection, threading.Timer]] = {}


def keep_open(conn_params: dict[str, Any]) -> None:
    """Hold an extra connection to a file until IDLE_SECONDS have passed without another call."""
    connection = pyrqlite.connect(**conn_params, autocommit=True)
    timer = threading.Timer(IDLE_SECONDS, connection.close)
    timer.daemon = True
    timer.start()

    # If two threads replace the same entry, the other one's timer still closes its connection.
    earlier = _kept.get(conn_params["target"])
    _kept[conn_params["target"]] = (connection, timer)
    if earlier is not None:
        earlier_connection, earlier_timer = earlier
        earlier_timer.cancel()
        earlier_connection.close()
