"""A pytest plugin that starts a server for SQLAlchemy's tests and marks known failures.

Two environment variables configure the server:

- RQLITE_SUITE_SERVER: `embedded` (the default), `rqlited`, or a SQLAlchemy URL.
- RQLITE_SUITE_DRIVER: `pyrqlite` (the default) or `aiopyrqlite`.
"""

import contextlib
import os
import re
import warnings

import pytest

from tests.conformance.sqlalchemy_suite import known
from tests.support.known_differences import reason_for
from tests.support.servers import dialect_url, own_server
from tests.support.upstream_suites import record_queries, require_known_syntax

_servers = contextlib.ExitStack()


def start_server(stack: contextlib.ExitStack) -> str:
    """Return the configured server's SQLAlchemy URL. If necessary, run the server in `stack`."""
    kind = os.environ.get("RQLITE_SUITE_SERVER", "embedded")
    if "://" in kind:
        return kind

    memory = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None  # faster than a disk
    [node] = stack.enter_context(own_server(kind, parent=memory))
    return dialect_url(node.url, os.environ.get("RQLITE_SUITE_DRIVER", "pyrqlite"))


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    """Start one server per xdist worker, and pass its URL to SQLAlchemy's plugin."""
    require_known_syntax()
    record_queries()
    config.add_cleanup(_servers.close)
    config.option.dburi = [start_server(_servers)]


@pytest.hookimpl(trylast=True)
def pytest_sessionfinish() -> None:
    """Stop the server early, because an xdist worker may exit before cleanups run."""
    _servers.close()


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Mark known failures as skipped or expected to fail."""
    for item in items:
        parameters = item.callspec.params if hasattr(item, "callspec") else {}
        if any(parameters[name] is True for name in parameters if name.startswith("use_schema")):
            item.add_marker(pytest.mark.skip(reason="there is no ATTACH, so no second schema"))

        name = re.sub(r"_(rqlite|sqlite)\+[^:]*", "", item.nodeid, count=1)
        function = name.partition("[")[0]
        if reason := reason_for(function, known.SKIPPED):
            item.add_marker(pytest.mark.skip(reason=reason))
        if reason := reason_for(name, known.FAILING) or reason_for(function, known.FAILING):
            item.add_marker(pytest.mark.xfail(reason=reason, strict=True))


def pytest_collection_finish() -> None:
    """Ignore the standard library's connections that SQLAlchemy's own tests leave open.

    Collection imports one of its examples, which turns every warning into an error. The
    garbage collector would therefore fail whichever test is running.
    """
    warnings.filterwarnings("ignore", "unclosed database in <sqlite3.Connection", ResourceWarning)
