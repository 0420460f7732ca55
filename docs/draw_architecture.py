"""Draw the imports between the driver's layers: `python -m docs.draw_architecture`.

The layers are declared in `tests/support/layers.py`.
"""

from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from tests.support.layers import CORE, DRIVER, OPTIONAL_FEATURES, imports_of, layer_of

PICTURE = Path(__file__).with_name("architecture.svg")

# The rows of the diagram, with the horizontal center of each layer's box in pixels.
_ROWS: list[dict[str, int]] = [
    {"_cli": 220},
    {"contrib": 220, "test_tools": 400},
    {"_facade": 140, "version_2": 630},
    {"_client_objects": 85, "admin": 220, "_replica": 500},
    {"_feed": 360},
    {},
    {"connections": 360},
    {"runners": 280, "_engine": 440},
    {"_transaction": 440},
    {"_database": 280, "_sandbox": 440},
    {"_cluster": 280, "_plan": 440},
    {"_transport": 200, "_protocol": 360, "_sql": 520},
    {"basics": 360},
]
_CENTERS = {
    layer: (x, 35 + 56 * number)
    for number, row in enumerate(_ROWS)
    for layer, x in row.items()
}
_BACKGROUND = """\
<svg xmlns="http://www.w3.org/2000/svg" width="710" height="742" viewBox="0 0 710 742"
 font-family="sans-serif" font-size="14" fill="#1f2328">
<marker id="head" markerWidth="8" markerHeight="6" refX="8" refY="3" orient="auto">
<path d="M0 0L8 3L0 6z" fill="#57606a"/></marker>
<rect width="710" height="311" rx="8" fill="#f0f1f3"/>
<text x="14" y="26" font-weight="bold">Optional features</text>
<rect y="319" width="710" height="423" rx="8" fill="#e3eefe"/>
<text x="14" y="345" font-weight="bold">Core</text>"""


def _box(layer: str) -> str:
    x, y = _CENTERS[layer]
    return (
        f'<rect x="{x - 58}" y="{y - 14}" width="116" height="28" rx="4" fill="#fff" '
        f'stroke="#57606a"/><text x="{x}" y="{y + 5}" text-anchor="middle">{layer}</text>'
    )


def _arrow(source: str, target: str, dashes: str = "none") -> str:
    x1, y1 = _CENTERS[source]
    x2, y2 = _CENTERS[target]
    to_edge = 14 if y2 > y1 else -14
    shift = (x2 - x1) // 8  # keeps the arrows of one box apart
    return (
        f'<path d="M{x1 + shift} {y1 + to_edge}L{x2 - shift} {y2 - to_edge}" stroke="#57606a" '
        f'stroke-dasharray="{dashes}" marker-end="url(#head)"/>'
    )


def _arrows(layers: dict[str, str], imported: dict[str, set[str]]) -> Iterator[str]:
    """Yield an arrow for each import between `layers`, omitting transitively implied imports."""

    def below(layer: str) -> set[str]:
        direct = imported[layer] & layers.keys()
        return direct.union(*map(below, direct))

    for layer in layers:
        targets = imported[layer] & layers.keys()
        for target in sorted(targets.difference(*map(below, targets))):
            yield _arrow(layer, target)


def draw() -> str:
    """Return the diagram as an SVG document."""
    imported: dict[str, set[str]] = defaultdict(set)
    for source, target, _ in imports_of(DRIVER):
        if layer_of(source) != layer_of(target):
            imported[layer_of(source)].add(layer_of(target))
    lazy_arrows = [
        _arrow(layer, feature, dashes="2 3")
        for layer in CORE
        for feature in OPTIONAL_FEATURES
        if feature in imported[layer]
    ]
    arrows = [
        *_arrows(CORE, imported),
        *_arrows(OPTIONAL_FEATURES, imported),
        *lazy_arrows,
    ]
    return "\n".join(
        [_BACKGROUND, *arrows, *map(_box, CORE | OPTIONAL_FEATURES), "</svg>\n"]
    )


if __name__ == "__main__":
    PICTURE.write_text(draw(), encoding="utf-8")
