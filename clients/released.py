"""Prepares the tests of the released commit for the present clients, and compares their public names.

    python released.py RELEASED PYTHON_TESTS TYPESCRIPT_TESTS

RELEASED is a copy of that commit, and the other directories have copies of its tests. clients/test.sh runs
this script with the present Python client installed. The tests alone would miss a renamed method, because
they do not call all of them.
"""

import importlib
import importlib.util
import inspect
import os
import re
import shutil
import sys
from pathlib import Path

#: The checks of the released tests that a new query, a new field or a busy machine would fail, each with its
#: replacement.
EDITS = {
    "test_queries.py": {
        "assert kinds == queries_of_the_server() - COVERED,": "assert kinds <= queries_of_the_server(),",
        "\ntest_rust_has_every_query()\n": "\n",
        'sent[before:] == [{"backward": {"elements": {"key": "py-q/list", "limit": 2}}}]': (
            "len(sent[before:]) == 1"
        ),
        'lasting == [Part(f"py-q/keys/{name}"': (
            '[(one.key, one.value, one.ttl, one.expires) for one in lasting] == [(f"py-q/keys/{name}"'
        ),
    },
    "test-connections.ts": {
        "await first.until(() => first.pings >= 4);": (
            "second.isSilent = true;"
            "await first.until(() => first.held.length === POOL_SIZE && first.pings >= 2);"
            "second.isSilent = false;"
            "const { pings } = first;"
            "await first.until(() => first.pings >= pings + 3);"
        ),
        "let isWaiting = true;": (
            "await first.until(() => first.held.length === POOL_SIZE);"
            'await client.get("key", { fresh: true });'
            "let isWaiting = true;"
        ),
    },
    "test-queries.ts": {
        "deepEqual(new Set([...kinds, ...COVERED]), new Set(queries))": (
            "ok(new Set(kinds).isSubsetOf(new Set(queries)))"
        ),
        "deepEqual(sent.slice(before), [": "partialDeepStrictEqual(sent.slice(before), [",
        "deepEqual(\n  parts,": (
            "deepEqual(parts.map(({ key, value, ttlMs, expiresMs }) => ({ key, value, ttlMs, expiresMs })),"
        ),
    },
}

#: The smaller form of a slow test of the released commit, for `clients/test.sh --quick`.
QUICK_EDITS = {"test_django.py": {"[20] * 6": "[8] * 6", "[120, 120]": "[48, 48]"}}


def main(released: Path, python_tests: Path, typescript_tests: Path) -> None:
    edits = EDITS | QUICK_EDITS if os.environ.get("QUICK_TESTS") else EDITS
    for name, replacements in edits.items():
        edit((python_tests if name.endswith(".py") else typescript_tests) / name, replacements)
    write_check_of_names(released / "clients/typescript/dist", typescript_tests)

    load_as("released", released / "clients/python/chinwag")
    if missing := public_names("released") - public_names("chinwag"):
        sys.exit(f"The Python client lacks these released names: {', '.join(sorted(missing))}")


def edit(test: Path, replacements: dict[str, str]) -> None:
    text = test.read_text()
    for old, new in replacements.items():
        if old not in text:
            sys.exit(f"The released {test.name} does not contain {old!r}. Update the edits in {__file__}.")
        text = text.replace(old, new)
    test.write_text(text)


def write_check_of_names(dist: Path, tests: Path) -> None:
    """Writes a test that compiles only if each released export still exists, with all its properties."""
    shutil.copytree(dist, tests / "released")
    declarations = "".join(file.read_text() for file in dist.glob("*.d.ts"))
    exports = re.findall(r"\w+", " ".join(re.findall(r"{(.*?)}", (dist / "index.d.ts").read_text(), re.S)))

    lines = [
        'import type * as Present from "chinwag";',
        'import type * as Released from "./released/index.js";',
        "type Names<T> = T extends unknown ? keyof T : never;",
        "type Lacks<Missing extends never> = Missing;",
    ]
    for name in exports:
        used = f"{name}<unknown>" if re.search(rf"export \w+ {name}<", declarations) else name
        lines.append(f"type Of{name} = Lacks<Exclude<Names<Released.{used}>, Names<Present.{used}>>>;")
    (tests / "test-released-names.ts").write_text("\n".join(lines))


def load_as(name: str, package: Path) -> None:
    spec = importlib.util.spec_from_file_location(name, package / "__init__.py")
    assert spec and spec.loader, "Python has a loader for each source file"
    sys.modules[name] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(sys.modules[name])


def public_names(package: str) -> set[str]:
    """Returns the classes of a client, their attributes, and the parameters of their methods."""
    names = set()
    for module in (package, f"{package}.django"):
        for name, kind in inspect.getmembers(importlib.import_module(module), inspect.isclass):
            attributes = {*dir(kind), *inspect.get_annotations(kind)}
            for attribute in {"__init__", *(one for one in attributes if not one.startswith("_"))}:
                names.add(f"{name}.{attribute}")
                if inspect.isfunction(method := getattr(kind, attribute, None)):
                    names |= {f"{name}.{attribute}({one})" for one in inspect.signature(method).parameters}
    return names


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
