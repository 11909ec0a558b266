#!/usr/bin/env python3
# mypy: ignore-errors
"""Draws a trace as SVG. Reads the response of Jaeger's query API (/api/traces/ID) from standard input."""

import html
import json
import sys

ROW, LEFT, WIDTH, HEAD = 22, 420, 560, 46
COLORS = ["#2a6f97", "#bc6c25", "#588157", "#7b2cbf", "#9d0208"]


def main():
    trace = json.load(sys.stdin)["data"][0]
    spans = {span["spanID"]: span for span in trace["spans"]}
    children = {}
    for span in spans.values():
        parents = [ref["spanID"] for ref in span["references"] if ref["spanID"] in spans]
        children.setdefault(parents[0] if parents else None, []).append(span)
    rows = []

    def walk(parent, depth):
        for span in sorted(children.get(parent, []), key=lambda span: span["startTime"]):
            rows.append((depth, span))
            walk(span["spanID"], depth + 1)

    walk(None, 0)

    def node(span):
        tags = trace["processes"][span["processID"]]["tags"]
        return next((tag["value"] for tag in tags if tag["key"] == "service.instance.id"), "?")

    nodes = sorted({node(span) for _, span in rows})
    color = {name: COLORS[index % len(COLORS)] for index, name in enumerate(nodes)}
    start = min(span["startTime"] for _, span in rows)
    total = max(span["startTime"] + span["duration"] for _, span in rows) - start
    height = HEAD + ROW * len(rows) + 12
    out = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{LEFT + WIDTH + 90}" height="{height}" '
        'font-family="sans-serif" font-size="12">',
        '<rect width="100%" height="100%" fill="white"/>',
    ]
    for index, name in enumerate(nodes):
        x = 12 + 90 * index
        out.append(f'<rect x="{x}" y="12" width="12" height="12" fill="{color[name]}"/>')
        out.append(f'<text x="{x + 18}" y="22">{html.escape(name)}</text>')
    out.append(f'<text x="{LEFT}" y="22" fill="#555">{total / 1000:.1f} ms in all</text>')
    for index, (depth, span) in enumerate(rows):
        y = HEAD + ROW * index
        x = LEFT + WIDTH * (span["startTime"] - start) / total
        width = max(1.5, WIDTH * span["duration"] / total)
        text = html.escape(span["operationName"].replace("kes.cluster.v1.", ""))
        out.append(f'<text x="{12 + 14 * depth}" y="{y + 13}">{text}</text>')
        out.append(
            f'<rect x="{x:.1f}" y="{y + 3}" width="{width:.1f}" height="13" rx="2" fill="{color[node(span)]}"/>'
        )
        out.append(f'<text x="{x + width + 5:.1f}" y="{y + 13}" fill="#555">{span["duration"] / 1000:.2f} ms</text>')
    out.append("</svg>")
    print("\n".join(out))


main()
