"""Generates the reference pages of the book from the programs in target/debug and from doc comments.

    python3 scripts/book/reference.py [--check]

With --check, it writes nothing, and fails if a page differs. Needs Python 3.11.
"""

import difflib
import glob
import json
import os
import re
import socket
import subprocess
import sys
import tempfile
import textwrap
import time
import tomllib
import urllib.request

from run import PROGRAMS, ROOT

# Seconds for the start of a cluster.
TIMEOUT = 60

# The sections of a config file, and the structures that define them.
SECTIONS = {"": "Config", "replica": "ReplicaConfig", "replica.durability": "DurabilityConfig",
            "client": "ClientConfig"}

# The settings that `chinwag cluster` chooses itself. It writes the defaults of all others.
CHOSEN = {"cluster", "service", "replicas", "key_file", "id", "data_dir", "http_listen", "api"}

# A replica omits a metric with labels until it has a sample. These ones get their first sample late.
LATE_METRICS = ["api_requests", "api_request_seconds", "dropped", "peer_in_flight_bytes", "peer_loss_ratio",
                "peer_round_trip_seconds", "peer_silent_seconds", "peer_uncompared_seconds", "peer_value_differs"]

# The files in models/large/catalogue/src/properties, and their headings.
TOPICS = {"sessions": "Sessions", "causality": "Causal order", "convergence": "Convergence",
          "bookkeeping": "Timestamps and logs", "fields": "Durable state", "ordered": "Ordered updates",
          "reconfiguration": "Reconfiguration", "absences": "Long absences", "store": "The store",
          "checked": "Checked updates", "subscriptions": "Subscriptions", "step_properties": "Single steps"}

# The properties without a predicate in these files.
OF_RUNS = {
    "gossip terminates": "After the last fault, every run reaches a state in which no replica has anything to send.",
    "client histories are causally consistent":
        "The requests and answers of all clients fit one causal order. This check uses no timestamps.",
}


def output(program, *arguments):
    return subprocess.check_output([os.path.join(PROGRAMS, program), *arguments], text=True)


def text_of(*patterns):
    paths = (path for pattern in patterns for path in sorted(glob.glob(os.path.join(ROOT, pattern))))
    return "".join(open(path).read() for path in paths)


def paragraph(text):
    return textwrap.fill(text, 120, break_on_hyphens=False, break_long_words=False)


def table(head, rows):
    lines = [f"| {' | '.join(cells)} |" for cells in [head, *rows]]
    return "\n".join([lines[0], "|---" * len(head) + "|", *lines[1:]])


def first_paragraph(comment):
    """Returns the first paragraph of a doc comment as one line, without its links."""
    lines = "\n".join(line.strip().removeprefix("///").strip() for line in comment.strip().splitlines())
    return re.sub(r"\[(`[^`]+`)\](\([^)]*\))?", r"\1", lines.split("\n\n")[0].replace("\n", " "))


def observe_replica():
    """Starts a cluster, and returns the configuration and the metrics of its first replica."""
    with tempfile.TemporaryDirectory() as directory:
        command = [os.path.join(PROGRAMS, "chinwag"), "cluster", "--dir", directory, "--watch", "--json"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as cluster:
            try:
                json.loads(cluster.stdout.readline())
                with open(os.path.join(directory, "rm0.toml"), "rb") as file:
                    config = tomllib.load(file)
                return config, complete_metrics(config)
            finally:
                cluster.terminate()


def complete_metrics(config):
    """Returns the metrics as soon as all are there."""
    def get(address, path):
        address = address if ":" in address else f"127.0.0.1:{address}"
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        return direct.open(f"http://{address}{path}", timeout=TIMEOUT).read().decode()

    for _ in range(TIMEOUT * 5):
        try:
            get(config["replica"]["api"], "/v1/kv")
            # A datagram that the replica drops.
            with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
                host, port = config["replicas"][0].split(":")
                sender.sendto(b"?", (host, int(port)))
            text = get(config["replica"]["http_listen"], "/metrics")
            if all(sample_of(f"chinwag_{name}", text) for name in LATE_METRICS):
                return text
        except OSError:
            pass
        time.sleep(0.2)
    sys.exit(f"the replica has not shown all of {LATE_METRICS} within {TIMEOUT} s")


def sample_of(name, text):
    return re.search(rf"^{name}(_total|_count)?(\{{.*\}})? ", text, re.M)


def commands():
    yield "# Commands"
    yield paragraph("Use this page to find the command for a task, or the meaning of an exit code. `chinwag` runs and "
                    "uses a cluster, `check` model-checks the gossip protocol with stateright, and `check-all` "
                    "covers the rest of the protocol and the store. To see the options of a command, add `--help`, "
                    "as in `chinwag serve --help`.")
    for program in ("chinwag", "check", "check-all"):
        blocks = output(program, "--help").strip().split("\n\n")
        yield f"## `{program}`"
        for title, _, body in (block.partition("\n") for block in blocks):
            rows = re.findall(r"^  ([a-z][a-z-]*)  +(.+)$", body, re.M)
            rows = [(f"`{name}`", purpose) for name, purpose in rows if name != "help"]
            if title == "Exit codes:":
                codes = sorted((int(code), meaning) for code, meaning in re.findall(r"  (\d+) +(\S+(?: \S+)*)", body))
                yield table(("Exit code", "Meaning"), [(str(code), meaning) for code, meaning in codes])
            elif rows:
                yield table((title.rstrip(":"), "Purpose"), rows)


def settings(config):
    source = text_of("crates/node/src/config/*.rs")
    numbers = {name: f"{int(number):,}" for name, number in re.findall(r"const (\w+): \w+ = ([\d_]+);", source)}
    yield "# Settings"
    yield paragraph("To change how a replica or a client behaves, edit its config file. For example, `data_dir` in the "
                    "section `[replica]` says where a replica keeps its data. Both read the same TOML format, and "
                    "[Deployment](../operate/deployment.md#create-a-cluster) shows an example. An unknown key is an error, so a "
                    "misspelled setting cannot go unnoticed.")
    yield paragraph("Give all processes the same `cluster`, `service` and `value_bytes_max`. For the "
                    "[shared settings](../operate/members.md#shared-settings), on which the members agree by consensus, the file "
                    "gives only the initial value. Change them later with `chinwag set`.")
    for section, structure in SECTIONS.items():
        defaults = config
        for name in filter(None, section.split(".")):
            defaults = defaults[name]
        body = re.search(rf"pub struct {structure} \{{\n(.*?)\n\}}", source, re.S)[1]
        items = []
        for comment, attributes, key in re.findall(r"((?: *///.*\n)+)((?: *#.*\n)*) *pub (\w+): .*,", body):
            if "serde(skip)" in attributes or isinstance(defaults.get(key), dict):
                continue
            text = re.sub(r"`([A-Z][A-Z_]+)`", lambda name: numbers[name[1]], first_paragraph(comment))
            if key in defaults and key not in CHOSEN:
                text += f" Default: `{json.dumps(defaults[key])}`."
            items.append(textwrap.fill(f"- **`{key}`**: {text}", 120, subsequent_indent="  ", break_on_hyphens=False))
        yield f"## `[{section}]`" if section else "## Cluster"
        yield "\n".join(items)


def metrics(text):
    rows = []
    for name, meaning, kind in sorted(re.findall(r"^# HELP (\S+) (.*?)\.?\n# TYPE \S+ (\S+)", text, re.M)):
        labels = ",".join(re.findall(r'(\w+)="[^"]*"', sample_of(name, text)[2] or ""))
        name = name.removeprefix("chinwag_")
        rows.append((f"`{name}{{{labels}}}`" if labels else f"`{name}`", kind, meaning))
    yield "# Metrics"
    yield paragraph("Use this page when you build a dashboard or investigate an alert. For example, if you suspect a "
                    "partition, `chinwag_peer_silent_seconds` shows how long each peer has been silent. "
                    "[Monitoring](../operate/monitoring.md#alerts) recommends the alerts to begin with.")
    yield paragraph("A replica serves these metrics at `/metrics`, in the text format of Prometheus. A gateway serves "
                    "only those of the HTTP API, `build_info` and `reload_failed`. Each name has the prefix `chinwag_`, "
                    "which the table omits.")
    yield table(("Metric", "Type", "Meaning"), rows)


def part(listing, title):
    """Returns the indented lines below a title in the output of `--list`."""
    return re.search(rf"^{title}\n((?:  .*\n)+)", listing, re.M)[1]


def models(listing):
    yield "# Models"
    yield paragraph("Has the situation that worries you been checked? Look for it in the tables below. A *model* is a "
                    "small cluster whose clients send a few fixed requests, and the model checker visits every state "
                    "that it can reach. For example, `check --model crash` covers a replica that crashes with the "
                    "only copy of an update.")
    yield paragraph("`check` searches the models of the first table with stateright. `check-all` searches the others, "
                    "and also generated models for pairs of features. `check-all --list --verbose` shows their "
                    "requests and bounds, and [Verification](../learn/verification.md#model-checking) explains the limits of the "
                    "method.")
    yield "## Searched by stateright"
    actors = re.findall(r"^Model (\S+): (.*)\n  replicas: (\d+).*\n((?:  fe.*\n)+)", output("check", "--list"), re.M)
    yield table(("Model", "Situation", "Replicas", "Clients"),
                [(*cells, ", ".join(f"`{script}`" for script in re.findall(r": (.*)", clients)))
                 for *cells, clients in actors])
    tiers = {"": [], "--deep": [], "--all": []}
    for entry in re.split(r"\n(?=  \S)", part(listing, "Models")):
        name, purpose = re.match(r"  (\S+?)(?: \(--\w+\))?: (.*)", entry).groups()
        option = re.search(r" \((--\w+)\)", entry)
        states = re.search(r"expected: ([\d,]+) states", entry)[1]
        tiers[option[1] if option else ""].append((f"`{name}`", re.sub(r" \(--\w+\)", "", purpose), states))
    for option, rows in tiers.items():
        yield f"## Added by `check-all {option}`" if option else "## Searched by `check-all`"
        yield table(("Model", "Situation", "States"), rows).replace("|---|\n", "|--:|\n", 1)


def properties(listing):
    def anchor(name):
        return re.sub(r"[^\w\- ]", "", name).replace(" ", "-")

    names = {anchor(name): name for name in map(str.strip, part(listing, "Properties").splitlines())}
    yield "# Properties"
    yield paragraph("When `check-all` reports a violation, it names a property, and this page tells you what the name "
                    "means. For example, *read your writes* fails if a client gets an answer that lacks one of its "
                    "own earlier updates.")
    yield paragraph("A safety property must hold in every reachable state. A liveness property, such as convergence, "
                    "must hold at the end of a run in which we have stopped injecting faults. To show that each "
                    "property can fail, we also run the models with deliberate mistakes, the *seeded bugs*. "
                    "`check-all --list --verbose` names the ones that violate each property.")
    for file, topic in TOPICS.items():
        yield f"## {topic}"
        for comment in re.findall(r"(?: *///.*\n)+", text_of(f"models/large/catalogue/src/properties/{file}.rs")):
            if link := re.search(r"See[\s/]+`docs/reference/properties.md#(.*?)`", comment):
                meaning = first_paragraph(comment).partition(" See `docs/")[0]
                yield f"### {names.pop(link[1])}\n{paragraph(meaning)}"
    yield "## Whole runs"
    for name in names.values():
        if name not in OF_RUNS:
            sys.exit(f"no doc comment in models/large/catalogue/src/properties links to docs/reference/properties.md#{anchor(name)}")
        yield f"### {name}\n{OF_RUNS[name]}"


def main():
    config, samples = observe_replica()
    listing = output("check-all", "--list", "--verbose")
    pages = {"commands": commands(), "settings": settings(config), "metrics": metrics(samples),
             "models": models(listing), "properties": properties(listing)}
    stale = []
    for name, blocks in pages.items():
        title, *blocks = blocks
        text = "\n\n".join([title, "<!-- Generated by scripts/book/reference.py. -->", *blocks]) + "\n"
        page = f"docs/reference/{name}.md"
        if "--check" in sys.argv:
            stale += difflib.unified_diff(text_of(page).splitlines(), text.splitlines(), page, "generated", n=0, lineterm="")
        else:
            with open(os.path.join(ROOT, page), "w") as file:
                file.write(text)
    if stale:
        sys.exit("\n".join([*stale, "The reference is out of date. Run `python3 scripts/book/reference.py`."]))


if __name__ == "__main__":
    main()
