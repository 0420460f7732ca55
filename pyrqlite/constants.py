"""For version 2 programs. New code does not need these constants."""

from pyrqlite._version2 import UNLIMITED_REDIRECTS, __project__

__all__ = ["UNLIMITED_REDIRECTS", "__project__"]
