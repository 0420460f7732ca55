"""Values that a process shares with the children that it forks later."""

import ctypes
import mmap


def shared[T: (ctypes.c_bool, ctypes.c_double, ctypes.c_int64)](kind: type[T]) -> T:
    """Return a new value of zero. Unlike `multiprocessing.RawValue`, it needs no writable folder."""
    return kind.from_buffer(mmap.mmap(-1, ctypes.sizeof(kind)))
