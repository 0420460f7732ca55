"""Download source distributions, which contain the test suites that wheels omit."""

import subprocess
import sys
import tarfile
from pathlib import Path
from tempfile import TemporaryDirectory

from tests import ROOT

CACHE = ROOT / ".cache"


def unpacked_source(project: str, version: str, folder: Path = CACHE) -> Path:
    """Return a release's source tree inside `folder`, downloading it on first use."""
    source = folder / f"{project.replace('-', '_')}-{version}"
    if source.exists():
        return source

    folder.mkdir(parents=True, exist_ok=True)
    with TemporaryDirectory(dir=folder) as temporary:
        pip = [sys.executable, "-m", "pip", "download", "--quiet", "--no-deps"]
        options = ["--no-binary", project, "--dest", temporary]
        subprocess.run([*pip, *options, f"{project}=={version}"], check=True)

        [download] = Path(temporary).iterdir()
        with tarfile.open(download) as archive:
            archive.extractall(temporary, filter="data")

        # Rename last, so that an interrupted run does not leave half a suite in the cache.
        try:
            Path(temporary, source.name).rename(source)
        except OSError:
            if not source.exists():  # otherwise, another worker finished first
                raise
    return source
