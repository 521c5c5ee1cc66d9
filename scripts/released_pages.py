"""Runs the commands of the released book with the present programs, for `released.py`.

`book/run.py` has the rules of such pages. Here, a program may also print further fields in its JSON.
"""

import json
import re
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).with_name("book")))

import pages as book
import run

#: These commands print reports for people, whose counts change with the models. Only their exit codes count.
REPORT = re.compile(r"(check|check-all|simulate|cargo run --bin check)\b")

#: The numbers of the release, of its formats and of its services, which rise without breaking a program.
VERSION = re.compile(r"\b(chinwag|format|kv|counter|set|board|bank) [\d.]+")


def without_new_fields(printed: str, shown: str) -> str:
    """Removes the fields from JSON whose names the page does not show. Leaves any other text as it is."""

    def known(pairs: list[tuple[str, object]]) -> dict[str, object]:
        return {name: value for name, value in pairs if f"{json.dumps(name, ensure_ascii=False)}:" in shown}

    try:
        value = json.loads(printed, object_pairs_hook=known)
    except ValueError:
        return printed

    if "\n" in printed:
        return json.dumps(value, ensure_ascii=False, indent=2)
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"))


def agrees(shown: list[str], printed: list[str]) -> bool:
    """Tells whether the output is as shown, or is JSON with further fields, in one line each or indented."""
    if any("(wire format" in line for line in shown):
        shown, printed = ([VERSION.sub(r"\1", line) for line in lines] for lines in (shown, printed))

    page = "\n".join(shown)
    lines = [without_new_fields(line, page) for line in printed]
    indented = without_new_fields("\n".join(printed), page).splitlines()
    return any(run.agrees(shown, output) for output in (printed, lines, indented))


def commands_of(root: Path, page: str) -> list[book.Command]:
    """Returns the commands of a page that need no other machine, without the output of reports."""
    path = root / page
    commands = book.parse(page, path.read_text(), sys.exit) if path.exists() else []
    for command in commands:
        if REPORT.match(command.text):
            command.shown = []
    return [command for command in commands if command.note[0] in (None, "output varies")]


def is_still_in_the_book(page: str, commands: list[book.Command]) -> bool:
    present = commands_of(Path(run.ROOT), page)
    return [(old.text, old.shown) for old in commands] == [(new.text, new.shown) for new in present]


def check(sources: Path) -> None:
    paths = [sources / "README.md", *sorted(sources.glob("docs/**/*.md"))]
    texts = {str(path.relative_to(sources)): path.read_text() for path in paths}
    problems: list[str] = []
    run.check_inline(texts, problems.append)

    for page in texts:
        commands = commands_of(sources, page)
        # The searches of these pages take long, so they are left to the part `book` if it runs the same.
        is_repetition = page.startswith("docs/learn/") and is_still_in_the_book(page, commands)
        if commands and not is_repetition:
            run.run_page(page, commands, problems.append, sources, agrees)

    assert not problems, "\n\n".join(problems)
