"""Update the import diagram in architecture.md: `python -m docs.draw_architecture`.

The layers are declared in `tests/support/layers.py`.
"""

from __future__ import annotations

import re
from collections import defaultdict
from pathlib import Path

from tests.support.layers import CORE, DRIVER, OPTIONAL_FEATURES, imports_of, layer_of

PAGE = Path(__file__).with_name("architecture.md")
PICTURE = re.compile(r"```mermaid\n.*?```", re.DOTALL)


def _arrows(layers: dict[str, str], imported: dict[str, set[str]]) -> list[str]:
    """Return an arrow for each import between `layers`, omitting transitively implied imports."""

    def below(layer: str) -> set[str]:
        direct = imported[layer] & layers.keys()
        return direct.union(*map(below, direct))

    return [
        f"        {layer} --> {target}"
        for layer in reversed(layers)
        for target in sorted(imported[layer] & layers.keys())
        if not any(target in below(other) for other in imported[layer] & layers.keys())
    ]


def draw() -> str:
    """Return the diagram as a Mermaid code block."""
    imported: dict[str, set[str]] = defaultdict(set)
    for each in imports_of(DRIVER):
        if (source := layer_of(each.source)) != (target := layer_of(each.target)):
            imported[source].add(target)
    lazy = [
        f"    {layer} -.-> {feature}"
        for layer in CORE
        for feature in OPTIONAL_FEATURES
        if feature in imported[layer]
    ]
    return "\n".join(
        [
            "```mermaid",
            "flowchart TB",
            "    subgraph core",
            *_arrows(CORE, imported),
            "    end",
            "    subgraph optional",
            *(f"        {feature}" for feature in OPTIONAL_FEATURES),
            *_arrows(OPTIONAL_FEATURES, imported),
            "    end",
            *lazy,
            "```",
        ]
    )


if __name__ == "__main__":
    text = PAGE.read_text(encoding="utf-8")
    PAGE.write_text(PICTURE.sub(lambda _: draw(), text), encoding="utf-8")
