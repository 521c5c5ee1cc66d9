#!/usr/bin/env python3
"""Measures how many mistakes in the protocol the properties of `check` find (docs/internals/mutation.md).

Takes a random sample of the mutants of `cargo mutants` from each part of the protocol, and compiles all of them
into one copy of the workspace, each behind a switch. For each mutant, it searches the models of `check`, and
then judges the random runs of models/tests/changes.rs, up to the first violated property.
Expected state counts and reachability checks play no part. It also lists the branches that no model takes.

`mutation.sh` lists the mutants. Prints a line for each mutant and branch, and a table by part.
"""

import argparse
import collections
import json
import os
import random
import re
import resource
import shutil
import subprocess
import sys
import tempfile

ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))

# The first pattern that matches "file function" names the part. The first part is not sampled: its code needs a
# restore, a migration, a panic of the service, a malformed state or megabytes, or only the runtime calls it.
OUTSIDE = "outside the models"
PARTS = [
    (OUTSIDE, r"failures|restoring|lineage|is_held_back|migrated|with_value|::map|with_op|is_sound|is_stamped"
              r"|Refusal::| Node::|Feed<S>::(bytes|note_within_limit)"
              r"|Pending::(hold|release)|decide_storable|is_void|answer_bytes|restored|beginning_in|merge_old_gaps"
              r"|Group::(risk|find)|from_str|is_superseded|executed_count|::(own_)?tables|capture\.rs"),
    ("readers", r"readers\.rs|forget_member"),
    ("trimming, copies and periods", r"absences\.rs|copying\.rs|deduplication\.rs|take_place_of|::trimmed|[pP]eriod"
                                     r"|is_live|::renew|may_move|has_expired|remove_records"),
    ("group records", r"group\.rs|belonging\.rs|membership\.rs"),
    ("changes of the members", r"changes\.rs"),
    ("handshake", r"handshake\.rs"),
    ("feed, settled, held replies", r"feed\.rs|held_replies|Replica<S>::settle"),
    ("positions and barriers", r"positions\.rs|barrier"),
    ("vote", r"sequencer\.rs|phase\.rs|add_votes|ReplicaManager::handle"),
    ("gossip", r"gossip\.rs|Gossip<S>"),
    ("clients", r"front_end\.rs|FrontEnd::"),
    ("causal updates, members", r""),
]

# Printing and sorting decide nothing.
NO_DECISION = re.compile(r"(Debug|Display) for|_cmp\b|::rank\b|::kind\b|assert_no_panic|with_rules")

# cargo-mutants guesses these constructors, and none of them exists.
GUESSED = re.compile(r"(?<!Box)(?<!Vec)(?<!Map)(?<!Arc)::(new|from|from_iter)\(")

SWITCH = """//! The switch between the mutants.
#![allow(missing_docs)]
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
pub static ACTIVE: AtomicUsize = AtomicUsize::new(usize::MAX);
pub static REACHED: [AtomicBool; 4096] = [const { AtomicBool::new(false) }; 4096];
pub fn reach(id: usize) { REACHED[id].store(true, Relaxed) }
pub fn is_on(id: usize) -> bool { reach(id); ACTIVE.load(Relaxed) == id }
"""

JUDGE = """//! Searches the models on standard input, each with its bound, up to the first violation.
use chinwag_proto::switch;
use chinwag_models::{catalogue::CATALOGUE, engine::{Options, Tables}, model::{ExpectedVerdict, Tier}, pairs::PAIRS};
use chinwag_models::{mutants::Variant, system::{System, search}};
use std::sync::{Arc, atomic::Ordering::Relaxed};
#[path = "../tests/changes.rs"]
mod walks;
fn main() {
    let all = || CATALOGUE.iter().chain(PAIRS.iter()).filter(|m| m.tier() != Tier::All && m.expected == ExpectedVerdict::Holds);
    let Some(mutant) = std::env::args().nth(1) else {
        for m in all() { println!("{} {}", m.name, m.states_max.unwrap_or(0)); }
        return;
    };
    all().count();
    switch::ACTIVE.store(mutant.parse().unwrap_or(usize::MAX), Relaxed);
    for line in std::io::stdin().lines().map(Result::unwrap) {
        let (name, states) = line.split_once(' ').unwrap();
        let found = match all().find(|m| m.name == name) {
            Some(model) => {
                let system = System::new(model, Variant::CORRECT);
                let rules = system.rules();
                let options = Options { threads: 1, liveness: true, states_max: states.parse().ok(), ..Options::default() };
                let report = search(&Tables::new(Arc::new(system), rules), &options, &mut |_| {});
                report.violations().next().map(|found| found.property.name)
            }
            None => (0..states.parse().unwrap()).find_map(walks::violation),
        };
        if let Some(property) = found {
            return println!("found {name}: {property}");
        }
        let reached = (0..4096).filter(|id| switch::REACHED[*id].swap(false, Relaxed));
        println!("{name} {:?}", reached.collect::<Vec<_>>());
    }
}
"""

WALKS = """
pub fn violation(seed: u64) -> Option<&'static str> {
    let mixes = [Mix::Changes, Mix::Absences, Mix::Recovery];
    mixes.into_iter().find_map(|mix| Walk::run(mix, seed, Variant::CORRECT, None).violated().pop())
}
"""

FIRST_BRANCH = 2048  # The identifiers of mutants are lower.
BLOCK = re.compile(r"^\s*(\} else\b.*|(if|for|while) .*|.* => |.*\belse |)\{$")
ARM = re.compile(r"^(\s*[^/]* => )(.*[^{(\[]),$")


def offset(text, at):
    return sum(len(line) for line in text.splitlines(True)[: at["line"] - 1]) + at["column"] - 1


def body_of(text, function):
    """Returns the range of a function's body, within its braces, and its signature."""
    start, end = (offset(text, function["span"][side]) for side in ("start", "end"))
    head = re.compile(r"^\s*(pub(\([^)]*\))? )?(const )?fn ", re.M).search(text, text.rfind("\n", 0, start)).start()
    brace = text.index("{", head)
    return brace + 1, end - 1, text[head:brace]


def with_probes(path, text, start, end, branches):
    """Returns a part of a file, with a probe at the beginning of the body and of each branch."""
    def probe(number, line):
        branches.append(f"{path}:{number}: {line.strip()}")
        return f" crate::switch::reach({FIRST_BRANCH + len(branches) - 1}); "

    first = text.count("\n", 0, start) + 1
    lines = text[start:end].split("\n")
    for at, line in enumerate(lines):
        if at == 0:
            lines[at] = probe(first, re.findall(r"fn \w+", text[:start])[-1]) + line
        elif BLOCK.match(line) and not re.search(r"= match |=> match ", line):
            lines[at] = line + probe(first + at, line if line.strip() != "{" else lines[at - 1])
        elif re.search(r"else \{ (return|continue)", line):
            lines[at] = line.replace("else {", "else {" + probe(first + at, line), 1)
        elif (arm := ARM.match(line)) and arm[2].count("(") == arm[2].count(")"):
            lines[at] = f"{arm[1]}{{{probe(first + at, line)}{arm[2]} }},"
    return "\n".join(lines)


def write_sources(copy, functions, sample):
    """Writes the protocol with the mutants of `sample`. Returns the branches."""
    branches = []
    for path, spans in functions.items():
        text = open(os.path.join(ROOT, path)).read()
        result, done = "", 0
        for function in sorted(spans.values(), key=lambda function: function["span"]["start"]["line"]):
            start, end, signature = body_of(text, function)
            if "const fn" in signature:
                continue
            # Two closures never have the same type.
            tail = ".collect::<Vec<_>>().into_iter()" if re.search(r"-> impl \w*Iterator", signature) else ""
            if "-> Option<impl Iterator" in signature:
                tail = ".map(|items| items.collect::<Vec<_>>().into_iter())"
            result += text[done:start]
            for number, mutant in sample.items():
                if (mutant["file"], mutant["function"]) == (path, function):
                    left, right = (offset(text, mutant["span"][side]) for side in ("start", "end"))
                    if mutant["genre"] == "StructField":
                        right += text[right] == ","
                    body = text[start:left] + mutant["replacement"] + text[right:end]
                    result += f"\n// mutant {number}\nif crate::switch::is_on({number}) {{ return ({{{body}}}){tail}; }}"
                    result += "\n// end\n"
            result += f"({{{with_probes(path, text, start, end, branches)}}}){tail}"
            done = end
        open(os.path.join(copy, path), "w").write(result + text[done:])
    return branches


def build(copy, target):
    """Builds the judge. Returns the mutants that do not compile."""
    command = "cargo build --release -p chinwag-models --example judge --message-format json"
    built = subprocess.run(command.split(), cwd=copy, env={**os.environ, "CARGO_TARGET_DIR": target},
                           capture_output=True, text=True)
    wrong, others = set(), []
    for line in built.stdout.splitlines():
        message = json.loads(line).get("message") or {}
        if message.get("level") == "error":
            marks = []
            for span in message["spans"]:
                if span["file_name"].startswith("src/"):
                    before = open(os.path.join(copy, span["file_name"])).readlines()[: span["line_start"]]
                    marks += re.findall(r"^// (mutant \d+|end)$", "".join(before), re.M)[-1:]
            numbers = {int(mark.split()[1]) for mark in marks if mark != "end"}
            wrong |= numbers
            others += [] if numbers else [message["rendered"]]
    if built.returncode and not wrong:
        sys.exit("".join(others) + built.stderr[-2000:])
    return wrong


def search(judge, mutant, models, seconds):
    """Returns the verdict for a mutant, its details, and the lines of the judge."""
    def limit():
        resource.setrlimit(resource.RLIMIT_CPU, (seconds, seconds))
        resource.setrlimit(resource.RLIMIT_AS, (4 << 30, 4 << 30))

    work = "".join(f"{name} {states}\n" for name, states in models)
    ran = subprocess.run([judge, str(mutant)], input=work, capture_output=True, text=True, preexec_fn=limit)
    lines = ran.stdout.splitlines()
    if lines and lines[-1].startswith("found "):
        # A panic after the last fault can also show as another violation, such as endless gossip.
        verdict = "panic" if "panicked at" in ran.stderr else "property"
        return verdict, lines[-1].removeprefix("found "), lines
    if ran.returncode:
        return "crash", (ran.stderr.strip().splitlines() or ["no end"])[0], lines
    return "missed", "", lines


def list_mutants(since):
    """Returns the mutants by name."""
    command = [os.path.join(ROOT, "scripts/mutation.sh"), "--list", "--json", "--exclude", "src/types/**"]
    with tempfile.NamedTemporaryFile() as diff:
        if since:
            subprocess.run(["git", "diff", since, "--", "src"], cwd=ROOT, stdout=diff, check=True)
            command += ["--in-diff", diff.name]
        listed = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)
    return {m["name"]: m for m in listed if m["function"] and not NO_DECISION.search(m["name"])}


def part_of(mutant):
    place = f"{mutant['file']} {mutant['function']['function_name']}"
    return next(part for part, pattern in PARTS if re.search(pattern, place))


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--sample", type=int, default=30, help="mutants of each part, even if they do not compile")
    parser.add_argument("--states", type=int, default=20_000, help="bound for each model of the catalogue")
    parser.add_argument("--pair-states", type=int, default=2_000, help="bound for each pair of features")
    parser.add_argument("--runs", type=int, default=120, help="random runs of each kind")
    parser.add_argument("--since", help="sample only the lines that have changed since this commit")
    parser.add_argument("--seconds", type=int, default=300, help="processor time for each mutant")
    parser.add_argument("--only", default="", help="judge only the sampled mutants with this regex in their names")
    options = parser.parse_args()

    listed = list_mutants(options.since)
    functions = collections.defaultdict(dict)
    for mutant in listed.values():
        functions[mutant["file"]][str(mutant["function"])] = mutant["function"]
    candidates = [m for _, m in sorted(listed.items()) if not GUESSED.search(m["replacement"])]
    chosen = []
    for part, _ in PARTS:
        own = [mutant for mutant in candidates if part_of(mutant) == part]
        print(f"{part}: {len(own)} mutants")
        if part != OUTSIDE:
            chosen += random.Random(f"{options.seed} {part}").sample(own, min(options.sample, len(own)))
    # An iterator over `&mut` does not compile, and the compiler blames the signature and not the mutant.
    sample = {n: mutant for n, mutant in enumerate(chosen) if "once(Box::leak" not in mutant["replacement"]}
    sample = {n: mutant for n, mutant in sample.items() if re.search(options.only, mutant["name"])}
    print(f"{len(sample)} of {len(candidates)} mutants, seed {options.seed}", flush=True)
    for number, mutant in list(sample.items()):
        if "const fn" in body_of(open(os.path.join(ROOT, mutant["file"])).read(), mutant["function"])[2]:
            print("not tried, because a constant has no switch:", sample.pop(number)["name"])

    target = os.environ.get("CARGO_TARGET_DIR", os.path.join(ROOT, "target"))
    copy = os.path.join(target, "mutation-check")
    shutil.rmtree(copy, ignore_errors=True)
    shutil.copytree(ROOT, copy, ignore=shutil.ignore_patterns("target", ".git"))
    os.makedirs(os.path.join(copy, "models/examples"), exist_ok=True)
    open(os.path.join(copy, "models/examples/judge.rs"), "w").write(JUDGE)
    open(os.path.join(copy, "models/tests/changes.rs"), "a").write(WALKS)
    open(os.path.join(copy, "src/switch.rs"), "w").write(SWITCH)
    open(os.path.join(copy, "src/lib.rs"), "a").write("pub mod switch;\n")
    while True:
        branches = write_sources(copy, functions, sample)
        wrong = build(copy, target)
        if not wrong:
            break
        sample = {number: mutant for number, mutant in sample.items() if number not in wrong}
    print(f"{len(sample)} compile", flush=True)

    judge = os.path.join(target, "release", "examples", "judge")
    listed = [line.split() for line in subprocess.check_output([judge], text=True).splitlines()]
    catalogue = [name for name, bound in listed if bound == "0"]
    pairs = [(name, min(int(bound), options.pair_states)) for name, bound in listed if bound != "0"]
    complete = [(name, options.states) for name in catalogue] + pairs + [("random-runs", options.runs)]
    verdict, why, lines = search(judge, "none", complete, 100 * options.seconds)
    assert verdict == "missed", f"the protocol itself fails: {why}"
    reached = {name: set(json.loads(ids)) for name, ids in (line.split(" ", 1) for line in lines)}
    taken = set().union(*reached.values())
    never = [branch for number, branch in enumerate(branches, FIRST_BRANCH) if number not in taken]
    print(*(f"never taken: {branch}" for branch in never), f"{len(never)} of {len(branches)} branches", sep="\n")

    table = collections.defaultdict(collections.Counter)
    for number, mutant in sample.items():
        # Short searches find most mutants. A model that never calls the function cannot find one.
        models = [(name, 300) for name in catalogue] + complete
        models = [model for model in models if number in reached[model[0]]]
        verdict, why, _ = search(judge, number, models, options.seconds)
        part = part_of(mutant)
        table[part][verdict] += 1
        print(f"{verdict:8} | {number} | {part} | {mutant['name']} | {why if models else 'never called'}", flush=True)
    print("\n| Part | Mutants | Property | Panic of a handler | Crash or no end | Not found |")
    print("|---|--:|--:|--:|--:|--:|")
    for part, n in sorted(table.items()):
        print(f"| {part} | {n.total()} | {n['property']} | {n['panic']} | {n['crash']} | {n['missed']} |")


main()
