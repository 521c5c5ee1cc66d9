"""Tests the promises of docs/reference/compatibility.md against the commit that `.ci/released.toml` names.

    scripts/released.py STEP...

The steps samples, rust and calls compile nothing of that commit. The steps items, cluster and clients build
it once, in target/released, and pages and machines follow its book. `released_pages.py` and
`released_rust.py` have two steps.
"""

import os
import shutil
import subprocess
import sys
import time
import tomllib
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import released_pages
import released_rust

ROOT = Path(__file__).resolve().parents[1]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
PROGRAM = TARGET / "debug/chinwag"

RELEASE = tomllib.loads((ROOT / ".ci/released.toml").read_text())
COMMIT = RELEASE["commit"]
SAMPLES = "crates/cli/tests/compatibility/releases"
#: The Rust items that the released book shows. Listing them takes a build of that commit, which is slow.
ITEMS = ROOT / ".ci" / released_rust.ITEMS

#: Shares the build of the product's tests. `check` has fewer features of clap, so it would be compiled again.
SELECTION = ["--workspace", "--exclude=chinwag-check", "--lib", "--bins", "--examples"]

#: The programs of the released commit, and the list of its Rust items.
BUILD = TARGET / "released" / COMMIT
#: The files of the released commit, after the upgrade steps.
SOURCES = TARGET / "released/sources"


def run(*command: str | Path, **variables: str | Path) -> None:
    """Runs a command, and prints its output only if it fails."""
    done = subprocess.run(
        command,
        cwd=ROOT,
        env={**os.environ, **variables},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    assert done.returncode == 0, f"$ {' '.join(map(str, command))}\n{done.stdout}"


def extract(directory: Path) -> None:
    """Replaces a directory by the files of the released commit."""
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    archive = subprocess.run(["git", "archive", COMMIT], cwd=ROOT, stdout=subprocess.PIPE)
    if archive.returncode:
        sys.exit(f"This clone lacks the released commit {COMMIT}. Run `git fetch --unshallow`.")
    subprocess.run(["tar", "-x"], cwd=directory, input=archive.stdout, check=True)


def build() -> None:
    """Builds the released commit, unless an earlier run has done so."""
    if BUILD.exists():
        return

    # Cargo would take the crates of both commits for the same if they shared a target directory.
    shutil.rmtree(BUILD.parent, ignore_errors=True)
    work = BUILD.with_name("work")
    extract(work)
    selection = (
        "-p chinwag-cli -p chinwag --features chinwag/http,chinwag/testing --lib --bins --example driver"
    )
    libraries = released_rust.Libraries(work, work / "target", selection.split())

    # Only a complete build gets the name that later runs look for.
    result = work / "result"
    result.mkdir()
    shutil.copy(work / "target/debug/chinwag", result)
    shutil.copy(work / "target/debug/examples/driver", result)
    (result / released_rust.ITEMS).write_text(released_rust.items_of_the_book(libraries))
    result.rename(BUILD)
    shutil.rmtree(work)


def follow_upgrade_steps() -> None:
    """Makes the edits of the intended breaks, each of which must name a step of the changelog."""
    extract(SOURCES)
    shutil.copy(ITEMS, SOURCES)
    heading = "Before you upgrade"
    section = (ROOT / "CHANGELOG.md").read_text().partition(f"### {heading}\n")[2].partition("\n### ")[0]

    for entry in RELEASE.get("breaks", []):
        step = " ".join(entry["step"].split())
        if not step or step not in " ".join(section.split()):
            sys.exit(f'.ci/released.toml: the section "{heading}" of CHANGELOG.md lacks the step "{step}"')

        for edit in entry["edits"]:
            path = SOURCES / edit["file"]
            text = path.read_text()
            if edit["old"] not in text:
                sys.exit(f".ci/released.toml: the released {edit['file']} does not contain {edit['old']!r}")
            path.write_text(text.replace(edit["old"], edit["new"]))


def samples() -> None:
    """No released sample has changed. The part `product` tests that this program reads them all."""
    compare = ["git", "diff", "--no-renames", "--diff-filter=a", "--name-status", COMMIT, "--", SAMPLES]
    changed = subprocess.check_output(compare, cwd=ROOT, text=True)
    assert not changed, f"Users have such data. Undo the changes of these samples:\n{changed}"


def rust() -> None:
    # The examples of `check` need its library.
    released_rust.check(SOURCES, released_rust.Libraries(ROOT, TARGET, ["--bin=check"], SELECTION))


def calls() -> None:
    """The released quick tests of the clients, of Django and of Express pass with the present clients."""
    run("clients/test.sh", "--quick", "--released", SOURCES, CHINWAG=PROGRAM)


def items() -> None:
    """The list that the step `rust` relies on is that of the released commit."""
    built = BUILD / released_rust.ITEMS
    assert ITEMS.read_text() == built.read_text(), f"The list is out of date. Run: cp {built} {ITEMS}"


def cluster() -> None:
    run("scripts/upgrade.py", BUILD / "chinwag", PROGRAM, SOURCES, BUILD / "driver")


def pages() -> None:
    released_pages.check(SOURCES)


def machines() -> None:
    run(sys.executable, "-B", "scripts/book/machines.py", BOOK=SOURCES)


def clients() -> None:
    # This check only keeps the scenarios complete, so it would fail for each new field or kind of answer.
    scenarios = SOURCES / "clients/scenarios.py"
    scenarios.write_text(scenarios.read_text().replace("    await check_description(site)\n", ""))

    run("clients/test.sh", "--released", SOURCES, CHINWAG=PROGRAM, DRIVER=BUILD / "driver")


def passes(step: Callable[[], None]) -> bool:
    """Runs a step, and prints its result."""
    began = time.monotonic()
    failure = ""
    try:
        step()
    except AssertionError as error:
        failure = f"\n{error}"
    except Exception:
        failure = f"\n{traceback.format_exc()}"

    verdict = "FAILED" if failure else "passed"
    print(f"{step.__name__:10} {time.monotonic() - began:4.0f} s  {verdict}{failure}", flush=True)
    return not failure


def main(names: list[str]) -> bool:
    # The clients mostly wait for timeouts, so they run beside the other steps.
    lanes = [[samples, rust, items, cluster, pages, machines], [calls, clients]]
    known = [step.__name__ for lane in lanes for step in lane]
    if not names or not set(names) <= set(known):
        sys.exit(__doc__)

    if {"items", "cluster", "clients"} & set(names) and not passes(build):
        return False
    follow_upgrade_steps()
    run("cargo", "build", "--locked", *SELECTION)
    if "pages" in names:
        # The pages build these too, but a page has little time.
        run("cargo", "build", "--locked", "--workspace", "--bin=chinwag")
        run("cargo", "build", "--locked", "--bin=check")

    def results(lane: list[Callable[[], None]]) -> list[bool]:
        return [passes(step) for step in lane if step.__name__ in names]

    with ThreadPoolExecutor() as threads:
        return all(all(lane) for lane in list(threads.map(results, lanes)))


if __name__ == "__main__" and not main(sys.argv[1:]):
    sys.exit("For a new format or an intended break, see docs/contributing.md#changes-to-a-format.")
