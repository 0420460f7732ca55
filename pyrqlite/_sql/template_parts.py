"""The classes of `pyrqlite.sql`, from which applications compose template strings."""

from collections.abc import Iterable
from dataclasses import dataclass
from string.templatelib import Interpolation, Template
from typing import LiteralString


@dataclass(frozen=True, init=False)
class Identifier:
    """The name of a table, column or other object. In a template string, write `{name:i}`.

    Args:
        *parts: One name, or the parts of a qualified name, as in `Identifier("star", "id")`.
            Each part is quoted, so it can come from an untrusted source.
    """

    parts: tuple[str, ...]

    def __init__(self, *parts: str) -> None:
        if not parts or not all(isinstance(part, str) for part in parts):
            raise TypeError("Identifier takes one or more strings")
        object.__setattr__(self, "parts", parts)


@dataclass(frozen=True)
class SQL:
    """A piece of SQL, such as a separator. In a template string, write `{piece:q}`.

    Args:
        text: The SQL. It is not quoted, so it must never come from an untrusted source.
    """

    text: LiteralString

    def __post_init__(self) -> None:
        if not isinstance(self.text, str):
            raise TypeError(f"SQL takes a string, not {type(self.text).__name__}")

    def join(self, items: Iterable[object], /) -> Template:
        """Return a template string that has this SQL between the items.

        Args:
            items: Template strings, `Identifier` objects or `SQL` objects. Any other item,
                including a plain string, is bound as a value.
        """
        parts: list[str | Interpolation[object]] = []
        for item in items:
            if parts:
                parts.append(self.text)

            if isinstance(item, Template | SQL):
                parts.append(Interpolation(item, "item", format_spec="q"))
            elif isinstance(item, Identifier):
                parts.append(Interpolation(item, "item", format_spec="i"))
            else:
                parts.append(Interpolation(item, "item"))
        return Template(*parts)
