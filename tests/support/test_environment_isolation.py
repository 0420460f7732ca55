"""A test run does not depend on the user's own files or environment variables."""

import os
import subprocess
import sys
from pathlib import Path

from tests import ROOT
from tests.support.project_files import project_files


def test_logs_and_virtual_environments_are_not_project_files(tmp_path: Path) -> None:
    before = set(project_files(tmp_path))
    foreign = ["log", "notes.md", "venv/a.py", "tests/run.log", "tests/.cache/a.py"]
    for name in [*foreign, "examples/env/pyvenv.cfg", "examples/env/a.py", "docs/guides/a.md"]:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    assert set(project_files(tmp_path)) - before == {Path("docs/guides/a.md")}


def test_proxy_variables_are_hidden(tmp_path: Path) -> None:
    (tmp_path / "test_one.py").write_text(
        "import os\ndef test(): assert 'http_proxy' not in os.environ"
    )
    environment = os.environ | {
        "http_proxy": "http://127.0.0.1:1",
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        "PYTHONPATH": str(ROOT),
    }
    command = [sys.executable, "-m", "pytest", "-ptests.conftest"]
    subprocess.run(command, cwd=tmp_path, env=environment, check=True)
