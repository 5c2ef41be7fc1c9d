"""Draws the plot of docs/performance.md: TPC-B on the disk, by number of clients.

Reads the JSON lines of `cargo xtask bench` from standard input, and writes SVG to standard output.
"""

import json
import math
import sys

PLOT_TITLE = "TPC-B, disk: scaling"
# The label and the color of each curve, in the order of the bars.
PEERS = {
    "stock": ("one stock server", "#999999"),
    "pg_quorum": ("pg_quorum", "#0072b2"),
    "receivers": ("six WAL receivers", "#e69f00"),
    "standbys": ("six hot standbys", "#009e73"),
}
WIDTH, HEIGHT = 840, 360
LEFT, RIGHT, TOP, BOTTOM = 20, 820, 90, 325


def text(x, y, content, size=13, anchor="middle"):
    print(f'<text x="{x:.0f}" y="{y:.0f}" font-size="{size}" text-anchor="{anchor}">{content}</text>')


def rectangle(x, y, width, height, color):
    print(f'<rect x="{x:.0f}" y="{y:.0f}" width="{width:.0f}" height="{height:.0f}" fill="{color}"/>')


lines = [json.loads(line) for line in sys.stdin]
curves = {line["curve"]: dict(line["points"]) for line in lines if line.get("plot", {}).get("title") == PLOT_TITLE}
if not PEERS.keys() <= curves.keys():
    sys.exit("invalid input: expected the output of the benchmark commit with all peers")
highest_tps = max(max(curves[peer].values()) for peer in PEERS)
group_width = (RIGHT - LEFT) / len(curves["pg_quorum"])
bar_width = math.floor(group_width / (len(PEERS) + 0.6))

print(f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{HEIGHT}"', end=" ")
print(f'viewBox="0 0 {WIDTH} {HEIGHT}" font-family="sans-serif">')
rectangle(0, 0, WIDTH, HEIGHT, "white")
text(LEFT, 26, "pgbench TPC-B, transactions per second", size=16, anchor="start")
for index, (label, color) in enumerate(PEERS.values()):
    rectangle(LEFT + 170 * index, 42, 12, 12, color)
    text(LEFT + 170 * index + 18, 53, label, anchor="start")
for group, clients in enumerate(curves["pg_quorum"]):
    center = LEFT + group_width * (group + 0.5)
    text(center, BOTTOM + 22, "1 client" if clients == 1 else f"{clients:.0f} clients")
    for index, (peer, (_, color)) in enumerate(PEERS.items()):
        tps = curves[peer][clients]
        x = center + bar_width * (index - len(PEERS) / 2)
        height = round((BOTTOM - TOP) * tps / highest_tps)
        rectangle(x + 1, BOTTOM - height, bar_width - 2, height, color)
        text(x + bar_width / 2, BOTTOM - height - 5, f"{tps:,.0f}", size=11)
rectangle(LEFT, BOTTOM, RIGHT - LEFT, 1, "black")
print("</svg>")
