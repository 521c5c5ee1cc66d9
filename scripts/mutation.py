"""Measures the blind spots of the default `check-all` (docs/contributing.md).

Compiles a copy of the protocol and the store in which each condition and each step is behind a switch. Without
options, fails unless the models take each condition both ways, apart from those in crates/model-catalogue/one_sided.txt.
The store's sequences, which a test runs, count as one more model.
"""

import argparse
import collections
import concurrent.futures
import fnmatch
import json
import os
import pathlib
import re
import subprocess
import sys

import tree_sitter
import tree_sitter_rust

ROOT = pathlib.Path(__file__).resolve().parent.parent
WORK = (ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "mutation").resolve()
EXCEPTIONS = "crates/model-catalogue/one_sided.txt"
MEASURED = re.compile(r"src/.*\.rs|crates/service/src/(store/.*|crdt/expiring|crdt/stamps)\.rs")
# Tests, constants, printing and sorting decide nothing in a run.
SKIPPED = re.compile(rb"mod tests|(pub\S* )?(const |static |fn \w*_cmp\b)|impl\b[^{]*\b(Debug|Display) for")
COMPARISONS = {b"==", b"!=", b"<", b"<=", b">", b">="}
STEPS = {"call_expression", "assignment_expression", "compound_assignment_expr"}
# The code does not compile without these steps.
NEEDED = re.compile(r"resume_unwind|^drop\(")
# The start of the macro call in each rules.rs, such as `rules! { node: NodeRules;`.
RULES_HEADER = re.compile(rb"^rules! \{\s*\w+: \w+;", re.M)
# The switches of a patch have the numbers below this one.
FIRST_SWITCH = 1_000
# A first pass stops each search after this number of states, because most mistakes show early.
QUICK_STATES = 300

SWITCH = """//! The switches.
#![allow(missing_docs)]
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
pub static ACTIVE: AtomicUsize = AtomicUsize::new(usize::MAX);
pub static REACHED: [AtomicBool; 8192] = [const { AtomicBool::new(false) }; 8192];
#[inline]
pub fn on(id: usize) -> bool { REACHED[id].store(true, Relaxed); ACTIVE.load(Relaxed) == id }
#[inline]
pub fn condition(id: usize, value: bool) -> bool { value != on(id + usize::from(value)) }
"""

JUDGE = """//! Searches the models on standard input, each with its bound, up to the first violation.
use chinwag_model_catalogue::{catalogue::CATALOGUE, model::{ExpectedVerdict, Tier}, model_checker::{Options, Tables}};
use chinwag_model_catalogue::{pairs::PAIRS, store::sequences, system::{System, search}};
use chinwag_models::seeded_bugs::Variant;
use chinwag_proto::mistake::{ACTIVE, REACHED};
use std::sync::{Arc, atomic::Ordering::Relaxed};
const SEQUENCES: &str = "store-sequences";
fn print_search(seconds: f64, name: &str, states: u64) {
    let reached: Vec<_> = (0..REACHED.len()).filter(|id| REACHED[*id].swap(false, Relaxed)).collect();
    println!("[{seconds}, {name:?}, {states}, {reached:?}]");
}
fn main() {
    let models: Vec<_> = CATALOGUE.iter().chain(PAIRS.iter()).collect();
    let Some(switch) = std::env::args().nth(1) else {
        let judged = models.iter().filter(|m| m.tier() == Tier::Default && m.expected == ExpectedVerdict::Holds);
        println!("{SEQUENCES}");
        return judged.for_each(|model| println!("{}", model.name));
    };
    ACTIVE.store(switch.parse().unwrap_or(usize::MAX), Relaxed);
    for line in std::io::stdin().lines().map(Result::unwrap) {
        let (name, states) = line.split_once(' ').unwrap();
        if name == SEQUENCES {
            let started = std::time::Instant::now();
            if sequences::check(None).is_err() {
                return println!("found by {name}: the store differs from the reference store");
            }
            print_search(started.elapsed().as_secs_f64(), name, 0);
            continue;
        }
        let system = System::new(models.iter().find(|m| m.name == name).unwrap(), Variant::CORRECT);
        let model_options = system.model_options();
        let options = Options { threads: 1, liveness: true, states_max: states.parse().ok(), ..Options::default() };
        let report = search(&Tables::new(Arc::new(system), model_options), &options, &mut |_| {});
        if let Some(found) = report.violations().next() {
            return println!("found by {name}: {}", found.property.name);
        }
        print_search(report.seconds, name, report.unique);
    }
}
"""

# `effect` is "always true" or "always false" for a condition, and "omitted" for a step.
Switch = collections.namedtuple("Switch", "place effect")
Search = collections.namedtuple("Search", "seconds model states reached")


def operator(node):
    return node.child_by_field_name("operator").text if node.type == "binary_expression" else None


def is_condition(node):
    """Returns whether a node is a comparison, an operand of `&&` or `||`, or the whole condition of a branch."""
    is_compound = node.type in ("let_condition", "let_chain", "parenthesized_expression")
    if not node.is_named or node.is_extra or is_compound or operator(node) in (b"&&", b"||"):
        return False
    parent = node.parent
    function = node.child_by_field_name("function")
    covers = function is not None and function.text.endswith(b".covers") and parent.type != "unary_expression"
    return (operator(node) in COMPARISONS or covers or operator(parent) in (b"&&", b"||")
            or parent.type == "let_chain" or parent.child_by_field_name("condition") == node)


def with_switches(path, source, switches):
    """Returns the source of a file with its switches, and adds them to the list."""
    module = "crate::mistake" if path.startswith("src/") else "chinwag_proto::mistake"

    def rewrite(node, function):
        if SKIPPED.match(node.text):
            return source[node.start_byte:node.end_byte].decode()
        if node.type == "function_item":
            function = node.child_by_field_name("name").text.decode()
        text, done = "", node.start_byte
        for child in node.children:
            text += source[done:child.start_byte].decode() + rewrite(child, function)
            done = child.end_byte
        text += source[done:node.end_byte].decode()
        if not function or b"mistake::on" in node.text:
            return text
        number = FIRST_SWITCH + len(switches)
        place = f"{path} {function}: {' '.join(node.text.decode().split())}"
        if is_condition(node):
            switches.extend([Switch(place, "always true"), Switch(place, "always false")])
            return f"{module}::condition({number}, {text})"
        if node.type == "expression_statement" and node.children[0].type in STEPS and not NEEDED.search(text):
            switches.append(Switch(place, "omitted"))
            return f"if !{module}::on({number}) {{ {text} }};"
        return text

    # The parser does not look into macros. After its header, a table of rules has the syntax of an `impl` block, so
    # we show it to the parser as one. The padding keeps the byte offsets, with which `rewrite` reads the real source.
    parsable = RULES_HEADER.sub(lambda header: b"impl R {".ljust(len(header[0])), source)
    parser = tree_sitter.Parser(tree_sitter.Language(tree_sitter_rust.language()))
    return rewrite(parser.parse(parsable).root_node, None).encode()


def build(patch):
    """Builds the judge, and returns the switches. Writes only changed files, so that cargo can reuse its work."""
    listed = "git ls-files --cached --others --exclude-standard Cargo.* README.md src models crates tests proofs/conformance"
    paths = subprocess.check_output(listed.split(), cwd=ROOT, text=True).split()
    files = {path: (ROOT / path).read_bytes() for path in sorted(paths) if (ROOT / path).is_file()}
    for diff in re.split(r"^(?=diff --git)", patch, flags=re.M)[1:]:
        path = diff.split()[2].removeprefix("a/")
        command = ["patch", "--quiet", "--reject-file=-", "--output=-", ROOT / path]
        files[path] = subprocess.check_output(command, input=diff.encode())
    switches = []
    for path in files:
        if MEASURED.fullmatch(path) and not path.endswith("/tests.rs"):
            files[path] = with_switches(path, files[path], switches)
    files["src/lib.rs"] += b"pub mod mistake;\n"
    files["src/mistake.rs"] = SWITCH.encode()
    files["crates/model-catalogue/examples/judge.rs"] = JUDGE.encode()
    copy = WORK / "source"
    for old in copy.rglob("*.rs"):
        if str(old.relative_to(copy)) not in files:
            old.unlink()
    for path, content in files.items():
        (copy / path).parent.mkdir(parents=True, exist_ok=True)
        if not (copy / path).exists() or (copy / path).read_bytes() != content:
            (copy / path).write_bytes(content)
    command = ["cargo", "build", "--quiet", "--package=chinwag-model-catalogue", "--example=judge", f"--target-dir={WORK}"]
    subprocess.run(command, cwd=copy, check=True)
    return dict(enumerate(switches, FIRST_SWITCH))


def judge(switch, bounds):
    """Searches models, each with a number of states. Returns the failure, if any, and the searches before it."""
    command = ["prlimit", "--cpu=300", f"--as={4 << 30}", WORK / "debug/examples/judge", str(switch)]
    work = "".join(f"{model} {states}\n" for model, states in bounds)
    ran = subprocess.run(command, input=work, capture_output=True, text=True)
    lines = ran.stdout.splitlines()
    failure = "crash or no end" if ran.returncode else None
    if lines and lines[-1].startswith("found"):
        failure = lines.pop()
    return failure, [Search(*json.loads(line)) for line in lines]


def verdict(switch, searches):
    """Tries a mistake in the models that reach it. Only a property can find it, and no other count of states."""
    searches = sorted(search for search in searches if switch in search.reached)
    bounds = [(search.model, QUICK_STATES) for search in searches]
    bounds += [(search.model, 2 * search.states) for search in searches if 2 * search.states > QUICK_STATES]
    return judge(switch, bounds)[0] or ("missed" if searches else "missed, and in no model")


def check_coverage(switches, searches):
    """Prints the differences between the one-sided conditions and their list. Returns whether there are none."""
    reached = set().union(*(search.reached for search in searches))
    conditions = [number for number, switch in switches.items() if switch.effect == "always true"]
    one_sided = [number for number in conditions if not {number, number + 1} <= reached]
    lines = (ROOT / EXCEPTIONS).read_text().splitlines()
    patterns = [line for line in lines if line and not line.startswith("#")]
    unused = set(patterns)
    problems = []
    for number in one_sided:
        place = switches[number].place
        matching = {pattern for pattern in patterns if fnmatch.fnmatchcase(place, pattern.replace("[", "[[]"))}
        unused -= matching
        if not matching:
            never = "true" if number in reached else "false" if number + 1 in reached else "tested"
            problems.append(f"never {never}: {place}")
    problems += [f"needless exception: {pattern}" for pattern in sorted(unused)]
    print(*problems, f"{len(conditions) - len(one_sided)} of {len(conditions)} conditions are taken both ways.", sep="\n")
    return not problems


def main():
    parser = argparse.ArgumentParser(prog="scripts/mutation.sh", description=__doc__)
    parser.add_argument("--omit", metavar="REGEX", help="try the conditions and steps that match `FILE FUNCTION: CODE`")
    parser.add_argument("--patch", type=pathlib.Path, help="try the mistakes in a `git diff`, each behind "
                        f"`crate::mistake::on(N)` or `chinwag_proto::mistake::on(N)` with N below {FIRST_SWITCH}")
    options = parser.parse_args()
    patch = options.patch.read_text() if options.patch else ""

    switches = build(patch)
    mistakes = {int(number): f"mistake {number}" for number in re.findall(r"mistake::on\((\d+)\)", patch)}
    if options.omit:
        mistakes |= {n: f"{s.place} | {s.effect}" for n, s in switches.items() if re.search(options.omit, s.place)}
    if (options.omit or options.patch) and not mistakes:
        sys.exit("These options select no mistake: see --help.")

    models = subprocess.check_output([WORK / "debug/examples/judge"], text=True).split()
    with concurrent.futures.ThreadPoolExecutor(os.cpu_count()) as pool:
        searches = []
        for failure, done in pool.map(lambda model: judge("none", [(model, "all")]), models):
            if failure:
                sys.exit(f"The protocol fails without any mistake: {failure}")
            searches += done
        if not mistakes:
            is_covered = check_coverage(switches, searches)
            sys.exit(0 if is_covered else f"Add a model, or correct {EXCEPTIONS}.")
        found = 0
        for number, result in zip(sorted(mistakes), pool.map(lambda n: verdict(n, searches), sorted(mistakes))):
            found += result.startswith("found")
            print(f"{mistakes[number]} | {result}", flush=True)
        print(f"Properties find {found} of {len(mistakes)} mistakes.")


if __name__ == "__main__":
    main()
