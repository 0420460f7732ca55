"""Download a release of rqlited into the repository's `.cache`, for the tests and the demo.

`make rqlited` runs this module before anything is installed, so it uses only the standard library.
"""

import gzip
import platform
import re
import subprocess
import sys
import tarfile
import zlib
from argparse import ArgumentParser
from http.client import HTTPException
from io import BytesIO
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.request import urlopen

from tests import DOWNLOADED_RQLITED

# The module cannot be imported before its dependencies are installed.
_SOURCE = Path(__file__).parents[2] / "pyrqlite" / "local_cluster.py"
TESTED_VERSION = "v" + re.findall(r'(?m)^_RELEASE = "(.*)"', _SOURCE.read_text("utf-8"))[0]
RELEASES = "https://github.com/rqlite/rqlite/releases"
# The names that rqlite's release archives use for processor architectures.
_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64", "armv7l": "arm"}
_TIMEOUT = 30
_ADVICE = (
    f"Install rqlited from {RELEASES} (on macOS: brew install rqlite), and put it on PATH or set "
    "RQLITED_PATH. Without it, `make test` and `make demo` use the embedded server."
)


def archive_url(releases: str, version: str) -> str:
    """Return the URL of the release for this platform, or exit with advice."""
    if platform.system() != "Linux":
        sys.exit(f"This command supports only Linux.\n{_ADVICE}")

    machine = _ARCHITECTURES.get(platform.machine(), platform.machine())
    return f"{releases}/download/{version}/rqlite-{version}-linux-{machine}.tar.gz"


def download(url: str) -> bytes:
    """Return the rqlited executable from the archive at `url`."""
    with urlopen(url, timeout=_TIMEOUT) as response:
        # tarfile would stop reading before the CRC at the end, and so accept a damaged archive.
        content = gzip.decompress(response.read())

    with tarfile.open(fileobj=BytesIO(content), mode="r:") as archive:
        for member in archive:
            if Path(member.name).name == "rqlited" and (file := archive.extractfile(member)):
                return file.read()
    raise FileNotFoundError("the archive contains no rqlited")


def install(executable: bytes, destination: Path) -> None:
    """Replace `destination` with the executable, but only if it runs on this machine."""
    destination.parent.mkdir(exist_ok=True)
    with TemporaryDirectory(dir=destination.parent) as folder:
        candidate = Path(folder, destination.name)
        candidate.write_bytes(executable)
        candidate.chmod(0o755)

        subprocess.run([candidate, "-version"], check=True)
        candidate.replace(destination)


def main() -> None:
    parser = ArgumentParser(prog="python -m tests.support.download_rqlited", description=__doc__)
    parser.add_argument("version", nargs="?", default=TESTED_VERSION, help="the release's tag")
    parser.add_argument("--releases", default=RELEASES, help="the URL of the releases page")
    options = parser.parse_args()

    url = archive_url(options.releases, options.version)
    print(f"Downloading {url}", flush=True)
    try:
        install(download(url), DOWNLOADED_RQLITED)
    except (
        OSError,
        EOFError,
        HTTPException,
        zlib.error,
        tarfile.TarError,
        subprocess.CalledProcessError,
    ) as error:
        sys.exit(f"Could not install rqlited: {error}\n{_ADVICE}")
    print(f"Installed {DOWNLOADED_RQLITED}")


if __name__ == "__main__":
    main()
