#!/usr/bin/env bash
# Writes the output of `check` and the table of figures of `check --deep` between the markers in
# docs/models.md, even after an unexpected result. Exits with the code of `check`. Needs python3. With --all,
# it also runs the largest models, and writes only their table.
#
#   scripts/figures.sh [--all --memory-limit 12GiB]      PAGE can name a copy of the page
set -euo pipefail
cd "$(dirname "$0")/.."
found=$(mktemp -d)
trap 'rm -rf "$found"' EXIT
cargo build --quiet --bin check
exit=0
check=("${CARGO_TARGET_DIR:-target}/debug/check" "$@" --quiet --no-color --width 100)
[[ " $* " == *" --all "* ]] || "${check[@]}" >"$found/output" || exit=$?
"${check[@]}" --deep --json "$found/json" >/dev/null || exit=$?
python3 - "$found" "$*" <<'PYTHON'
import json, os, re, sys

found = json.load(open(sys.argv[1] + "/json"))
page = os.environ.get("PAGE", "docs/models.md")
text = open(page).read()

def put(marker, lines):
    global text
    begin, end = f"<!-- {marker} -->\n", f"<!-- /{marker} -->"
    head, rest = text.split(begin)
    text = head + begin + "\n".join(lines) + "\n" + end + rest.split(end, 1)[1]

def row(m):
    verdict = "exhaustive" if m["exhaustive"] else f"**{m['end']}**"
    if m["violations"]:
        verdict += ", refuted"
    if m["problems"]:
        verdict += ", **not as expected**"
    return (f"| `{m['name']}` | {m['purpose']} | {m['unique']:,} | {m['generated']:,} | {m['depth']} "
            f"| {m['seconds']:.1f} | {m['bytes_per_state']:.0f} | {verdict} |")

models, largest = found["models"], "--all" in sys.argv[2]
begun = [m for m in models if "unique" in m]
rows = ["| model | purpose | unique | generated | depth | seconds | bytes a state | search |",
        "|---|---|--:|--:|--:|--:|--:|---|"]
rows += [row(m) if "unique" in m else f"| `{m['name']}` | {m['purpose']} | | | | | | **{m['end']}** |"
         for m in models if (m["tier"] == "all") == largest and m["family"] != "pairs of features"]
rows += ["", f"{len(begun)} of {len(models)} models, {sum(m['unique'] for m in begun):,} states, "
         f"{found['seconds']:.0f} seconds in all, {found['peak_bytes'] / 2**20:,.0f} MiB at most, on "
         f"{os.cpu_count()} processors. The probability that two states took each other's place is below "
         f"{found['collision_probability']:.0e}."]
put("all" if largest else "figures", rows)

if not largest:
    output = open(sys.argv[1] + "/output").read().rstrip().split("\n")
    put("output", ["```text", *output, "```"])
open(page, "w").write(text)
PYTHON
exit $exit
