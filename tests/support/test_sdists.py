"""Parallel test workers share the cache of source distributions."""

import tarfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Barrier

import pytest

from tests.support.io_modes import SECONDS
from tests.support.upstream_suites import unpacked_source


def test_concurrent_downloads(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    both_downloading = Barrier(2, timeout=SECONDS)

    def pip_download(command: list[str], check: bool) -> None:
        destination = command[command.index("--dest") + 1]
        with tarfile.open(Path(destination, "my_app-1.0.tar.gz"), "w:gz") as archive:
            archive.addfile(tarfile.TarInfo("my_app-1.0/runtests.py"))
        both_downloading.wait()

    monkeypatch.setattr("subprocess.run", pip_download)
    with ThreadPoolExecutor(2) as pool:
        downloads = [pool.submit(unpacked_source, "my-app", "1.0", tmp_path) for _ in range(2)]

    [source] = tmp_path.iterdir()
    assert [download.result() for download in downloads] == [source, source]
    assert (source / "runtests.py").exists()
