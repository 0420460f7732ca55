"""Run the test suites of third-party packages on SQLite and on the embedded server.

The run fails if a test passes only on SQLite and is not listed in known.py, or if a listed
difference has disappeared.
"""

import argparse
import compileall
import json
import os
import sys
from pathlib import Path
from typing import NamedTuple

from tests import ROOT
from tests.conformance.packages.known import KNOWN
from tests.conformance.packages.suites import SUITES
from tests.support.background import Process
from tests.support.upstream_suites import CACHE, unpacked_source

WORKER = Path(__file__).with_name("worker.py")
_TIMEOUT_SECONDS = 1800


class SuiteResult(NamedTuple):
    """The result of one suite on one database, as saved by worker.py."""

    passed: list[str]
    cpu_seconds: float
    used_rqlite: bool


def run(name: str, database: str, source: Path) -> SuiteResult:
    """Run a suite in a new process, and leave its log next to `source`."""
    suite = SUITES[name]
    directory = source / suite.directory
    for filename, content in suite.files.items():
        (directory / filename).write_text(content)
    result_file = source.with_name(f"{name}.{database}.json")
    log = result_file.with_suffix(".log")
    for file in result_file, log:
        file.unlink(missing_ok=True)

    command = [sys.executable, WORKER, database, suite.interface, result_file]
    variables = {
        "PYTHONPATH": os.pathsep.join([str(source), str(ROOT)]),
        "PYTHONHASHSEED": "0",  # Some test IDs depend on the order of a set.
        **suite.environment,
    }
    with Process([*command, *suite.command.split()], log, directory, **variables) as worker:
        worker.wait(_TIMEOUT_SECONDS)
    return SuiteResult(**json.loads(result_file.read_text()))


def compare(name: str, sqlite: SuiteResult, rqlite: SuiteResult) -> bool:
    """Print a summary, and return whether the differences are exactly the listed ones."""
    differences = set(sqlite.passed) - set(rqlite.passed)
    listed = {test for tests in KNOWN.get(name, {}).values() for test in tests}
    problems = [f"passes only on SQLite: {test}" for test in sorted(differences - listed)]
    problems += [f"listed, but no longer differs: {test}" for test in sorted(listed - differences)]
    if not sqlite.passed:
        problems.append("no test passed on SQLite")
    if not rqlite.used_rqlite:
        problems.append("the suite never connected to rqlite")
    total = len(sqlite.passed)
    summary = (
        f"{name} {SUITES[name].version}: {total - len(differences)} of {total} passed; "
        f"CPU {sqlite.cpu_seconds:.1f} s on SQLite, {rqlite.cpu_seconds:.1f} s on rqlite"
    )
    print(summary, *problems, sep="\n  ", flush=True)
    return not problems


def main() -> int:
    parser = argparse.ArgumentParser(prog=f"python -m {__package__}", description=__doc__)
    parser.add_argument("names", nargs="*", choices=SUITES, metavar="PACKAGE", help="%(choices)s")
    arguments = parser.parse_args()
    folder = CACHE / "packages"  # for downloads and logs
    folder.mkdir(parents=True, exist_ok=True)
    # Otherwise a package without pytest settings would inherit this project's settings.
    (folder / "pytest.ini").touch()
    failed = []
    for name in arguments.names or SUITES:
        source = unpacked_source(name, SUITES[name].version, folder)
        compileall.compile_dir(source, quiet=2)  # Keep compilation out of the first run's CPU time.
        if not compare(name, run(name, "sqlite", source), run(name, "rqlite", source)):
            failed.append(name)
    if failed:
        print(f"Failed: {', '.join(failed)}. The logs are in {folder}.")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
