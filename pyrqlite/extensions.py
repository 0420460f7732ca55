"""For version 2 programs. New code should use `pyrqlite.types`."""

from pyrqlite._version2.legacy_types import adapters, converters, register_converter
from pyrqlite.types import PARSE_COLNAMES, PARSE_DECLTYPES, register_adapter

__all__ = [
    "PARSE_COLNAMES",
    "PARSE_DECLTYPES",
    "adapters",
    "converters",
    "register_adapter",
    "register_converter",
]
