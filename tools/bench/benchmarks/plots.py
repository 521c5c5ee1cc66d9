"""Draws the results of the parts that have run. Needs matplotlib."""

import math

import matplotlib
from matplotlib.figure import Figure

from .size_rows import sizes_of
from .table import PEERS

# Colour-blind people can tell these apart (Okabe and Ito).
COLOURS = {"chinwag": "#0072b2", "valkey": "#009e73", "etcd": "#e69f00"}
KINDS = {"write": "Write", "read": "Read that may be stale", "ordered write": "Write in a total order"}
SITES = ["0 ms", "40 ms", "150 ms"]


def draw(rows, samples, directory):
    """Writes an SVG file for each plot that has its results."""
    matplotlib.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "", "font.size": 9,
                                "axes.spines.top": False, "axes.spines.right": False})
    rates = [row for row in rows if row.unit == "per s" and row.judged()]
    times = {row.measure: row for row in rows if " at site " in row.measure}
    sizes = samples if sizes_of(samples, "chinwag", "keys") else None
    directory.mkdir(parents=True, exist_ok=True)
    for name, plot, results in [("ratios", ratios, rates), ("three-sites", three_sites, times), ("size", size, sizes),
                                ("soak", soak, samples.get("soak")), ("overload", overload, samples.get("overload"))]:
        if results:
            figure = Figure(figsize=(9, 3.2), layout="constrained")
            plot(figure, results)
            figure.savefig(directory / f"{name}.svg", metadata={"Date": None})


def ratios(figure, rows):
    figure.set_figheight(1 + 0.22 * len(rows))
    panel = figure.subplots()
    colours = [COLOURS["etcd" if row.peer == "etcd" else "valkey"] for row in rows]
    bars = panel.barh(range(len(rows)), [row.judged() - 1 for row in rows], left=1, color=colours)
    panel.bar_label(bars, [f"{row.judged():.2f}" for row in rows], padding=2)
    panel.set_yticks(range(len(rows)), [f"{row.measure} ({PEERS.get(row.peer, row.peer)})" for row in rows])
    panel.set_xscale("log")
    panel.set_xticks([0.1, 0.25, 0.5, 1, 2, 4, 8], ["0.1", "0.25", "0.5", "1", "2", "4", "8"])
    panel.minorticks_off()
    panel.margins(x=0.12)
    panel.axvline(1, color="black", linewidth=0.8)
    panel.set_ylim(len(rows), -1)
    panel.set_xlabel("the rate of chinwag, as a multiple of that of its peer")


def three_sites(figure, rows):
    panels = figure.subplots(1, len(KINDS), sharey=True)
    for panel, (kind, title) in zip(panels, KINDS.items()):
        found = [rows[f"{kind} at site {site}"] for site in range(3)]
        for name, shift, colour, times in [("chinwag", -0.2, COLOURS["chinwag"], [row.ours for row in found]),
                                           ("etcd", 0.2, COLOURS["etcd"], [row.theirs for row in found])]:
            bars = panel.bar([site + shift for site in range(3)], times, 0.38, color=colour, label=name)
            panel.bar_label(bars, [f"{ms:.1f}" if ms < 10 else f"{ms:.0f}" for ms in times], padding=2)
        panel.set_title(title)
        panel.set_xticks(range(3), SITES)
    panels[0].set_ylabel("median time of a request, ms")
    panels[0].margins(y=0.1)
    panels[0].legend(frameon=False, loc="upper left")
    figure.supxlabel("round trip from the site of the client to the site of the leader", fontsize=9)


def size(figure, results):
    measures = [("Memory without file cache, MiB", "fill", "anonymous_mib"),
                ("99.9th percentile of a put, ms", "put", "p999_ms"), ("Start after a kill, s", "start", "median_s")]
    panels = figure.subplots(1, len(measures), sharex=True)
    for panel, (title, step, name) in zip(panels, measures):
        for (system, colour), marker in zip(COLOURS.items(), "os^"):
            points = [(int(size), results[system]["keys"][size].get(step, {}).get(name))
                      for size in sizes_of(results, system, "keys")]
            if points := [point for point in points if point[1]]:
                panel.loglog(*zip(*points), color=colour, marker=marker, label=PEERS.get(system, system))
        panel.set_title(title)
    panels[0].legend(frameon=False)
    figure.supxlabel("keys with values of 100 bytes", fontsize=9)


def soak(figure, samples):
    millions = [sessions / 1e6 for sessions, _ in samples]
    for index, (panel, title) in enumerate(zip(figure.subplots(1, 2), ["Memory, MiB", "Data directory, MiB"])):
        for member, colour in enumerate(COLOURS.values()):
            panel.plot(millions, [usage[member][index] or math.nan for _, usage in samples], color=colour, label=f"rm{member}")
        panel.set_title(title)
    panel.legend(frameon=False)
    figure.supxlabel("sessions, millions; rm2 is absent for most of them", fontsize=9)


def overload(figure, results):
    load, *recoveries = figure.subplots(1, 3, sharey=True)
    for client, result in results.items():
        style = {"color": COLOURS[client.split()[0]], "linestyle": "--" if "pool" in client else "-", "label": client}
        load.plot(*zip(*result["goodput"]), marker="o", markersize=4, **style)
        for panel, event in zip(recoveries, ["stall", "spike"]):
            panel.plot(*zip(*result[event][1]), **style)

    load.set(title="Lasting load", xlabel="offered load, as a multiple of the capacity",
             ylabel="puts a second that succeed in time", xlim=0, ylim=0)
    for panel, event in zip(recoveries, ["stall", "spike"]):
        seconds = results["chinwag"][event][0]
        panel.axvspan(-seconds, 0, color="0.9")
        panel.set(title=f"A {event} of {seconds:g} s", xlabel=f"seconds after the {event}")
    figure.legend(*load.get_legend_handles_labels(), loc="outside upper center", ncols=len(results), frameon=False)
