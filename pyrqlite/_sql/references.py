"""Search the texts of tables for foreign keys with actions. The server has to do that, and it has no tree."""

from __future__ import annotations

import re
from collections.abc import Iterable

_WORD = re.compile("[a-z0-9_]*")
_ACTIONS = ("cascade", "set")


class ActionSearch:
    """A search for CASCADE or SET after a reference to one of these parents, folded. It may find more."""

    def __init__(self, parents: Iterable[str]) -> None:
        # This part of a name is the same in all quotes.
        words = sorted({max(_WORD.findall(name), key=len) for name in parents})
        # The patterns for GLOB, of which one matches such a text in lower case.
        self.globs = [f"*references*{word}*{action}*" for word in words for action in _ACTIONS]
        self._pattern = re.compile(
            f"(?>.*?references).*(?:{'|'.join(words)}).*(?:{'|'.join(_ACTIONS)})", re.DOTALL
        )

    def may_find(self, definition: str) -> bool:
        """Return whether the server may find a text. An extension may change what lower() does beyond ASCII."""
        return bool(self._pattern.match(definition.lower())) or not definition.isascii()
