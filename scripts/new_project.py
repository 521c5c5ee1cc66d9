"""Follows docs/use/write-a-service.md in new projects, which depend on chinwag by path and by git URL.

Cargo ignores the lock file of a dependency, so such a project gets the newest release of each crate. This
check can therefore begin to fail without any commit.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve() / "new-project"
PROGRAM = TARGET / "debug/todo"
PAGE = ROOT / "docs/use/write-a-service.md"


def run(directory: Path, *command: str | Path) -> str:
    """Runs a command, and returns its output. Exits if it fails."""
    variables = {"CARGO_TARGET_DIR": str(TARGET), "CARGO_INCREMENTAL": "0", "CARGO_PROFILE_DEV_DEBUG": "0"}
    done = subprocess.run(
        command, cwd=directory, env=os.environ | variables, stdout=subprocess.PIPE, text=True
    )
    if done.returncode:
        sys.exit(f"{done.stdout}`{' '.join(map(str, command))}` has failed in {directory.name}/")
    return done.stdout


def block_with(text: str) -> str:
    """Returns the first block of code on the page that contains this text."""
    blocks: list[str] = re.findall(r"```\w+\n(.*?)```", PAGE.read_text(), re.S)
    for block in blocks:
        if text in block:
            return block
    sys.exit(f"{PAGE} has no block of code with {text!r}")


def copy_repository(clone: Path) -> None:
    """Makes a repository of the present files, committed or not, without the lock file."""
    for name in run(ROOT, "git", "ls-files", "--cached", "--others", "--exclude-standard").splitlines():
        if name != "Cargo.lock" and (ROOT / name).exists():
            (clone / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, clone / name)

    author = ["-c", "user.name=chinwag", "-c", "user.email=chinwag@example.com"]
    run(clone, "git", "init", "--quiet")
    run(clone, "git", "add", "--all")
    run(clone, "git", *author, "commit", "--quiet", "--no-gpg-sign", "--message=Copy")


def create(project: Path, dependencies: str, source: str) -> None:
    run(project.parent, "cargo", "new", "--quiet", "--name=todo", project)
    manifest = project / "Cargo.toml"
    manifest.write_text(manifest.read_text().replace("[dependencies]\n", dependencies))
    (project / "src/main.rs").write_text(source)


def write_and_read(project: Path) -> None:
    """Starts three replicas, adds an item at one of them, and reads it at another."""
    start = [str(PROGRAM), "cluster", "--dir=todo", "--replicas=3", "--json"]
    session = ["--config=todo/cluster.toml", "--session=todo/ann"]

    with subprocess.Popen(start, cwd=project, stdout=subprocess.PIPE, text=True) as cluster:
        try:
            assert cluster.stdout and cluster.stdout.readline(), "the cluster has not started"
            run(project, PROGRAM, "update", *session, "--replica=0", '{"Add":"milk"}')
            items = json.loads(run(project, PROGRAM, "query", *session, "--replica=2"))
        finally:
            cluster.terminate()

    assert [item[1:] for item in items] == [["milk", False]], items


def by_git_url(project: Path, clone: Path) -> None:
    """Follows steps 1 and 2 of the page, in which the library has none of its features."""
    dependencies, count = re.subn(
        r'path = "[^"]+"', f'git = "{clone.as_uri()}"', block_with("[dependencies]")
    )
    assert count, "the page names no dependency by its path"
    create(project, dependencies, block_with("fn main()"))

    run(project, "cargo", "build", "--quiet")
    write_and_read(project)


def by_path(project: Path) -> None:
    """Follows steps 1 to 4 of the page, with all features of the library."""
    samples = block_with("fn samples()")
    source = block_with("fn main()").replace("    fn apply(", f"{samples}\n    fn apply(")
    source = f"use chinwag::testing::Samples;\n{source}\n{block_with('#[test]')}"
    create(project, block_with("[dependencies]"), source)

    run(project, "cargo", "build", "--quiet")
    write_and_read(project)
    assert "PASSED" in run(project, PROGRAM, "check")

    run(project, "cargo", "add", "--quiet", "chinwag", "--features=checker,http,testing")
    assert "ok. 1 passed" in run(project, "cargo", "test", "--quiet")


if __name__ == "__main__":
    # Outside the repository, because Cargo would otherwise take the projects for a part of our workspace.
    with tempfile.TemporaryDirectory() as name:
        work = Path(name)
        copy_repository(work / "chinwag")

        by_path(work / "by-path")
        print("by path: passed", flush=True)
        by_git_url(work / "by-git-url", work / "chinwag")
        print("by git URL: passed")
