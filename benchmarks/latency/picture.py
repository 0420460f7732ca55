"""Draw the bar chart of request times in docs/latency.svg."""

from collections.abc import Mapping, Sequence
from pathlib import Path

# These colors are legible on both light and dark backgrounds.
_GRAY = "#808080"
_BLUE = "#2f81f7"
_ORANGE = "#d9822b"
SYSTEMS = {"pyrqlite": _BLUE, "pyrqlite with a replica": _ORANGE, "PostgreSQL": _GRAY}
_LEFT = 230
_TOP = 84
_PANEL = 190
_MAX_WIDTH = 130
_ROW = 56
_BAR = 15


def draw(results: Mapping[int, Mapping[str, Sequence[float]]], file: Path) -> None:
    """Write an SVG file. `results[delay][request]` holds the milliseconds of each of `SYSTEMS`."""
    titles = list(next(iter(results.values())))
    parts = [
        _text(0, 16, "Milliseconds per request. Shorter is better; each column has its own scale.")
    ]
    for index, (name, color) in enumerate(SYSTEMS.items()):
        parts.append(_bar(_LEFT + index * _PANEL, 30, _BAR, color, name))
    parts += [_text(0, _TOP + row * _ROW + 27, title) for row, title in enumerate(titles)]
    for column, (delay, times) in enumerate(results.items()):
        x = _LEFT + column * _PANEL
        scale = _MAX_WIDTH / max(max(group) for group in times.values())
        parts.append(_text(x, _TOP - 10, f"{delay} ms away" if delay else "same machine", "bold"))
        for row, group in enumerate(times.values()):
            for index, (time, color) in enumerate(zip(group, SYSTEMS.values(), strict=True)):
                label = f"{time:.1f}" if time < 10 else f"{time:,.0f}"
                parts.append(_bar(x, _TOP + row * _ROW + index * _BAR, time * scale, color, label))
    width, height = _LEFT + len(results) * _PANEL, _TOP + len(titles) * _ROW
    head = (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" '
        f'viewBox="0 0 {width} {height}" font-family="sans-serif" font-size="13" fill="{_GRAY}">'
    )
    file.write_text("\n".join([head, *parts, "</svg>\n"]))


def _text(x: float, y: int, text: str, weight: str = "normal") -> str:
    return f'<text x="{x:.1f}" y="{y}" font-weight="{weight}">{text}</text>'


def _bar(x: int, y: int, width: float, color: str, label: str) -> str:
    bar = f'<rect x="{x}" y="{y}" width="{width:.1f}" height="{_BAR - 1}" fill="{color}"/>'
    return bar + _text(x + width + 5, y + 12, label)
