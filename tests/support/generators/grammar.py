"""Expand a grammar into random SQL.

A grammar has one rule per line, which indented lines continue. ` ! ` separates its alternatives. In
them, `<rule>` expands to one alternative, `<rule>,` to a list, and `{...}` is optional.
"""

import re
from collections.abc import Container
from random import Random


def parse_rules(text: str) -> dict[str, list[str]]:
    """Return the alternatives of each rule."""
    rules = re.findall(r"^(\w+):(.*(?:\n .*)*)", text, re.MULTILINE)
    return {name: " ".join(alternatives.split()).split(" ! ") for name, alternatives in rules}


class Grammar:
    """Expands `rules`. A name that is not among them refers to a method of the subclass.

    Past the depth limit, a rule that is not `flat` takes its first alternative, which must not be
    recursive. Only integers are drawn, so that Hypothesis can shrink the choices of `st.randoms()`.
    """

    rules: dict[str, list[str]]
    flat: Container[str] = ()

    def __init__(self, random: Random) -> None:
        self.random = random

    def expand(self, text: str, depth: int = 7) -> str:
        """Expand the rules in `text` from left to right."""

        def includes_option() -> bool:
            return depth > 0 and self.random.randrange(5) >= 3

        def expand_reference(reference: re.Match[str]) -> str:
            rule, is_list = reference.groups()
            count = 2 if is_list and includes_option() else 1
            return " , ".join(self._expand_rule(rule, depth - 1) for _ in range(count))

        text = re.sub(r"\{(.*?)\}", lambda option: option[1] if includes_option() else "", text)
        return re.sub(r"<(\w+)>(,?)", expand_reference, text)

    def _expand_rule(self, rule: str, depth: int) -> str:
        if rule not in self.rules:
            return getattr(self, rule)()

        alternatives = self.rules[rule]
        may_grow = depth > 0 or rule in self.flat
        return self.expand(self.random.choice(alternatives) if may_grow else alternatives[0], depth)
