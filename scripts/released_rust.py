"""Compiles the Rust examples of the released commit with the present crates, for `released.py`.

Much code in the book is only a fragment. For that, the items that the book names must still exist.
"""

import json
import re
import subprocess
import tempfile
from pathlib import Path

#: The list of the items, one on each line, such as `blocking::Client::update`.
ITEMS = "released-items.txt"


class Libraries:
    """The compiled crates of a workspace. The compiler can use them directly, so nothing is built twice."""

    def __init__(self, root: Path, target: Path, *selections: list[str]) -> None:
        """If two selections compile a crate with different features, the later one counts."""
        self.root = root

        command = ["build", "--target-dir", str(target), "--message-format=json-render-diagnostics"]
        build = "".join(self._cargo(*command, *selection) for selection in selections)
        self._files = {
            message["package_id"]: file
            for message in map(json.loads, build.splitlines())
            for file in message.get("filenames", [])
            if file.endswith((".rlib", ".so"))
        }
        # Cargo gives each crate a folder of its own.
        self._folders = sorted({path.parent for path in target.glob("debug/build/*/*/out/lib*")})
        self._metadata = json.loads(self._cargo("metadata", "--format-version=1", "--all-features"))

    def run(self, tool: str, package: str, *arguments: str | Path) -> None:
        """Runs rustc or rustdoc with all that this package, its tests and its examples depend on."""
        (id,) = (found["id"] for found in self._metadata["packages"] if found["name"] == package)
        (node,) = (node for node in self._metadata["resolve"]["nodes"] if node["id"] == id)
        crates = {package.replace("-", "_"): id} | {crate["name"]: crate["pkg"] for crate in node["deps"]}
        externs = [f"--extern={name}={self._files[id]}" for name, id in crates.items() if id in self._files]

        search = [f"-Ldependency={folder}" for folder in self._folders]
        command = [tool, "--edition=2024", "--cap-lints=allow", *search, *externs, *arguments]
        done = subprocess.run(command, cwd=self.root, stderr=subprocess.PIPE, text=True)
        assert done.returncode == 0, done.stderr

    def _cargo(self, *arguments: str) -> str:
        return subprocess.check_output(["cargo", *arguments, "--locked", "--quiet"], cwd=self.root, text=True)


def public_items(libraries: Libraries) -> set[str]:
    """Returns the paths of all items of the crate `chinwag`, with their methods, variants and fields.

    They come from rustdoc's HTML, because its JSON omits what a crate re-exports from others.
    """
    items = set()
    with tempfile.TemporaryDirectory() as output:
        features = ['--cfg=feature="http"', '--cfg=feature="testing"']
        source = "crates/chinwag/src/lib.rs"
        libraries.run("rustdoc", "chinwag", "--crate-name=chinwag", *features, "-o", output, source)

        for page in Path(output, "chinwag").rglob("*.*.html"):
            # The methods that all types get from other crates come last.
            html = page.read_text().partition('id="blanket-implementations"')[0]
            if 'http-equiv="refresh"' in html:
                continue

            path = "::".join(
                [*page.relative_to(Path(output, "chinwag")).parent.parts, page.name.split(".")[1]]
            )
            kinds = "method|tymethod|variant|structfield|associatedconstant|associatedtype"
            items |= {path, *(f"{path}::{name}" for name in re.findall(rf'id="(?:{kinds})\.(\w+)"', html))}
    return items


def pages_for_users(root: Path) -> list[Path]:
    return [root / "README.md", root / "crates/README.md", *sorted(root.glob("docs/use/*.md"))]


def items_of_the_book(libraries: Libraries) -> str:
    """Lists the public items for which the code in the book has all parts of their path, but the modules."""
    text = "".join(page.read_text() for page in pages_for_users(libraries.root))
    words = set(re.findall(r"\w+", " ".join(re.findall(r"```.*?```|`[^`]+`", text, re.S))))

    def is_shown(item: str) -> bool:
        *outer, name = item.split("::")
        return name in words and all(part in words or part.islower() for part in outer)

    return "".join(f"{item}\n" for item in sorted(public_items(libraries)) if is_shown(item))


def check(sources: Path, libraries: Libraries) -> None:
    missing = sorted(set((sources / ITEMS).read_text().split()) - public_items(libraries))
    assert not missing, f"The released book shows these items of .ci/{ITEMS}, which are gone: {missing}"

    examples = [("chinwag", path) for path in sources.glob("crates/chinwag/examples/*.rs")]
    examples += [("chinwag-check", path) for path in sources.glob("models/check/examples/*.rs")]
    for page in pages_for_users(sources):
        # A block that begins with its imports is complete.
        for number, code in enumerate(re.findall(r"```rust.*\n(use (?s:.*?))```", page.read_text())):
            path = page.with_name(f"{page.stem.replace('-', '_')}_{number}.rs")
            path.write_text(code)
            examples.append(("chinwag", path))

    assert examples, f"{sources} has no examples"
    with tempfile.TemporaryDirectory() as output:
        for package, path in examples:
            libraries.run("rustc", package, "--crate-type=lib", "--emit=metadata", "--out-dir", output, path)
