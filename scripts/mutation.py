"""Measures the blind spots of the models and of the tests (docs/contributing.md).

Compiles a copy of the workspace in which conditions and steps are behind switches. Without options, fails unless the
models of the default `check-all` take each condition of the protocol and the store both ways, apart from those in
models/large/catalogue/one_sided.txt. The store's sequences and the search of its members, which tests run, count as
two more models.

With --changed or --test, the tests take the place of the models, and the switches can be in any crate. The script
then fails unless some test notices each switch.
"""

import argparse
import collections
import concurrent.futures
import contextlib
import fnmatch
import json
import os
import pathlib
import re
import signal
import subprocess
import sys
import tempfile
import time

import tree_sitter
import tree_sitter_rust

ROOT = pathlib.Path(__file__).resolve().parent.parent
WORK = (ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "mutation").resolve()
COPY = WORK / "source"
EXCEPTIONS = "models/large/catalogue/one_sided.txt"
MEASURED = re.compile(r"src/.*\.rs|crates/service/src/(store/.*|crdt/expiring|crdt/stamps)\.rs")
# Tests, constants, printing and sorting decide nothing in a run.
SKIPPED = re.compile(rb"mod tests|(pub\S* )?(const |static |fn \w*_cmp\b)|impl\b[^{]*\b(Debug|Display) for")
COMPARISONS = {b"==", b"!=", b"<", b"<=", b">", b">="}
STEPS = {"call_expression", "assignment_expression", "compound_assignment_expr"}
PLACES = {"identifier", "self", "field_expression", "index_expression", "unary_expression"}
# The code does not compile without these steps.
NEEDED = re.compile(r"resume_unwind|^drop\(")
# The start of the macro call in each rules.rs, such as `rules! { node: NodeRules;`.
RULES_HEADER = re.compile(rb"^rules! \{\s*\w+: \w+;", re.M)
# The switches of a patch have the numbers below this one.
FIRST_SWITCH = 1_000
# A first pass stops each search after this number of states, because most mistakes show early.
QUICK_STATES = 300

# The tests can also notice a mistake in printing, so only constants and test code have no switches for them.
SKIPPED_FOR_TESTS = re.compile(rb"(pub\S* )?(const |static )")
TEST_ATTRIBUTE = re.compile(rb"#\[cfg\((all\()?test\b")
TEST_MODULE = re.compile(TEST_ATTRIBUTE.pattern + rb".*\s*(pub\S* )?mod (?P<name>\w+);")
# The closure that these methods take is a condition.
TAKES_PREDICATE = re.compile(rb"\.(all|any|filter|find|r?position|retain(_mut)?|(skip|take)_while|take_if|extract_if|"
                             rb"is_(some|ok|err)_and|is_none_or)$")
# These calls never return, so the code around them need not compile without them.
DIVERGES = re.compile(rb"\b(exit|abort|panic_any|unwind|fail)\(")
# The tests in this module read the source, whose lines are too long in the copy.
SOURCE_TESTS = "tidy::"
# With a switch, a test may take this many times as long as without one, and some seconds more.
SLOWDOWN_MAX = 5
EXTRA_SECONDS = 10
# Without a switch, a test may take this long.
TEST_SECONDS_MAX = 900
# One test of the journal reserves 4 GiB without using them.
MEMORY_BYTES_MAX = 5 << 30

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

# Each crate gets this module. It uses the environment and a file, because tests start and kill other programs.
SWITCH_FOR_TESTS = """
#[allow(warnings, missing_docs)]
pub mod mistake {
    use std::{env, fs::File, io::Write, sync::{LazyLock, atomic::{AtomicU8, Ordering::Relaxed}}};
    const UNREACHED: u8 = 0;
    const OFF: u8 = 1;
    const ON: u8 = 2;
    static STATES: [AtomicU8; 1 << 17] = [const { AtomicU8::new(UNREACHED) }; 1 << 17];
    static ACTIVE: LazyLock<Option<usize>> = LazyLock::new(|| env::var("MUTATION_ACTIVE").ok()?.parse().ok());
    static REACHED: LazyLock<Option<File>> =
        LazyLock::new(|| File::options().append(true).open(env::var_os("MUTATION_REACHED")?).ok());
    #[cold]
    fn reach(id: usize) -> bool {
        if let Some(mut file) = REACHED.as_ref() { file.write_all(&(id as u32).to_ne_bytes()).ok(); }
        STATES[id].store(if *ACTIVE == Some(id) { ON } else { OFF }, Relaxed);
        *ACTIVE == Some(id)
    }
    #[inline]
    pub fn on(id: usize) -> bool { match STATES[id].load(Relaxed) { UNREACHED => reach(id), state => state == ON } }
    #[inline]
    pub fn condition(id: usize, value: bool) -> bool { value != on(id + usize::from(value)) }
}
"""

JUDGE = """//! Searches the models on standard input, each with its bound, up to the first violation.
use chinwag_model_catalogue::{catalogue::CATALOGUE, model::{ExpectedVerdict, Tier}, model_checker::{Options, Tables}};
use chinwag_model_catalogue::{pairs::PAIRS, store::{members, sequences}, system::{System, search}};
use chinwag_models::seeded_bugs::Variant;
use chinwag_proto::mistake::{ACTIVE, REACHED};
use std::sync::{Arc, atomic::Ordering::Relaxed};
const SEQUENCES: &str = "store-sequences";
const MEMBERS: &str = "store-members";
fn check_store(name: &str) -> Result<(), String> {
    if name == SEQUENCES {
        return sequences::check(None);
    }
    let late = members::kinds(None).late;
    let prefix = members::Scope { late, ..members::counter(&[0, 0], None) };
    let scopes = [members::kinds(None), members::counter(&[0, 0], Some(members::Event::Restart)), prefix];
    scopes.iter().try_for_each(|scope| members::check(scope, None).map(drop))
}
fn print_search(seconds: f64, name: &str, states: u64) {
    let reached: Vec<_> = (0..REACHED.len()).filter(|id| REACHED[*id].swap(false, Relaxed)).collect();
    println!("[{seconds}, {name:?}, {states}, {reached:?}]");
}
fn main() {
    let models: Vec<_> = CATALOGUE.iter().chain(PAIRS.iter()).collect();
    let Some(switch) = std::env::args().nth(1) else {
        let judged = models.iter().filter(|m| m.tier() == Tier::Default && m.expected == ExpectedVerdict::Holds);
        println!("{SEQUENCES} {MEMBERS}");
        return judged.for_each(|model| println!("{}", model.name));
    };
    ACTIVE.store(switch.parse().unwrap_or(usize::MAX), Relaxed);
    for line in std::io::stdin().lines().map(Result::unwrap) {
        let (name, states) = line.split_once(' ').unwrap();
        if name == SEQUENCES || name == MEMBERS {
            let started = std::time::Instant::now();
            if let Err(difference) = check_store(name) {
                return println!("found by {name}: {difference}");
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
Switch = collections.namedtuple("Switch", "place effect line")
Search = collections.namedtuple("Search", "seconds model states reached")
Test = collections.namedtuple("Test", "program name executable directory")
Run = collections.namedtuple("Run", "seconds test failure output reached")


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


def is_predicate(node):
    """Returns whether a node is the condition in a call such as `filter(|x| CONDITION)` or `CONDITION.then(|| x)`."""
    parent = node.parent
    if parent.type == "closure_expression" and parent.child_by_field_name("body") == node:
        function = parent.parent.parent.child_by_field_name("function")
        is_taken = parent.parent.type == "arguments" and TAKES_PREDICATE.search(function.text)
        return is_taken and not parent.child_by_field_name("return_type") and not has_condition(node)
    if parent.type == "field_expression" and parent.child_by_field_name("value") == node:
        call = parent.parent.text[node.end_byte - parent.parent.start_byte:]
        return re.match(rb"\s*\.(then_some\(|then\(\s*\|\|)", call) and not has_condition(node)
    return False


def has_condition(node):
    """Returns whether the value of an expression comes from conditions that have switches of their own."""
    if node.type in ("block", "parenthesized_expression") and node.named_children:
        return has_condition(node.named_children[-1])
    return is_condition(node) or operator(node) in (b"&&", b"||")


def may_initialize(node, source):
    """Returns whether a node may assign to a variable that has no value yet, or whose value has moved."""
    if node.type != "assignment_expression":
        return False
    target, value = node.child_by_field_name("left"), node.child_by_field_name("right")
    variables = target.named_children if target.type == "tuple_expression" else [target]
    return any(variable.type == "identifier" and may_lack_value(variable.text, value, source) for variable in variables)


def may_lack_value(name, value, source):
    """Returns whether the variable in `name = value` may lack a value. Numbers and booleans never move."""
    if value.type in ("boolean_literal", "integer_literal"):
        return re.search(rb"\blet (mut )?%b(:[^=;]*)?;" % name, source)
    return not re.search(rb"(?<![.\w])%b\b" % name, value.text)


def is_test_code(node):
    """Returns whether an item has the attribute `#[cfg(test)]`."""
    before = node.prev_named_sibling
    while before and (before.type == "attribute_item" or before.is_extra):
        if TEST_ATTRIBUTE.match(before.text):
            return True
        before = before.prev_named_sibling
    return False


class ForModels:
    """Decides which code has a switch if the models are the judge."""

    def __init__(self, path):
        self.module = "crate::mistake" if path.startswith("src/") else "chinwag_proto::mistake"

    def skips(self, node):
        return SKIPPED.match(node.text)

    def kind(self, node, place, source):
        if is_condition(node):
            return "condition"
        if node.type == "expression_statement" and node.children[0].type in STEPS:
            return None if NEEDED.search(node.text.decode()) else "step"
        return None


class ForTests(ForModels):
    """Decides which code has a switch if the tests are the judge: more kinds of it, but only in the chosen places."""

    def __init__(self, lines, pattern):
        self.module = "crate::mistake"
        self.lines = lines
        self.pattern = pattern

    def skips(self, node):
        return SKIPPED_FOR_TESTS.match(node.text) or node.is_named and is_test_code(node)

    def kind(self, node, place, source):
        lines = range(node.start_point.row + 1, node.end_point.row + 2)
        if not any(line in self.lines for line in lines) or not re.search(self.pattern, place):
            return None
        if is_condition(node) or is_predicate(node):
            return "condition"
        if node.type == "let_condition":
            return "pattern"
        if node.type != "expression_statement":
            return None

        step = node.children[0]
        if step.type in ("try_expression", "await_expression"):
            return "step"
        diverges = node.next_named_sibling is None and DIVERGES.search(node.text)
        return None if diverges or may_initialize(step, source) else super().kind(node, place, source)


def with_switches(path, source, switches, choice):
    """Returns the source of a file with the switches that `choice` selects, and adds them to the list."""
    module = choice.module

    def rewrite(node, function):
        code = source[node.start_byte:node.end_byte].decode()
        if choice.skips(node):
            return code
        if node.type == "function_item":
            function = node.child_by_field_name("name").text.decode()
        text, done = "", node.start_byte
        for child in node.children:
            text += source[done:child.start_byte].decode() + rewrite(child, function)
            done = child.end_byte
        text += source[done:node.end_byte].decode()
        if not function or not node.is_named or "mistake::on" in code:
            return text

        number = FIRST_SWITCH + len(switches)
        place = f"{path} {function}: {' '.join(code.split())}"
        line = node.start_point.row + 1
        match choice.kind(node, place, source):
            case "condition":
                switches.extend([Switch(place, "always true", line), Switch(place, "always false", line)])
                # The receiver of `then` can be a reference.
                copy = ".clone()" if node.parent.type == "field_expression" else ""
                return f"{module}::condition({number}, {text}{copy})"
            case "pattern":
                # A pattern cannot be made to match, because its variables would have no values.
                switches.append(Switch(place, "always false", line))
                # The switch must not change what moves: a match can move out of a place, and a call out of its arguments.
                is_place = node.child_by_field_name("value").type in PLACES
                return f"!{module}::on({number}) && {text}" if is_place else f"{text} && !{module}::on({number})"
            case "step":
                switches.append(Switch(place, "omitted", line))
                return f"if !{module}::on({number}) {{ {text} }};"
        return text

    # The parser does not look into macros. After its header, a table of rules has the syntax of an `impl` block, so
    # we show it to the parser as one, and `ensure!` as a call. The padding keeps the byte offsets, with which `rewrite`
    # reads the real source.
    parsable = RULES_HEADER.sub(lambda header: b"impl R {".ljust(len(header[0])), source)
    parsable = parsable.replace(b"ensure!(", b"ensure (")
    parser = tree_sitter.Parser(tree_sitter.Language(tree_sitter_rust.language()))
    return rewrite(parser.parse(parsable).root_node, None).encode()


def git(*arguments):
    ran = subprocess.run(["git", "-c", "core.quotePath=false", *arguments], cwd=ROOT, stdout=subprocess.PIPE)
    if ran.returncode:
        sys.exit(f"The command `git {' '.join(arguments)}` has failed.")
    return ran.stdout.decode(errors="replace")


def read_files(patch):
    """Returns the content of each file in the working tree, with the patch applied."""
    paths = git("ls-files", "--cached", "--others", "--exclude-standard").splitlines()
    files = {path: (ROOT / path).read_bytes() for path in sorted(paths) if (ROOT / path).is_file()}
    for diff in re.split(r"^(?=diff --git)", patch, flags=re.M)[1:]:
        path = diff.split()[2].removeprefix("a/")
        command = ["patch", "--quiet", "--reject-file=-", "--output=-", ROOT / path]
        files[path] = subprocess.check_output(command, input=diff.encode())
    return files


def write_copy(files):
    """Writes only changed files, so that cargo can reuse its work."""
    for old in COPY.rglob("*.rs"):
        if str(old.relative_to(COPY)) not in files:
            old.unlink()
    for path, content in files.items():
        (COPY / path).parent.mkdir(parents=True, exist_ok=True)
        if not (COPY / path).exists() or (COPY / path).read_bytes() != content:
            (COPY / path).write_bytes(content)
        if (ROOT / path).exists():
            (COPY / path).chmod((ROOT / path).stat().st_mode)


def mistakes_in(patch):
    return {int(number): f"mistake {number}" for number in re.findall(r"mistake::on\((\d+)\)", patch)}


# ---- the models as the judge ----


def build(patch):
    """Builds the judge, and returns the switches."""
    files = read_files(patch)
    switches = []
    for path in files:
        if MEASURED.fullmatch(path) and not path.endswith("/tests.rs"):
            files[path] = with_switches(path, files[path], switches, ForModels(path))
    files["src/lib.rs"] += b"pub mod mistake;\n"
    files["src/mistake.rs"] = SWITCH.encode()
    files["models/large/catalogue/examples/judge.rs"] = JUDGE.encode()
    write_copy(files)
    command = ["cargo", "build", "--quiet", "--package=chinwag-model-catalogue", "--example=judge", f"--target-dir={WORK}"]
    subprocess.run(command, cwd=COPY, check=True)
    return dict(enumerate(switches, FIRST_SWITCH))


def judge(switch, bounds):
    """Searches models, each with a number of states. Returns the failure, if any, and the searches before it."""
    command = ["prlimit", "--cpu=300", f"--as={MEMORY_BYTES_MAX}", WORK / "debug/examples/judge", str(switch)]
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


def ask_models(options, patch):
    switches = build(patch)
    mistakes = mistakes_in(patch)
    if options.omit:
        mistakes |= {n: f"{s.place} | {s.effect}" for n, s in switches.items() if re.search(options.omit, s.place)}
    if (options.omit or options.patch) and not mistakes:
        sys.exit("These options select no mistake: see --help.")

    models = subprocess.check_output([WORK / "debug/examples/judge"], text=True).split()
    with concurrent.futures.ThreadPoolExecutor(options.jobs) as pool:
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


# ---- the tests as the judge ----


def changed_lines(base):
    """Returns the numbers of the lines in each file that are new since the branch has left `base`."""
    start = git("merge-base", base, "HEAD").strip()
    diff = git("diff", "--unified=0", "--find-renames", "--no-prefix", "--no-color", "--no-ext-diff", start, "--", "*.rs")
    changed = {}
    for part in re.split(r"^\+\+\+ ", diff, flags=re.M)[1:]:
        hunks = re.findall(r"^@@ \S+ \+(\d+),?(\d*) @@", part, flags=re.M)
        path = part.split("\n")[0].rstrip("\t")
        changed[path] = {int(first) + offset for first, count in hunks for offset in range(int(count or 1))}
    new = git("ls-files", "--others", "--exclude-standard").splitlines()
    return changed | dict.fromkeys(new, range(sys.maxsize))


def read_packages():
    """Returns Cargo's description of each package of the workspace, by its directory of sources."""
    command = ["cargo", "metadata", "--no-deps", "--format-version=1"]
    packages = json.loads(subprocess.check_output(command, cwd=ROOT))["packages"]
    return {f"{pathlib.Path(p['manifest_path']).with_name('src').relative_to(ROOT)}/": p for p in packages}


def with_dependents(names, packages):
    """Returns these packages, and all whose tests can run their code."""
    def users(names, kinds):
        return {p["name"] for p in packages for d in p["dependencies"] if d["name"] in names and d["kind"] in kinds}

    while not users(names, [None]) <= names:
        names = names | users(names, [None])
    return names | users(names, ["dev"])


def write_copy_for_tests(options, patch):
    """Writes the copy. Returns its switches, and the names of the packages whose tests can reach them."""
    files = read_files(patch)
    packages = read_packages()
    changed = changed_lines(options.changed) if options.changed else None
    sources = [path for path in files if path.endswith(".rs") and path.startswith(tuple(packages))]
    test_modules = tuple(re.sub(r"(/(mod|lib|main))?\.rs$", f"/{module['name'].decode()}{end}", path)
                         for path in sources for module in TEST_MODULE.finditer(files[path]) for end in (".rs", "/"))

    switches = []
    for path in sources:
        lines = changed.get(path) if options.changed else options.omit and range(sys.maxsize)
        if lines and not path.startswith(test_modules):
            files[path] = with_switches(path, files[path], switches, ForTests(lines, options.omit or ""))
    with_mistakes = [path for path in sources if b"mistake::" in files[path]]
    names = {package["name"] for src, package in packages.items() for path in with_mistakes if path.startswith(src)}

    for target in (target for package in packages.values() for target in package["targets"]):
        if target["kind"] in (["lib"], ["bin"]):
            files[str(pathlib.Path(target["src_path"]).relative_to(ROOT))] += SWITCH_FOR_TESTS.encode()
    write_copy(files)
    return dict(enumerate(switches, FIRST_SWITCH)), with_dependents(names, packages.values())


def build_tests(packages, programs):
    """Builds these test programs of the packages, or else those that `cargo test` runs. Returns their tests."""
    targets = ["--lib" if name == "lib" else f"--test={name}" for name in programs] or ["--tests"]
    command = ["cargo", "test", "--quiet", "--no-run", "--message-format=json", f"--target-dir={WORK}", *targets]
    command += [f"--package={name}" for name in sorted(packages)]
    built = subprocess.run(command, cwd=COPY, stdout=subprocess.PIPE, text=True)
    reports = [json.loads(line) for line in built.stdout.splitlines()]
    if built.returncode:
        messages = [report["message"] for report in reports if report["reason"] == "compiler-message"]
        errors = "".join(message["rendered"] for message in messages if message["level"] == "error")
        sys.exit(f"{errors}The tests in {COPY} could not be built. If a switch is the cause, avoid it with --omit.")

    tests = []
    for report in reports:
        if report.get("executable") and report["profile"]["test"]:
            executable, directory = report["executable"], os.path.dirname(report["manifest_path"])
            listed = subprocess.check_output([executable, "--list", "--format=terse"], text=True)
            names = [name for name in re.findall(r"(.*): test$", listed, flags=re.M) if not name.startswith(SOURCE_TESTS)]
            tests += [Test(report["target"]["name"], name, executable, directory) for name in names]
    return tests


def kill_session(session):
    """Kills all processes of a session. A process group is not enough, because `chinwag lock` starts its own."""
    killed = set()
    while True:
        count = len(killed)
        for pid in (int(name) for name in os.listdir("/proc") if name.isdigit()):
            with contextlib.suppress(ProcessLookupError):
                if os.getsid(pid) == session:
                    os.kill(pid, signal.SIGKILL)
                    killed.add(pid)
        if len(killed) == count:
            return


class Runner:
    """Runs each test in a process of its own, and leaves none of its processes or temporary files behind."""

    def __init__(self):
        self.is_stopped = False

    def run(self, test, switch, seconds_max):
        with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as temporary:
            output, reached = pathlib.Path(temporary, "output"), pathlib.Path(temporary, "reached")
            reached.touch()
            variables = {"TMPDIR": temporary, "CARGO_MANIFEST_DIR": test.directory, "RUST_BACKTRACE": "0"}
            variables |= {"MUTATION_REACHED": str(reached)} if switch is None else {"MUTATION_ACTIVE": str(switch)}
            command = ["prlimit", "--core=0", f"--data={MEMORY_BYTES_MAX}", test.executable, "--exact", test.name]

            started = time.monotonic()
            with output.open("wb") as file:
                process = subprocess.Popen(command, cwd=test.directory, env=os.environ | variables, stdout=file,
                                           stderr=file, stdin=subprocess.DEVNULL, start_new_session=True)
            while process.poll() is None and time.monotonic() < started + seconds_max and not self.is_stopped:
                time.sleep(0.002)
            failure = "no end" if process.returncode is None else "failure" if process.returncode else None
            seconds = time.monotonic() - started
            kill_session(process.pid)
            process.wait()

            return Run(seconds, test, failure, output.read_bytes(), set(memoryview(reached.read_bytes()).cast("I")))

    def verdict(self, switch, runs):
        """Tries a mistake in the tests that reach it, the fastest first."""
        runs = [run for run in runs if switch in run.reached]
        for seconds, test, *_ in sorted(runs):
            if failure := self.run(test, switch, SLOWDOWN_MAX * seconds + EXTRA_SECONDS).failure:
                return f"found by {test.program} {test.name}: {failure}"
        return "missed" if runs else "missed, and in no test"


def ask_tests(options, patch):
    switches, packages = write_copy_for_tests(options, patch)
    mistakes = mistakes_in(patch)
    mistakes |= {n: s.place.replace(" ", f":{s.line} ", 1) + f" | {s.effect}" for n, s in switches.items()}
    if not mistakes and options.changed and not options.omit:
        return print("The changed lines have no conditions or steps.")
    if not mistakes:
        sys.exit("These options select no mistake: see --help.")

    print(f"Building the tests with {len(mistakes)} switches.", flush=True)
    tests = build_tests(packages, options.test)

    runner = Runner()
    pool = concurrent.futures.ThreadPoolExecutor(options.jobs)
    missed = []
    try:
        print(f"Running {len(tests)} tests without a mistake.", flush=True)
        runs = []
        for run in pool.map(lambda test: runner.run(test, None, TEST_SECONDS_MAX), tests):
            if run.failure:
                name = f"{run.test.program} {run.test.name}"
                sys.exit(f"{run.output.decode(errors='replace')}The test {name} fails without any mistake: {run.failure}")
            runs.append(run)

        for number, result in zip(sorted(mistakes), pool.map(lambda n: runner.verdict(n, runs), sorted(mistakes))):
            print(f"{mistakes[number]} | {result}", flush=True)
            if result.startswith("missed"):
                missed.append(f"  {mistakes[number]}")
    finally:
        # The tests are in sessions of their own, so Ctrl-C does not reach them.
        runner.is_stopped = True
        pool.shutdown(cancel_futures=True)

    print(f"Tests find {len(mistakes) - len(missed)} of {len(mistakes)} mistakes.", flush=True)
    if missed:
        sys.exit("\n".join(["No test notices these:", *missed]))


def main():
    parser = argparse.ArgumentParser(prog="scripts/mutation.sh", description=__doc__)
    parser.add_argument("--omit", metavar="REGEX", help="try the conditions and steps that match `FILE FUNCTION: CODE`")
    source = parser.add_mutually_exclusive_group()
    source.add_argument("--patch", type=pathlib.Path, help="try the mistakes in a `git diff`, each behind "
                        f"`crate::mistake::on(N)` or `chinwag_proto::mistake::on(N)` with N below {FIRST_SWITCH}")
    source.add_argument("--changed", metavar="BASE", nargs="?", const="main", help="try the conditions and steps in the "
                        "lines that have changed since BASE (default: main), committed or not, against the tests")
    parser.add_argument("--test", metavar="NAME", action="append", default=[], help="use only this test program, or with "
                        "`lib` the unit tests. Can be repeated (default: all that can reach a switch, except `deployed`)")
    parser.add_argument("--jobs", metavar="N", type=int, default=os.cpu_count(), help="run N searches or tests at a time")
    options = parser.parse_args()
    patch = options.patch.read_text() if options.patch else ""

    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _: sys.exit(128 + number))
    if options.changed or options.test:
        ask_tests(options, patch)
    else:
        ask_models(options, patch)


if __name__ == "__main__":
    main()
