"""The packages, and how to run their tests. Their dependencies are in requirements.txt."""

from collections.abc import Mapping
from dataclasses import dataclass, field


@dataclass(frozen=True)
class Suite:
    """The test suite in a package's source distribution.

    Attributes:
        version: The release to download.
        interface: A key of `worker.REDIRECTS`.
        command: `pytest`, `django` or a script, with its arguments.
        directory: The working directory, relative to the distribution.
        environment: Additional environment variables.
        files: The names and contents of files to add to the working directory.
    """

    version: str
    interface: str
    command: str
    directory: str = "."
    environment: Mapping[str, str] = field(default_factory=dict)
    files: Mapping[str, str] = field(default_factory=dict)


# django-reversion's own settings also require PostgreSQL and MySQL.
_ONLY_SQLITE = """\
from test_project.settings import *
DATABASES = {name: {"ENGINE": "django.db.backends.sqlite3", "NAME": name} for name in DATABASES}
"""

SUITES = {
    "dataset": Suite("2.0.0", "rqlite://", "pytest test"),
    "django-celery-results": Suite("2.6.0", "django", "pytest t/unit"),
    "django-debug-toolbar": Suite(
        "9.0.0",
        "django",
        "django test --settings=tests.settings "
        "tests.panels.test_sql tests.test_integration tests.test_store tests.test_models",
        environment={"DB_BACKEND": "sqlite3", "DB_NAME": ":memory:"},
    ),
    "django-filter": Suite("26.2", "django", "runtests.py"),
    "django-guardian": Suite("3.5.6", "django", "pytest guardian"),
    "django-import-export": Suite(
        "4.4.8", "django", "manage.py test core --settings=settings", directory="tests"
    ),
    "django-model-utils": Suite("5.0.0", "django", "pytest tests", environment={"SQLITE": "1"}),
    "django-reversion": Suite(
        "6.6.3",
        "django",
        "django test --settings=only_sqlite",
        directory="tests",
        files={"only_sqlite.py": _ONLY_SQLITE},
    ),
    "django-safedelete": Suite(
        "1.5.0", "django", "django test --settings=safedelete.tests.settings"
    ),
    "django-simple-history": Suite("3.13.0", "django", "runtests.py"),
    # Each test is repeated for many models.
    "django-treebeard": Suite(
        "7.1.0",
        "django",
        "pytest tests --ds=tests.settings --ignore=tests/test_benchmarks.py --every=5",
    ),
    # The suite repeats its tests for many configurations. OtherSchema needs a second schema.
    "sqlalchemy-continuum": Suite(
        "2.0.0", "sqlite+rqlite://", "pytest tests --every=12 -k not(OtherSchema)"
    ),
    "sqlalchemy-utils": Suite("0.43.0", "rqlite://", "pytest tests --tb=line"),
    # The command-line tests use database files, which are not redirected.
    "sqlite-utils": Suite(
        "4.4",
        "sqlite3",
        "pytest tests --ignore-glob=*test_cli* "
        "--ignore=tests/test_docs.py --ignore=tests/test_hypothesis.py",
    ),
}
