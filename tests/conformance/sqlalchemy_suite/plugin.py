"""A pytest plugin that starts a server for SQLAlchemy's tests and marks known failures."""

import contextlib
import warnings

import pytest

from tests.conformance.sqlalchemy_suite import known
from tests.conformance.sqlalchemy_suite.server import running_server
from tests.support.upstream_suites import record_queries, require_known_syntax

_servers = contextlib.ExitStack()


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    """Start one server per xdist worker, and pass its URL to SQLAlchemy's plugin."""
    require_known_syntax()
    record_queries()
    config.add_cleanup(_servers.close)
    config.option.dburi = [_servers.enter_context(running_server())]


@pytest.hookimpl(trylast=True)
def pytest_sessionfinish() -> None:
    """Stop the server early, because an xdist worker may exit before cleanups run."""
    _servers.close()


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Mark known failures as skipped or expected to fail."""
    for item in items:
        if uses_second_schema(item):
            item.add_marker(pytest.mark.skip(reason="there is no ATTACH, so no second schema"))
        skipped = known.reason(item.nodeid, known.SKIPPED)
        if skipped:
            item.add_marker(pytest.mark.skip(reason=skipped))
        failing = known.reason(item.nodeid, known.FAILING)
        if failing:
            item.add_marker(pytest.mark.xfail(reason=failing, strict=True))


def pytest_collection_finish() -> None:
    """Ignore the standard library's connections that SQLAlchemy's own tests leave open.

    Collection imports one of its examples, which turns every warning into an error. The
    garbage collector would therefore fail whichever test is running.
    """
    warnings.filterwarnings("ignore", "unclosed database in <sqlite3.Connection", ResourceWarning)


def uses_second_schema(item: pytest.Item) -> bool:
    """Return whether a test is parametrized to use a second schema."""
    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    return any(value is True for name, value in parameters.items() if name.startswith("use_schema"))
