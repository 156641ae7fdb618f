"""Horizontal bars as SVG, which a page shows without a script, on a light or a dark ground."""

from __future__ import annotations

from collections.abc import Mapping
from html import escape

WIDTH, LABELS, VALUES = 680, 290, 60
TOP, ROW, BAR = 34, 24, 16
TEXT_COLOUR, BAR_COLOUR = "#7d8590", "#3b82c4"


def bars(title: str, values: Mapping[str, float], mark: str) -> str:
    """A bar for each value. A dashed line stands at 1, and `mark` says what that is."""
    unit, bottom = (WIDTH - LABELS - VALUES) / max(1.0, *values.values()), TOP + ROW * len(values)
    one = LABELS + unit
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{bottom + ROW}"'
        f' font-family="sans-serif" font-size="13" fill="{TEXT_COLOUR}">',
        f'<text x="0" y="16" font-weight="bold">{escape(title)}</text>',
    ]
    for place, (label, value) in enumerate(values.items()):
        top, length = TOP + ROW * place, value * unit
        parts += [
            f'<text x="{LABELS - 8}" y="{top + 13}" text-anchor="end">{escape(label)}</text>',
            f'<rect x="{LABELS}" y="{top}" width="{length:.0f}" height="{BAR}" fill="{BAR_COLOUR}"/>',
            f'<text x="{max(LABELS + length, one) + 6:.0f}" y="{top + 13}">{value:.2g}</text>',
        ]
    parts += [
        f'<path d="M{one:.0f} {TOP - 4}V{bottom}" stroke="{TEXT_COLOUR}" stroke-dasharray="3"/>',
        f'<text x="{one:.0f}" y="{bottom + 16}" text-anchor="middle">{escape(mark)}</text>',
        "</svg>\n",
    ]
    return "\n".join(parts)
