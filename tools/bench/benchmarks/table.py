"""The rows of the tables that `run.py` prints. The parts measure them."""

import dataclasses

PEERS = {"valkey": "Valkey", "etcd": "etcd"}
HEAD = "| measure | chinwag | peer | ratio | target | result |\n|---|--:|---|--:|---|---|"


@dataclasses.dataclass
class Row:
    """A row with a peer has a target for the ratio, and any other row for chinwag's figure."""

    measure: str
    ours: float | None
    unit: str
    peer: str = ""
    theirs: float | None = None
    at_most: float | None = None
    at_least: float | None = None

    def judged(self):
        if not self.peer:
            return self.ours
        return self.ours / self.theirs if self.theirs and self.ours is not None else None

    def verdict(self):
        if self.at_most is None and self.at_least is None:
            return ""
        if self.judged() is None:
            return "not compared"
        is_met = self.judged() <= self.at_most if self.at_least is None else self.judged() >= self.at_least
        return "met" if is_met else "**missed**"

    def __str__(self):
        is_compared = self.peer and self.theirs
        unit = "×" if self.peer else self.unit
        target = f"≤ {self.at_most} {unit}" if self.at_most else f"≥ {self.at_least} {unit}" if self.at_least else ""
        cells = [self.measure, f"{number(self.ours)} {self.unit}",
                 f"{PEERS.get(self.peer, self.peer)}: {number(self.theirs)}" if is_compared else "",
                 number(self.judged()) if is_compared else "", target, self.verdict()]
        return f"| {' | '.join(cell.strip() for cell in cells)} |"


def number(value):
    if value is None:
        return "-"
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"


def print_head(*cells):
    print()
    print_row(*cells)
    print("|---|" + "--:|" * (len(cells) - 1), flush=True)


def print_row(*cells):
    print(f"| {' | '.join(cells)} |", flush=True)
