"""Bars and lines as SVG, which a page shows without a script, on a light or a dark ground."""

from __future__ import annotations

import math
from collections.abc import Mapping
from html import escape

WIDTH, LABELS, VALUES = 680, 290, 60
TOP, ROW, BAR = 34, 24, 16
TEXT_COLOUR, BAR_COLOUR = "#7d8590", "#3b82c4"
LINE_COLOURS = (BAR_COLOUR, "#d9822b", "#2f9e6e", "#b455b6", "#d1495b")
PLOT_LEFT, PLOT_WIDTH, PLOT_HEIGHT = 40, 480, 260


def _opening(title: str, height: int) -> list[str]:
    return [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}"'
        f' font-family="sans-serif" font-size="13" fill="{TEXT_COLOUR}">',
        f'<text x="0" y="16" font-weight="bold">{escape(title)}</text>',
    ]


def bars(title: str, values: Mapping[str, float], mark: str) -> str:
    """A bar for each value. A dashed line stands at 1, and `mark` says what that is."""
    unit, bottom = (WIDTH - LABELS - VALUES) / max(1.0, *values.values()), TOP + ROW * len(values)
    one = LABELS + unit
    parts = _opening(title, bottom + ROW)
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


def lines(title: str, series: Mapping[str, Mapping[float, float]], unit: str, note: str) -> str:
    """A line for each series of multiples by size, beside a dashed straight line. Both axes are linear."""
    sizes = [size for points in series.values() for size in points] or [1]
    first, last, bottom = min(sizes), max(sizes), TOP + PLOT_HEIGHT
    highest = max([last / first, *(value for points in series.values() for value in points.values())])

    def x(size: float) -> str:
        return f"{PLOT_LEFT + size / last * PLOT_WIDTH:.0f}"

    def y(value: float) -> str:
        return f"{bottom - value / highest * PLOT_HEIGHT:.0f}"

    parts = _opening(title, bottom + 2 * ROW)
    parts.append(f'<path d="M{x(0)} {TOP}V{bottom}H{x(last)}" fill="none" stroke="{TEXT_COLOUR}"/>')
    for factor in (2**step for step in range(int(math.log2(last / first)) + 1)):
        parts.append(f'<text x="{x(first * factor)}" y="{bottom + 16}" text-anchor="middle">{first * factor:g}</text>')
        if factor >= highest / 10:  # smaller labels would overlap
            parts.append(f'<text x="{PLOT_LEFT - 6}" y="{y(factor)}" dy="4" text-anchor="end">{factor}</text>')
    legend = PLOT_LEFT + PLOT_WIDTH + 24
    styles = [
        f'stroke="{TEXT_COLOUR}" stroke-dasharray="3"',
        *(f'stroke="{one}" stroke-width="2"' for one in LINE_COLOURS),
    ]
    drawn = {"a straight line": {first: 1, last: last / first}, **series}
    for place, (label, points) in enumerate(drawn.items()):
        path, top = "L".join(f"{x(size)} {y(value)}" for size, value in points.items()), TOP + ROW * place + 8
        parts += [
            f'<path d="M{path}M{legend} {top}h20" fill="none" {styles[place]}/>',
            f'<text x="{legend + 26}" y="{top + 4}">{escape(label)}</text>',
        ]
    parts += [
        f'<text x="{legend}" y="{bottom + 16}">{escape(unit)}</text>',
        f'<text x="0" y="{bottom + ROW + 18}">{escape(note)}</text>',
        "</svg>\n",
    ]
    return "\n".join(parts)
