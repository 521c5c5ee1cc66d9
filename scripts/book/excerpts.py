"""Compares the code that the pages quote with its source. It compiles nothing.

    python3 scripts/book/excerpts.py [--write] [PAGE...]

A page contains its excerpts in full, so that it can be read without mdBook. This comment, on the line before a
block of code, names the source, with a path from the root of the repository:

    <!-- excerpt: src/actor.rs:step -->

The block must then hold the lines between the comments `ANCHOR: step` and `ANCHOR_END: step` of that file, without
their common indentation. With --write, the script copies them into the block.

It also checks some faulty pages of its own, to test that it finds each defect.
"""

import difflib
import os
import re
import sys
import tempfile
import textwrap

from run import ROOT, pages_of

REFRESH = "python3 scripts/book/excerpts.py --write"
EXCERPT = re.compile(r"^(?P<head><!-- excerpt: (?P<path>[^:\s]+):(?P<anchor>[\w-]+) -->\n```\w+\n)"
                     r"(?P<code>(?:(?!```).*\n)*)(?=```$)", re.MULTILINE)
ANCHOR = re.compile(r"\b(ANCHOR|ANCHOR_END): ([\w-]+)$")


def code_at(root, path, anchor):
    """Returns the code between the two comments of an anchor. Raises LookupError if there is none."""
    source = os.path.join(root, path)
    if not os.path.isfile(source):
        raise LookupError(f"there is no file {path}")

    lines = open(source).read().splitlines()
    ends = [(found[1], at) for at, line in enumerate(lines) if (found := ANCHOR.search(line)) and found[2] == anchor]
    if [kind for kind, _ in ends] != ["ANCHOR", "ANCHOR_END"]:
        raise LookupError(f"{path} needs one `ANCHOR: {anchor}`, and then one `ANCHOR_END: {anchor}`")

    (_, first), (_, last) = ends
    return textwrap.dedent("".join(f"{line}\n" for line in lines[first + 1:last] if not ANCHOR.search(line)))


def refreshed(root, page, text, complain):
    """Returns the page with the current code in each excerpt, and reports the defects that this cannot repair."""
    def place(offset):
        line = text.count("\n", 0, offset) + 1
        return f"{page}:{line}"

    def current(excerpt):
        try:
            return excerpt["head"] + code_at(root, excerpt["path"], excerpt["anchor"])
        except LookupError as error:
            complain(f"{place(excerpt.start())}: {error}")
            return excerpt[0]

    form = "write `<!-- excerpt: FILE:ANCHOR -->` on the line before a block of code, and indent neither"
    for found in re.finditer(r"\{\{\s*#\w+", text):
        complain(f"{place(found.start())}: only mdBook expands `{found[0]}`; {form}")
    # A mistyped comment would otherwise exempt its block from the comparison.
    for found in re.finditer(r"(?<!`)<!--\s*excerpt", text, re.IGNORECASE):
        if not EXCERPT.match(text, found.start()):
            complain(f"{place(found.start())}: the excerpt is malformed; {form}")
    return EXCERPT.sub(current, text)


def check(root, page, text):
    """Returns the problems of a page."""
    wrong = []
    current = refreshed(root, page, text, wrong.append)
    if current != text:
        lines = difflib.unified_diff(text.splitlines(), current.splitlines(), "page", "source", n=1, lineterm="")
        wrong.append("\n  ".join([f"{page}: an excerpt differs from its source. Run `{REFRESH}`.", *lines]))
    return wrong


SOURCE = "mod a {\n    // ANCHOR: one\n    if a {\n        b();\n    }\n    // ANCHOR_END: one\n    // ANCHOR: open\n}\n"
PAGE = "<!-- excerpt: code.rs:one -->\n```rust\nif a {\n    b();\n}\n```\n"

# Deliberate defects of PAGE: a text, its replacement, and the expected error message.
DAMAGES = [
    ("b();", "c();", "differs from its source"),
    ("code.rs", "absent.rs", "there is no file"),
    (":one", ":absent", "needs one `ANCHOR: absent`"),
    (":one", ":open", "one `ANCHOR_END: open`"),
    (":one", "", "malformed"),
    ("-->\n", "-->\nA sentence.\n", "malformed"),
    (PAGE, "{{#include code.rs:one}}", "only mdBook"),
]


def overlooked():
    """Yields the deliberate defects that the check misses."""
    with tempfile.TemporaryDirectory() as root:
        with open(os.path.join(root, "code.rs"), "w") as file:
            file.write(SOURCE)

        yield from check(root, "a correct page", PAGE)
        for old, new, sign in DAMAGES:
            if not any(sign in line for line in check(root, "a faulty page", PAGE.replace(old, new))):
                yield f"it overlooks a damage: {new!r} instead of {old!r}"


def main():
    only = [argument for argument in sys.argv[1:] if not argument.startswith("--")]
    pages = {page: text for page, text in pages_of(ROOT).items() if not only or page in only}

    wrong = list(overlooked())
    for page, text in pages.items():
        if "--write" not in sys.argv:
            wrong += check(ROOT, page, text)
        elif (current := refreshed(ROOT, page, text, wrong.append)) != text:
            with open(os.path.join(ROOT, page), "w") as file:
                file.write(current)
            print(f"Refreshed {page}.")

    for line in wrong:
        print(f"WRONG {line}")
    if not wrong:
        count = sum(len(EXCERPT.findall(text)) for text in pages.values())
        print(f"{count} excerpts agree with their sources; {len(DAMAGES)} damages are found.")
    sys.exit(1 if wrong else 0)


if __name__ == "__main__":
    main()
