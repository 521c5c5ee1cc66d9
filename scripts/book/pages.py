"""Parses the pages of the book: their commands, and their list in SUMMARY.md."""

import os
import re
from dataclasses import dataclass, field

FENCE = re.compile(r"^ *```(\S*)")
NOTE = re.compile(r"^<!-- (not run|run on|run by \.ci/run|output varies): (.+) -->$")
LINK = re.compile(r"\]\(([^)\s]+)\)")
CODE = re.compile(r"`([^`]+)`")
SHELLS = {"sh", "bash", "shell", "zsh"}


@dataclass
class Command:
    """A command after `$`, and its expected output."""

    page: str
    line: int
    text: str
    shown: list = field(default_factory=list)
    note: tuple = (None, "")  # The note before its block: kind and reason.

    @property
    def place(self):
        return f"{self.page}:{self.line}"

    @property
    def in_background(self):
        return re.sub(r"\s+#.*$", "", self.text).endswith("&")


def parse(page, text, complain):
    """The commands of a page, in order."""
    commands, language, note = [], None, (None, "")
    for number, line in enumerate(text.splitlines(), 1):
        fence = FENCE.match(line)
        if fence and language is None:
            language, started = fence[1] or "text", False
            if language in SHELLS:
                complain(f"{page}:{number}: {language}: write `console`, with `$` before commands")
        elif fence:
            language, note = None, (None, "")
        elif language is None:
            found = NOTE.match(line)
            note = (found[1], found[2]) if found else note if not line.strip() else (None, "")
        elif line.startswith("$ "):
            if language != "console":
                complain(f"{page}:{number}: a command in a block that is not `console`")
            commands.append(Command(page, number, line[2:], note=note))
            started, typing = True, True
        elif language == "console" and started and typing and line.startswith("> "):
            commands[-1].text += "\n" + line[2:]
        elif language == "console" and started:
            typing = False
            commands[-1].shown.append(line)
    return commands


def outside_blocks(text):
    """The lines of a page that are not in a block of code, numbered."""
    inside = False
    for number, line in enumerate(text.splitlines(), 1):
        if FENCE.match(line):
            inside = not inside
        elif not inside:
            yield number, line


def check_summary(pages, complain):
    """SUMMARY.md has every page of the book, once."""
    listed = [os.path.normpath(f"docs/{path}") for path in LINK.findall(pages["docs/SUMMARY.md"])]
    for page in pages:
        if page.startswith("docs/") and page != "docs/SUMMARY.md" and listed.count(page) != 1:
            complain(f"docs/SUMMARY.md: {page} is there {listed.count(page)} times")


def inline_commands(pages):
    """Yields (place, words) for each inline command, such as `chinwag status`."""
    for page, text in pages.items():
        for number, line in outside_blocks(text):
            for code in CODE.findall(line):
                words = code.split()
                if len(words) > 1 and words[0] in ("chinwag", "check", "check-all", "simulate"):
                    yield f"{page}:{number}", words
