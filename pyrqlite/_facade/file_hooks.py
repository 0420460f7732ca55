"""Wrap the standard functions that would treat a placeholder as the database.

Each module is wrapped when the program imports it, because importing them would slow the start of
every child process.
"""

import builtins
import sys
from collections.abc import Callable
from functools import wraps
from types import FunctionType, ModuleType
from typing import Any

from pyrqlite._facade import file_copies, file_lookups, file_reads
from pyrqlite._facade.builtin_wrapper import BuiltinWrapper
from pyrqlite._facade.database_paths import routes

type _Function = Callable[..., Any]
# A replacement gets the standard function as its first argument. Not every platform or version of
# Python has all of these functions.
_REPLACEMENTS: dict[str, dict[str, _Function]] = {
    "builtins": {"open": file_reads.open_file},
    "django.db.backends.sqlite3.client": {"DatabaseClient.runshell": file_reads.run_shell},
    "io": {"open": file_reads.open_file},
    "mmap": {"mmap": file_reads.map_file},
    "os": {
        "access": file_lookups.look_up,
        "copy_file_range": file_reads.copy_range,
        "link": file_copies.rename,
        "lstat": file_lookups.look_up,
        "open": file_lookups.look_up,
        "pread": file_reads.pread,
        "read": file_reads.read,
        "readv": file_reads.readv,
        "rename": file_copies.rename,
        "replace": file_copies.rename,
        "sendfile": file_reads.sendfile,
        "stat": file_lookups.look_up,
    },
    "pathlib": {"Path.copy": file_copies.copy_path},
    "shutil": {"copyfile": file_copies.copyfile, "copyfileobj": file_copies.copyfileobj},
    "tarfile": {"TarFile.addfile": file_copies.add_to_tar},
    "zipfile": {"ZipFile.write": file_copies.add_to_zip},
}
# The standard functions that are currently wrapped, by their module or class and their name.
_originals: dict[tuple[Any, str], _Function] = {}


def patch_files() -> None:
    """Wrap the standard functions, or restore them if no file is redirected."""
    if routes and _finder not in sys.meta_path:
        sys.meta_path.insert(0, _finder)
        for module in filter(None, map(sys.modules.get, _REPLACEMENTS)):
            _wrap_module(module)
    elif not routes and _finder in sys.meta_path:
        sys.meta_path.remove(_finder)
        while _originals:
            (owner, name), original = _originals.popitem()
            setattr(owner, name, original)


def _wrap_module(module: ModuleType) -> None:
    for full_name, replacement in _REPLACEMENTS[module.__name__].items():
        class_name, _, name = full_name.rpartition(".")
        owner = getattr(module, class_name) if class_name else module
        original = getattr(owner, name, None)
        if original is None:
            continue

        _originals.setdefault((owner, name), original)
        if (module.__name__, name) == ("io", "open") and original == builtins.open:
            wrapper: _Function = builtins.open  # one function with two names
        else:
            wrapper = _wrapper(f"{module.__name__}:{full_name}", original, replacement)
        setattr(owner, name, wrapper)


def _wrapper(name: str, original: _Function, replacement: _Function) -> _Function:
    """Return an object of the same kind as `original`, which calls `replacement`."""

    @wraps(original, updated=())
    def function(*arguments: Any, **options: Any) -> Any:
        return replacement(original, *arguments, **options)

    def construct(cls: type, /, *arguments: Any, **options: Any) -> Any:
        return replacement(original, cls, *arguments, **options)

    if isinstance(original, FunctionType):
        return function
    if isinstance(original, type):
        members = {
            "__new__": construct,
            "__doc__": original.__doc__,
            "__module__": original.__module__,
            "__slots__": (),
        }
        return type(original.__name__, (original,), members)
    return BuiltinWrapper(name, original, replacement)


class _Finder:
    """An import hook that gives the wrapped modules a `_Loader`."""

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> Any:
        if name not in _REPLACEMENTS:
            return None

        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            spec: Any = (
                finder.find_spec(name, path, target) if hasattr(finder, "find_spec") else None
            )
            if spec is not None:
                spec.loader = _Loader(spec.loader)
                return spec
        return None


class _Loader:
    """Loads a module with its usual loader, and then wraps its functions."""

    def __init__(self, loader: Any) -> None:
        self._loader = loader

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: ModuleType) -> None:
        self._loader.exec_module(module)
        _wrap_module(module)


_finder = _Finder()
