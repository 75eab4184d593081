"""Draws the history of a sweep and the importance of its parameters as SVG, like `bonfire sweep plot` draws curves."""

from __future__ import annotations

import html
import math
from typing import Any

from .._runtime._names import keep_pickled_names

_WIDTH, _HEIGHT = 900, 480
_LEFT, _RIGHT, _TOP, _BOTTOM = 80, 880, 40, 430
_BAR_HEIGHT, _BAR_LEFT, _BAR_WIDTH = 26, 240, 580
_BLUE, _ORANGE, _GREY = "#0072b2", "#d55e00", "#aaaaaa"


class Chart(str):
    """The text of an SVG file, which a notebook shows as a picture."""

    __slots__ = ()

    def _repr_svg_(self) -> str:
        return str(self)

    def __repr__(self) -> str:
        return "<a chart; plot(to='chart.svg') writes it to a file>"


def history(sweep: dict[str, Any]) -> Chart:
    """A dot for the value of each trial, and a line for the best one so far."""
    trials = [trial for trial in sweep["trials"] if trial["value"] is not None]
    if not trials:
        raise LookupError(f"no trial of {sweep['sweep']} has a value")
    objective = sweep["objective"]
    numbers = _ticks([trial["number"] for trial in trials], step_min=1)
    values = _ticks([trial["value"] for trial in trials])

    def x(number: float) -> float:
        return _scale(number, numbers, _LEFT, _RIGHT)

    def y(value: float) -> float:
        return _scale(value, values, _BOTTOM, _TOP)

    parts = [_text((_LEFT + _RIGHT) / 2, _BOTTOM + 38, "trial", "middle")]
    parts += [_text(x(n), _BOTTOM + 18, f"{n:.0f}", "middle") for n in numbers]
    for value in values:
        parts.append(_path(f"M{_LEFT},{y(value)}H{_RIGHT}", _GREY, 0.5))
        parts.append(_text(_LEFT - 8, y(value) + 4, f"{value:.8g}", "end"))
    better = max if objective["goal"] == "maximize" else min
    best, line = None, ""
    for trial in trials:
        at, value = x(trial["number"]), trial["value"]
        counts = trial.get("feasible") is not False and trial.get("repeats") is None
        if counts:
            best = value if best is None else better(best, value)
            line += f"H{at}V{y(best)}" if line else f"M{at},{y(best)}"
        colour = _BLUE if counts and trial["state"] == "completed" else _GREY
        title = f"trial {trial['number']}, {trial['state']}: {value:.6g}"
        parts.append(
            f'<circle cx="{at}" cy="{y(value)}" r="3.5" fill="{colour}"><title>{title}</title></circle>'
        )
    parts.append(_path(line, _ORANGE, 2))
    title = f"{objective['metric']} of {sweep['sweep']}, and the best so far"
    return _chart(title, _HEIGHT, parts)


def importance(name: str, rows: list[dict[str, Any]]) -> Chart:
    """A bar for each row of `bonfire sweep importance`."""
    parts = []
    for number, row in enumerate(rows):
        top, share = _TOP + number * _BAR_HEIGHT, row["importance"]
        width = round(max(share, 0) * _BAR_WIDTH, 1)
        parts += [
            _text(_BAR_LEFT - 8, top + 14, row["parameter"], "end"),
            f'<rect x="{_BAR_LEFT}" y="{top}" width="{width}" height="20" fill="{_BLUE}"/>',
            _text(_BAR_LEFT + width + 6, top + 14, f"{share:.4f}"),
        ]
    height = _TOP + len(rows) * _BAR_HEIGHT + 14
    return _chart(f"importance of the parameters of {name}", height, parts)


def _ticks(values: list[float], step_min: float = 0) -> list[float]:
    """At least two round numbers, which enclose the values."""
    low, high = min(values), max(values)
    rough = max(high / 6 - low / 6 or abs(low) / 10 or 1, step_min, 1e-300)
    unit = 10.0 ** math.floor(math.log10(rough))
    step = next((unit * n for n in (1, 2, 5) if unit * n >= rough), unit * 10)
    first = math.floor(low / step)
    count = max(math.ceil(high / step) - first, 1)
    ticks = [(first + number) * step for number in range(count + 1)]
    # Values may differ only in their last digit.
    return ticks if ticks[0] < ticks[-1] else [low - abs(low), high + abs(high)]


def _scale(value: float, ticks: list[float], start: int, end: int) -> float:
    return round(start + (value - ticks[0]) / (ticks[-1] - ticks[0]) * (end - start), 1)


def _text(x: float, y: float, text: str, anchor: str = "start") -> str:
    return f'<text x="{x}" y="{y}" text-anchor="{anchor}" fill="#3c3c3c">{html.escape(text)}</text>'


def _path(steps: str, colour: str, width: float) -> str:
    return f'<path d="{steps}" fill="none" stroke="{colour}" stroke-width="{width}"/>'


def _chart(title: str, height: int, parts: list[str]) -> Chart:
    size = f'viewBox="0 0 {_WIDTH} {height}" width="{_WIDTH}" height="{height}"'
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="12">',
        '<rect width="100%" height="100%" fill="white"/>',
        _text(_LEFT, 22, title),
        *parts,
        "</svg>\n",
    ]
    return Chart("\n".join(lines))


keep_pickled_names(__name__)
