"""Draws the time of a request at three sites, beside etcd."""

import matplotlib
from matplotlib.figure import Figure

KINDS = {"write": "Write", "read": "Read", "ordered write": "Write in a total order"}
SITES = ["0 ms", "40 ms", "150 ms"]


def draw(rows, path):
    """Writes an SVG file. `rows` must contain those of `request_times`."""
    rows = {row.measure: row for row in rows}
    matplotlib.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "", "font.size": 9})
    figure = Figure(figsize=(9, 3.2), layout="constrained")
    panels = figure.subplots(1, len(KINDS), sharey=True)
    for panel, (kind, title) in zip(panels, KINDS.items()):
        found = [rows[f"{kind} at site {site}"] for site in range(3)]
        for name, shift, colour, times in [("chinwag", -0.2, "#0072b2", [row.ours for row in found]),
                                           ("etcd", 0.2, "#e69f00", [row.theirs for row in found])]:
            bars = panel.bar([site + shift for site in range(3)], times, 0.38, color=colour, label=name)
            panel.bar_label(bars, [f"{ms:.1f}" if ms < 10 else f"{ms:.0f}" for ms in times], padding=2)
        panel.set_title(title)
        panel.set_xticks(range(3), SITES)
        panel.spines[["top", "right"]].set_visible(False)
    panels[0].set_ylabel("median time of a request, ms")
    panels[0].margins(y=0.1)
    panels[0].legend(frameon=False, loc="upper left")
    figure.supxlabel("round trip from the site of the client to the site of the leader", fontsize=9)
    figure.savefig(path, metadata={"Date": None})
