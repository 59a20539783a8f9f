"""Draws the output of perf/curve as SVG: a panel for each kind of log and each percentile."""

import math

from .tables import Row

WIDTH, HEIGHT = 440, 270
LEFT, RIGHT, TOP, BOTTOM = 62, 20, 34, 44
LEGEND_HEIGHT = 30
# Distinct also with impaired colour vision.
COLOURS = ("#0072b2", "#d55e00", "#009e73")


def text(x: float, y: float, content: str, anchor: str = "middle", more: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}"{more}>{content}</text>'


def duration(us: int) -> str:
    return f"{us} µs" if us < 1000 else f"{us // 1000} ms" if us < 10**6 else f"{us // 10**6} s"


def panel(title: str, series: dict[str, list[tuple[int, int]]]) -> list[str]:
    """`series` has the rates and latencies of each server. The latency axis is logarithmic."""
    rates = sorted({rate for points in series.values() for rate, _ in points})
    exponents = [math.log10(us) for points in series.values() for _, us in points]
    low = math.floor(min(exponents))
    high = max(math.ceil(max(exponents)), low + 1)

    def x(rate: int) -> float:
        return LEFT + (WIDTH - LEFT - RIGHT) * rate / rates[-1]

    def y(us: float) -> float:
        return HEIGHT - BOTTOM - (HEIGHT - TOP - BOTTOM) * (math.log10(us) - low) / (high - low)

    parts = [text(WIDTH / 2, TOP - 14, title, more=' font-weight="bold"')]
    for us in (step * 10**exponent for exponent in range(low, high + 1) for step in (1, 3)):
        if us <= 10**high:
            parts.append(f'<path d="M{LEFT} {y(us):.0f}H{WIDTH - RIGHT}" stroke="#ddd"/>')
            parts.append(text(LEFT - 6, y(us) + 4, duration(us), "end"))
    parts += [text(x(rate), HEIGHT - BOTTOM + 16, f"{rate / 1000:g}") for rate in rates]
    parts.append(text(WIDTH / 2, HEIGHT - 10, "thousand requests per second"))
    for at, points in enumerate(series.values()):
        path = " ".join(f"{x(rate):.0f},{y(us):.0f}" for rate, us in points)
        parts.append(f'<polyline points="{path}" fill="none" stroke="{COLOURS[at]}" stroke-width="2"/>')
        parts += [f'<circle cx="{x(rate):.0f}" cy="{y(us):.0f}" r="3" fill="{COLOURS[at]}"/>' for rate, us in points]
    return parts


def svg(rows: list[Row]) -> str:
    logs, servers = (list(dict.fromkeys(row[title] for row in rows)) for title in ("log", "server"))
    width, height = 2 * WIDTH, len(logs) * HEIGHT + LEGEND_HEIGHT
    parts = [f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" '
             f'viewBox="0 0 {width} {height}" font-family="sans-serif" font-size="12">',
             f'<rect width="{width}" height="{height}" fill="white"/>']
    for at, server in enumerate(servers):
        left = width / 2 + 130 * (at - len(servers) / 2)
        parts += [f'<path d="M{left:.0f} 16h24" stroke="{COLOURS[at]}" stroke-width="3"/>',
                  text(left + 30, 20, server, "start")]
    for line, log in enumerate(logs):
        for column, percentile in enumerate(("p50", "p99")):
            series = {server: [(int(row["requests/s"]), int(row[f"{percentile} µs"])) for row in rows
                               if (row["log"], row["server"]) == (log, server)] for server in servers}
            parts += [f'<g transform="translate({column * WIDTH} {LEGEND_HEIGHT + line * HEIGHT})">',
                      *panel(f"{percentile}, log {log}", series), "</g>"]
    return "\n".join([*parts, "</svg>\n"])
