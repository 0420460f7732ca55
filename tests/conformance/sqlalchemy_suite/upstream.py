"""Run the full test suite of the installed SQLAlchemy or Alembic version against the dialect.

    python -m tests.conformance.sqlalchemy_suite.upstream sqlalchemy|alembic [pytest arguments]

Source distributions are downloaded into `.cache`, which is safe to delete.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tarfile
from importlib.metadata import version
from pathlib import Path

from tests.conformance.sqlalchemy_suite import known
from tests.conformance.sqlalchemy_suite.server import running_server

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
CACHE = HERE / ".cache"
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
    directory = unpacked_source(project)
    if project == "sqlalchemy":
        (directory / "test.cfg").write_text(TEST_CFG)
        # With -s, the tests import the installed SQLAlchemy instead of the source tree.
        plugin = ("-p", "tests.conformance.sqlalchemy_suite.plugin", "-p", "no:warnings")
        command = (sys.executable, "-s", *PYTEST, *plugin, *SQLALCHEMY_TESTS, *arguments)
        environment = {**os.environ, "PYTHONPATH": str(ROOT)}
        return subprocess.run(command, cwd=directory, env=environment, check=False).returncode
    # Alembic's `tests` package hides ours, so the plugin cannot start the server.
    with running_server() as url:
        selection = ("-k", f"not ({' or '.join(known.ALEMBIC)})")
        command = (sys.executable, *PYTEST, "--dburi", url, *selection, *(arguments or ["tests"]))
        return subprocess.run(command, cwd=directory, check=False).returncode


def unpacked_source(project: str) -> Path:
    """Return the unpacked source distribution, downloading it on first use."""
    release = f"{project}-{version(project)}"
    if not (CACHE / release).exists():
        pip = (sys.executable, "-m", "pip", "download", "--quiet", "--no-deps")
        requirement = release.replace("-", "==")
        options = ("--no-binary", project, "--dest", str(CACHE))
        subprocess.run([*pip, *options, requirement], check=True)
        with tarfile.open(CACHE / f"{release}.tar.gz") as archive:
            archive.extractall(CACHE, filter="data")
    return CACHE / release


if __name__ == "__main__":
    sys.exit(main())
