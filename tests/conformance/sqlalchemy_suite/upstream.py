"""Run the full test suite of the installed SQLAlchemy or Alembic version against the dialect.

    python -m tests.conformance.sqlalchemy_suite.upstream sqlalchemy|alembic [pytest arguments]

Source distributions are downloaded into `.cache`, which is safe to delete.
"""

import os
import subprocess
import sys
from contextlib import ExitStack
from importlib.metadata import version

from tests import ROOT
from tests.conformance.sqlalchemy_suite import known
from tests.conformance.sqlalchemy_suite.plugin import start_server
from tests.support.upstream_suites import unpacked_source

TEST_CFG = """\
[sqla_testing]
requirement_cls = tests.conformance.sqlalchemy_suite.tree_requirements:Requirements
[db]
default = rqlite+pyrqlite://127.0.0.1:4001/
"""
PYTEST = ("-m", "pytest", "-q", "--tb=short", "--maxfail=100000")
# Exclude profiling and typing tests, and tests for other databases.
SQLALCHEMY_TESTS = (
    *("--nomemory", "--notimingintensive", "--nomypy", "--ignore=test/aaa_profiling"),
    *(f"--ignore=test/dialect/{name}" for name in ("postgresql", "mysql", "mssql", "oracle")),
)


def main() -> int:
    """Run pytest in the unpacked distribution, and return its exit status."""
    project, *arguments = sys.argv[1:]
    directory = unpacked_source(project, version(project))
    if project == "sqlalchemy":
        (directory / "test.cfg").write_text(TEST_CFG)
        # With -s, the tests import the installed SQLAlchemy instead of the source tree.
        plugin = ("-p", "tests.conformance.sqlalchemy_suite.plugin", "-p", "no:warnings")
        command = (sys.executable, "-s", *PYTEST, *plugin, *SQLALCHEMY_TESTS, *arguments)
        environment = {**os.environ, "PYTHONPATH": str(ROOT)}
        return subprocess.call(command, cwd=directory, env=environment)
    # Alembic's `tests` package hides ours, so the plugin cannot start the server.
    with ExitStack() as stack:
        url = start_server(stack)
        selection = ("-k", f"not ({' or '.join(known.ALEMBIC)})")
        command = (sys.executable, *PYTEST, "--dburi", url, *selection, *(arguments or ["tests"]))
        return subprocess.call(command, cwd=directory)


if __name__ == "__main__":
    sys.exit(main())
