#!/usr/bin/env python3
# mypy: ignore-errors
"""Draws the panels of the dashboard as one SVG, with data from a running Prometheus.

Usage: picture.py ADDRESS DASHBOARD SECONDS OUT    plots the last SECONDS from the Prometheus API at ADDRESS
"""

import html
import json
import sys
import time
import urllib.parse
import urllib.request

W, H, COLUMNS, GAP, HEAD = 300, 150, 4, 12, 40
COLORS = ["#3274d9", "#e0752d", "#56a64b", "#a352cc", "#c4162a", "#806eb7", "#b7950b", "#1f9d8f"]


def query(address, expr, start, end, step):
    asked = urllib.parse.urlencode({"query": expr, "start": start, "end": end, "step": step})
    with urllib.request.urlopen(f"http://{address}/api/v1/query_range?{asked}", timeout=30) as answer:
        return json.load(answer)["data"]["result"]


def short(value, unit):
    if unit == "s" and value:
        for factor, name in ((1, "s"), (1e-3, "ms"), (1e-6, "µs")):
            if abs(value) >= factor:
                return f"{value / factor:.3g} {name}"
    if unit == "percentunit":
        return f"{100 * value:.3g} %"
    for factor, name in ((1e9, "G"), (1e6, "M"), (1e3, "k")):
        if abs(value) >= factor:
            return f"{value / factor:.3g}{name}" + ("B" if unit == "bytes" else "")
    return f"{value:.3g}" + ("B" if unit == "bytes" else "")


def legend(template, labels):
    for name, value in labels.items():
        template = template.replace("{{" + name + "}}", value)
    return template


def draw(panel, address, start, end, step, x, y):
    unit = panel["fieldConfig"]["defaults"]["unit"]
    series = []
    for target in panel["targets"]:
        expr = target["expr"].replace("$__rate_interval", "15s").replace("$instance", ".*")
        for result in query(address, expr, start, end, step):
            points = [(float(at), float(value)) for at, value in result["values"] if value not in ("NaN", "+Inf", "-Inf")]
            if points:
                series.append((legend(target["legendFormat"], result["metric"]), points))
    series.sort()
    top = max((value for _, points in series for _, value in points), default=1) or 1
    out = [f'<g transform="translate({x},{y})"><rect width="{W}" height="{H}" fill="#fff" stroke="#d0d4da"/>']
    out.append(f'<text x="8" y="16" class="t">{html.escape(panel["title"])}</text>')
    out.append(f'<text x="{W - 8}" y="16" class="m" text-anchor="end">max {short(top, unit)}</text>')
    shown = series[:8]
    for number, (name, points) in enumerate(shown):
        place = lambda at, value: f"{8 + (at - start) / (end - start) * (W - 16):.1f},{102 - max(value, 0) / top * 76:.1f}"
        line = " ".join(place(*point) for point in points)
        color = COLORS[number % len(COLORS)]
        out.append(f'<polyline points="{line}" fill="none" stroke="{color}" stroke-width="1.4"/>')
        column, row = number % 2, number // 2
        out.append(f'<text x="{8 + column * (W // 2 - 4)}" y="{114 + row * 10}" class="l" style="fill:{color}">{html.escape(name[:34])}</text>')
    if not series:
        out.append('<text x="8" y="60" class="m">no data</text>')
    out.append("</g>")
    return "".join(out)


def main():
    address, dashboard, seconds, path = sys.argv[1:]
    with open(dashboard, encoding="utf-8") as file:
        panels = json.load(file)["panels"]
    end = time.time()
    start = end - float(seconds)
    step = max(1, int(float(seconds) / 120))
    body, y, column = [], HEAD, 0
    for panel in panels:
        if panel["type"] == "row":
            y, column = y + (H + GAP if column else 0), 0
            body.append(f'<text x="{GAP}" y="{y + 14}" class="r">{html.escape(panel["title"])}</text>')
            y += 22
            continue
        body.append(draw(panel, address, start, end, step, GAP + column * (W + GAP), y))
        column += 1
        if column == COLUMNS:
            y, column = y + H + GAP, 0
    y += H + GAP if column else 0
    width = GAP + COLUMNS * (W + GAP)
    style = "text{font-family:sans-serif;fill:#24292e}.h{font-size:16px;font-weight:bold}.r{font-size:13px;font-weight:bold}.t{font-size:11px;font-weight:bold}.m{font-size:9px}.l{font-size:8px}"
    title = f"Keswick: the queries of the dashboard over {seconds} s of a test run, from the API of Prometheus"
    with open(path, "w", encoding="utf-8") as file:
        file.write(f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {y}" width="{width}" height="{y}"><style>{style}</style><rect width="{width}" height="{y}" fill="#f4f5f7"/><text x="{GAP}" y="26" class="h">{html.escape(title)}</text>{"".join(body)}</svg>\n')


if __name__ == "__main__":
    main()
