"""Create and cache a virtual environment for each benchmarked client."""

import shutil
import subprocess
import sys
from pathlib import Path

from benchmarks.subjects import ROOT, Kind, Subject

CACHE = Path(__file__).resolve().parent / ".cache"


def python_for(subject: Subject) -> Path:
    """Return the interpreter to run `subject` with, creating its environment if necessary."""
    name = subject.name
    install = subject.install
    if not install:
        return Path(sys.executable)
    folder = CACHE / name
    python = folder / "bin" / "python"
    stamp = folder / "installed"
    wanted = "\n".join((sys.version, *install))
    if subject.kind is Kind.DRIVER:
        wanted += (ROOT / "setup.cfg").read_text()  # rebuild if the requirements may have changed
    if not stamp.exists() or stamp.read_text() != wanted:
        print(f"installing {name}", file=sys.stderr)
        shutil.rmtree(folder, ignore_errors=True)
        subprocess.run([sys.executable, "-m", "venv", str(folder)], check=True)
        pip = [str(python), "-m", "pip", "--quiet", "--disable-pip-version-check", "install"]
        subprocess.run([*pip, *install], check=True)
        stamp.write_text(wanted)
    return python
