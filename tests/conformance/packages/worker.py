"""Run one test command on SQLite or on rqlite, and save the outcomes as JSON.

    python worker.py sqlite|rqlite INTERFACE RESULT_FILE pytest|django|SCRIPT [ARGUMENT...]

This script imports nothing from `tests`, because most packages use that name for their own tests.
"""

import json
import os
import runpy
import sqlite3
import sys
import time
import unittest
from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from typing import Any
from unittest.mock import patch

outcomes: dict[str, str] = {}


def redirect_django() -> None:
    """Change the ENGINE of every SQLite database."""
    handler = import_module("django.db.utils").ConnectionHandler
    original = handler.configure_settings

    def configure_settings(self: Any, databases: Any) -> Any:
        databases = original(self, databases)
        for database in databases.values():
            if database["ENGINE"] == "django.db.backends.sqlite3":
                database["ENGINE"] = "django_rqlite"
        return databases

    handler.configure_settings = configure_settings


def redirect_sqlalchemy(scheme: str) -> None:
    """Change the scheme of every SQLite URL."""
    sqlalchemy = import_module("sqlalchemy")
    original = sqlalchemy.create_engine

    def create_engine(url: Any, **options: Any) -> Any:
        url = sqlalchemy.make_url(url)
        if url.drivername in ("sqlite", "sqlite+pysqlite"):
            url = url.set(drivername=scheme, database=url.database or ":memory:")
        return original(url, **options)

    patch("sqlalchemy.create_engine", create_engine).start()


def redirect_sqlite3() -> None:
    """Redirect in-memory databases. Files stay on SQLite, because tests inspect them."""
    original, replacement = sqlite3.connect, import_module("pyrqlite.sqlite3").connect

    def connect(database: Any, *arguments: Any, **options: Any) -> Any:
        function = replacement if database == ":memory:" else original
        return function(database, *arguments, **options)

    patch("sqlite3.connect", connect).start()


REDIRECTS: dict[str, Callable[[], None]] = {
    "django": redirect_django,
    "rqlite://": lambda: redirect_sqlalchemy("rqlite"),
    "sqlite+rqlite://": lambda: redirect_sqlalchemy("sqlite+rqlite"),
    "sqlite3": redirect_sqlite3,
}


class PytestRecorder:
    """A pytest plugin that records outcomes, and can sample a large suite."""

    def pytest_addoption(self, parser: Any) -> None:
        parser.addoption("--every", type=int, default=1, help="run only every Nth test")

    def pytest_collection_modifyitems(self, config: Any, items: list[Any]) -> None:
        items[:] = items[:: config.option.every]

    def pytest_runtest_logreport(self, report: Any) -> None:
        """A failure in any subtest or phase fails the whole test."""
        if outcomes.get(report.nodeid) != "failed" and (report.when == "call" or not report.passed):
            outcomes[report.nodeid] = report.outcome


def record_success(_result: unittest.TestResult, test: unittest.TestCase) -> None:
    """Record a test that passes. unittest reports success only if all subtests have passed."""
    outcomes[test.id()] = "passed"


def main() -> None:
    database, interface, result_file, *sys.argv = sys.argv[1:]
    program, *arguments = sys.argv
    sys.path[0] = os.getcwd()
    if interface == "django":  # Otherwise password hashing dominates the CPU time.
        hashers = import_module("django.conf.global_settings").PASSWORD_HASHERS
        hashers.insert(0, "django.contrib.auth.hashers.MD5PasswordHasher")
    if database == "rqlite":
        REDIRECTS[interface]()
    try:
        if program == "pytest":
            options = ["-q", "--tb=short", "-o", "addopts=", "--rootdir=.", "--confcutdir=."]
            options += ["--continue-on-collection-errors", "-p", "no:cacheprovider"]
            if interface != "django":
                options += ["-p", "no:django"]
            import_module("pytest").main([*options, *arguments], [PytestRecorder()])
        else:
            patch("unittest.TestResult.addSuccess", record_success).start()
            run = runpy.run_path if program.endswith(".py") else runpy.run_module
            run(program, run_name="__main__")
    finally:
        result = {
            "passed": [test for test, outcome in outcomes.items() if outcome == "passed"],
            "cpu_seconds": time.process_time(),
            "used_rqlite": "rqlite_embedded" in sys.modules,
        }
        Path(result_file).write_text(json.dumps(result))


if __name__ == "__main__":
    main()
