"""Run the test suites of third-party packages on SQLite and on the embedded server.

The run fails if a test passes only on SQLite and is not listed in known.py, or if a listed
difference has disappeared.
"""

import argparse
import compileall
import json
import os
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from tests.conformance.packages.known import KNOWN
from tests.conformance.packages.suites import SUITES
from tests.support.sdists import unpacked_source

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
_TIMEOUT_SECONDS = 1800


@dataclass(frozen=True)
class SuiteResult:
    """The result of one suite on one database, as saved by worker.py."""

    passed: list[str]
    cpu_seconds: float
    used_rqlite: bool


def download(name: str, folder: Path) -> Path:
    """Return the unpacked source distribution, downloading it on first use."""
    source = unpacked_source(name, SUITES[name].version, folder)
    compileall.compile_dir(source, quiet=2)  # Keep compilation out of the first run's CPU time.
    return source


def run(name: str, database: str, source: Path) -> SuiteResult:
    """Run a suite in a new process, and leave its log next to `source`."""
    suite = SUITES[name]
    directory = source / suite.directory
    for filename, content in suite.files.items():
        (directory / filename).write_text(content)
    result_file = source.with_name(f"{name}.{database}.json")
    result_file.unlink(missing_ok=True)
    worker = [sys.executable, str(HERE / "worker.py"), database, suite.interface, str(result_file)]
    environment = {
        **os.environ,
        **suite.environment,
        "PYTHONPATH": os.pathsep.join([str(source), str(ROOT)]),
        "PYTHONHASHSEED": "0",  # Some test IDs depend on the order of a set.
    }
    with result_file.with_suffix(".log").open("w") as log:
        subprocess.run(
            [*worker, *suite.command.split()],
            cwd=directory,
            env=environment,
            stdout=log,
            stderr=log,
            timeout=_TIMEOUT_SECONDS,
            check=False,
        )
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
    parser.add_argument("names", nargs="*", metavar="PACKAGE", help=", ".join(SUITES))
    parser.add_argument(
        "--folder", type=Path, default=ROOT / ".cache" / "packages", help="for downloads and logs"
    )
    arguments = parser.parse_args()
    if unknown := set(arguments.names) - set(SUITES):
        parser.error(f"unknown packages: {', '.join(sorted(unknown))}")
    folder = arguments.folder.resolve()
    folder.mkdir(parents=True, exist_ok=True)
    # Otherwise a package without pytest settings would inherit this project's settings.
    (folder / "pytest.ini").touch()
    failed = []
    for name in arguments.names or SUITES:
        source = download(name, folder)
        if not compare(name, run(name, "sqlite", source), run(name, "rqlite", source)):
            failed.append(name)
    if failed:
        print(f"Failed: {', '.join(failed)}. The logs are in {folder}.")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
