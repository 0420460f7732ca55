"""Load SQLite extensions from the shared libraries given by `-extensions-path`."""

import os
import shutil
import tempfile
import weakref
from pathlib import Path

import apsw


class ExtensionError(RuntimeError):
    """An extension cannot be found or loaded."""


class Libraries:
    """The extension libraries found in a comma-separated list of paths.

    Each path is a library, or a directory, `.zip` or `.tar.gz` file that contains only libraries.
    Raises ExtensionError if an archive cannot be unpacked.
    """

    def __init__(self, paths: str) -> None:
        # Use absolute paths, because the working directory may change before a connection opens.
        locations = [Path(path).absolute() for path in paths.split(",") if path]
        files = [file for location in locations for file in self._files(location)]

        # Later libraries override functions from earlier libraries.
        self._libraries = sorted(files, key=lambda file: file.name)

    def _files(self, path: Path) -> list[Path]:
        if path.name.endswith((".zip", ".tar.gz")):
            folder = tempfile.mkdtemp(prefix="rqlite-extensions-")
            weakref.finalize(self, remove_folder, folder, os.getpid())
            try:
                _unpack(path, Path(folder))
            except Exception as error:  # each archive format raises different exceptions
                raise ExtensionError(f"cannot unpack the extensions in {path}: {error}") from error
            path = Path(folder)

        if not path.is_dir():
            return [path]
        return [file for file in path.iterdir() if file.is_file() and not file.name.startswith(".")]

    def load(self, connection: apsw.Connection) -> None:
        """Load every library into `connection`, or raise ExtensionError."""
        for library in self._libraries:
            # Unlike `enable_load_extension`, this never allows the SQL function load_extension().
            connection.config(apsw.SQLITE_DBCONFIG_ENABLE_LOAD_EXTENSION, 1)
            try:
                connection.load_extension(str(library))
            except apsw.Error as error:
                raise ExtensionError(f"cannot load the extension {library}: {error}") from error
            finally:
                connection.config(apsw.SQLITE_DBCONFIG_ENABLE_LOAD_EXTENSION, 0)


def _unpack(archive: Path, folder: Path) -> None:
    """Extract an archive into `folder`. As in rqlited, subdirectories are not allowed."""
    import tarfile
    import zipfile

    if archive.suffix == ".zip":
        with zipfile.ZipFile(archive) as zipped:
            files = {name: zipped.read(name) for name in zipped.namelist()}
    else:
        with tarfile.open(archive) as tar:
            opened = {member.name: tar.extractfile(member) for member in tar}
            files = {name: file.read() for name, file in opened.items() if file}

    for name, data in files.items():
        if (folder / name).parent != folder:
            raise ValueError("the archive must not contain directories")
        (folder / name).write_bytes(data)


def remove_folder(folder: str, owner: int) -> None:
    """Remove a directory if `owner` is the current process ID.

    This keeps a forked child from removing its parent's directory.
    """
    if os.getpid() == owner:
        shutil.rmtree(folder, ignore_errors=True)
