"""Run `make rqlited` in a partial copy of the repository, against a local HTTP server."""

import os
import platform
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from functools import partial
from http.server import HTTPServer, SimpleHTTPRequestHandler
from io import BytesIO
from pathlib import Path
from threading import Thread

import pytest

from pyrqlite.local_cluster import find_rqlited, how_to_install
from tests import ROOT
from tests.support.download_rqlited import RELEASES, TESTED_VERSION, archive_url
from tests.support.rqlited import free_port

FILES = [
    "Makefile",
    "tests/__init__.py",
    "tests/support/download_rqlited.py",
    "pyrqlite/local_cluster.py",
]
PROGRAM = b"#!/bin/sh\necho rqlited\n"

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the releases are for Linux")


@pytest.fixture
def checkout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The working directory, which has the files that `make rqlited` needs."""
    folder = tmp_path / "a checkout"
    for name in FILES:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, folder / name)

    monkeypatch.chdir(folder)
    for variable in ("RQLITED_PATH", "PYTHONPATH", "MAKEFLAGS"):
        monkeypatch.delenv(variable, raising=False)
    return folder


@pytest.fixture
def releases(checkout: Path) -> Iterator[str]:
    """The URL of a server for the files that `publish` writes."""
    handler = partial(SimpleHTTPRequestHandler, directory=str(checkout / "releases"))
    with HTTPServer(("127.0.0.1", 0), handler) as server:
        thread = Thread(target=server.serve_forever, args=[0.01])
        thread.start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()
        thread.join()


def publish(version: str, name: str = "rqlited", content: bytes = PROGRAM) -> Path:
    path = Path(archive_url("releases", version))
    path.parent.mkdir(parents=True)
    member = tarfile.TarInfo(f"{path.name.removesuffix('.tar.gz')}/{name}")
    member.size = len(content)
    with tarfile.open(path, "w:gz") as archive:
        archive.addfile(member, BytesIO(content))
    return path


def make_rqlited(releases: str, version: str = "") -> subprocess.CompletedProcess[str]:
    python = f"'{sys.executable}' -S"  # without installed packages
    command = ["make", "rqlited", f"PYTHON={python}", f"ARGS={version} --releases {releases}"]
    return subprocess.run(command, capture_output=True, text=True)


def configured_paths() -> set[str]:
    """Return RQLITED_PATH as the tests see it, and as a target such as `make demo` sees it."""
    commands = [
        [sys.executable, "-Sc", "import os, tests; print(os.getenv('RQLITED_PATH', ''))"],
        ["make", "--silent", '--eval=show:; echo "$$RQLITED_PATH"', "show"],
    ]
    return {subprocess.check_output(command, text=True).strip() for command in commands}


def test_download_is_found(checkout: Path, releases: str, monkeypatch: pytest.MonkeyPatch) -> None:
    binary = checkout / ".cache" / "rqlited"
    assert configured_paths() == {""}

    publish(TESTED_VERSION)
    assert make_rqlited(releases).returncode == 0
    assert subprocess.check_output([binary]) == b"rqlited\n"
    assert configured_paths() == {str(binary)}

    # The installed driver must not run programs that it finds in the working directory.
    assert find_rqlited() != binary

    monkeypatch.setenv("RQLITED_PATH", "/chosen/rqlited")
    assert configured_paths() == {"/chosen/rqlited"}


def test_failure_gives_advice_and_keeps_the_previous_download(releases: str) -> None:
    publish("v1")
    assert make_rqlited(releases, "v1").returncode == 0

    publish("only-the-shell", name="rqlite")
    publish("does-not-run", content=b"#!/bin/sh\nexit 1\n")
    os.truncate(publish("truncated"), 80)
    damaged = publish("wrong-crc")
    damaged.write_bytes(damaged.read_bytes()[:-8] + bytes(8))

    versions = ["missing", "only-the-shell", "does-not-run", "truncated", "wrong-crc"]
    failures = [make_rqlited(releases, version) for version in versions]
    failures.append(make_rqlited(f"http://127.0.0.1:{free_port()}"))

    for failure in failures:
        assert failure.returncode != 0
        assert "put it on PATH" in failure.stderr
    assert [file.read_bytes() for file in Path(".cache").iterdir()] == [PROGRAM]


def test_platform_without_a_release(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(platform, "system", lambda: "Darwin")
    with pytest.raises(SystemExit, match="brew install rqlite"):
        archive_url(RELEASES, TESTED_VERSION)


def test_driver_recommends_the_same_release(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(platform, "machine", lambda: "aarch64")
    assert archive_url(RELEASES, TESTED_VERSION) in how_to_install()
