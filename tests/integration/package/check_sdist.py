"""Compare the sdist in `dist` with the files that git tracks: python check_sdist.py ROOT

A missing file could break the tests of a packager. An extra file could be a cache or private data.
"""

import subprocess
import sys
import tarfile
from importlib.metadata import version
from pathlib import Path

_GENERATED = ("PKG-INFO", "pyrqlite.egg-info/")


def main(root: Path) -> None:
    folder = f"pyrqlite-{version('pyrqlite')}"
    with tarfile.open(root / "dist" / f"{folder}.tar.gz") as archive:
        names = [member.name.removeprefix(f"{folder}/") for member in archive if member.isfile()]
    packed = {name for name in names if not name.startswith(_GENERATED)}

    if not (root / ".git").exists():
        print(f"sdist: {len(packed)} files, not compared because {root} is not a git checkout")
        return

    listing = subprocess.check_output(["git", "ls-files"], cwd=root, text=True)
    tracked = set(listing.splitlines())
    if missing := sorted(tracked - packed):
        sys.exit(f"the sdist lacks these files, so add them to MANIFEST.in: {missing}")
    if extra := sorted(packed - tracked):
        sys.exit(f"the sdist has files that git does not track, so commit or delete them: {extra}")

    print(f"sdist: all {len(packed)} files")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
