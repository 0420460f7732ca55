"""Draw the bar chart of Django page times in docs/replica.svg."""

from collections.abc import Mapping
from pathlib import Path

NO_REPLICA = "no replica"
REPLICA = "replica"
FRESHNESS = "replica with freshness"
# These colors are legible on both light and dark backgrounds.
_GRAY, _BLUE = "#808080", "#2f81f7"
_LEFT = 290
_MAX_WIDTH = 270
_ROW = 28


def draw(pages: Mapping[tuple[str, str], tuple[float, int]], file: Path) -> None:
    """Write an SVG file. `pages` maps (leader location, replica mode) to (seconds, round trips)."""
    maximum = max(seconds for seconds, _ in pages.values())
    parts = ['<text x="0" y="16" font-weight="bold">A Django page of 20 queries</text>']
    y = 8
    for (place, label), (seconds, trips) in pages.items():
        has_replica = label != NO_REPLICA
        y += _ROW if has_replica else _ROW + 10
        width = max(1.0, _MAX_WIDTH * seconds / maximum)
        color = _BLUE if has_replica else _GRAY
        result = f"{seconds * 1000:,.0f} ms, {trips} round trip{'' if trips == 1 else 's'}"
        parts += [
            *([] if has_replica else [f'<text x="0" y="{y}">leader {place}</text>']),
            f'<text x="{_LEFT - 8}" y="{y}" text-anchor="end">{label}</text>',
            f'<rect x="{_LEFT}" y="{y - 15}" width="{width:.1f}" height="20" fill="{color}"/>',
            f'<text x="{_LEFT + width + 8:.1f}" y="{y}">{result}</text>',
        ]
    head = (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="760" height="{y + 14}" viewBox="0 0 760 {y + 14}" '
        f'font-family="sans-serif" font-size="14" fill="{_GRAY}">'
    )
    file.write_text("\n".join([head, *parts, "</svg>\n"]))
