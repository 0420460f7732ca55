"""The `operations` benchmark runs, and reports each operation that it is asked for."""

import subprocess
import sys

import pytest

from tests import ROOT


@pytest.mark.slow
@pytest.mark.rqlited
def test_one_operation_of_each_interface() -> None:
    for package in ("psutil", "psycopg", "pandas", "polars"):
        pytest.importorskip(package)
    pytest.importorskip("django", "6.1")
    names = ["dj_regex", "sa_merge", "pl_read_database", "db_claim_jobs"]
    options = ["--rounds=1", "--scale=1", f"--before={ROOT}"]

    output = subprocess.check_output(
        [sys.executable, "-m", "benchmarks", "operations", *options, *names], cwd=ROOT, text=True
    )

    assert [name for name in names if f"| {name} |" not in output] == []
    assert "| all | 4 |" in output
