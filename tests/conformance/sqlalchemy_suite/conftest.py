"""Load SQLAlchemy's pytest plugin, and the plugin that starts the test server."""

import pytest

pytest.register_assert_rewrite("sqlalchemy.testing.assertions")
pytest_plugins = [
    "sqlalchemy.testing.plugin.pytestplugin",
    "tests.conformance.sqlalchemy_suite.plugin",
]
