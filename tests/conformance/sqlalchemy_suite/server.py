"""Start the server for the SQLAlchemy and Alembic suites.

Two environment variables configure it:

- RQLITE_SUITE_SERVER: `embedded` (the default), `rqlited`, or a SQLAlchemy URL.
- RQLITE_SUITE_DRIVER: `pyrqlite` (the default) or `aiopyrqlite`.
"""

import contextlib
import os
from collections.abc import Iterator

from tests.support.own_servers import own_server
from tests.support.servers import dialect_url


@contextlib.contextmanager
def running_server() -> Iterator[str]:
    """Yield the configured server's SQLAlchemy URL, starting the server if necessary."""
    kind = os.environ.get("RQLITE_SUITE_SERVER", "embedded")
    driver = os.environ.get("RQLITE_SUITE_DRIVER", "pyrqlite")
    if "://" in kind:
        yield kind
    else:
        memory = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None  # faster than a disk
        with own_server(kind, parent=memory) as [node]:
            yield dialect_url(node.url, driver)
