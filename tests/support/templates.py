"""Stand-ins for template strings, which need Python 3.14."""

from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True)
class Interpolation:
    value: object
    expression: str = "x"
    conversion: str | None = None
    format_spec: str = ""


@dataclass(frozen=True)
class Template:
    strings: tuple[str, ...]
    interpolations: tuple[Any, ...]


def t(*parts: str | Interpolation) -> Template:
    """Build a template from alternating strings and interpolations, with a string at each end."""
    strings = tuple(part for part in parts if isinstance(part, str))
    return Template(strings, tuple(part for part in parts if isinstance(part, Interpolation)))


def name(value: object) -> Interpolation:
    return Interpolation(value, format_spec="i")
