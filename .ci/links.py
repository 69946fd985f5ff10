#!/usr/bin/env python3
"""Checks the links of the documentation. Prints one line for each fault, and then exits with 1.

- Every relative link, picture and anchor in a Markdown file leads to something that Git tracks.
- Every path of a page of the manual exists, also in a message, a comment or a code block.
- Every page of the manual is in its summary. The exceptions are the forwarding pages, which are
  only for released programs: nothing in the repository may lead to them.
"""

import posixpath
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import unquote

TOP = Path(__file__).resolve().parent.parent
SUMMARY = "docs/SUMMARY.md"
FORWARDING_TITLE = "# Moved\n"

FENCED = re.compile(r"^[ \t]*(`{3,}|~{3,}).*?^[ \t]*\1", re.MULTILINE | re.DOTALL)
COMMENT = re.compile(r"<!--.*?-->", re.DOTALL)
# A code span may cross lines, but no empty one.
CODE_SPAN = re.compile(r"(`+)(?:(?!\n\n).)+?\1", re.DOTALL)
LINKS = (
    re.compile(r"\]\(\s*<?([^)>\s]+)"),
    re.compile(r"^ {0,3}\[[^\]^]+\]:[ \t]*<?([^>\s]+)", re.MULTILINE),
    re.compile(r"""<(?:a|img)\s[^>]*?\b(?:href|src)=["']([^"']+)"""),
)
HEADING = re.compile(r"^#{1,6} +(.+?)[ #]*$", re.MULTILINE)
ABSOLUTE = re.compile(r"[a-zA-Z][a-zA-Z0-9+.-]*:|//")
URL = re.compile(r"\w://\S+")
PAGE_PATH = re.compile(r"(?<![\w-])docs/[\w./-]+\.md\b(?:#[\w-]+)?")


def blank(pattern: re.Pattern[str], text: str) -> str:
    """Removes the matches, and keeps the number of each line."""
    return pattern.sub(lambda found: " " + "\n" * found[0].count("\n"), text)


def line_of(found: re.Match[str]) -> int:
    return found.string.count("\n", 0, found.end()) + 1


def without_blocks(text: str) -> str:
    return blank(COMMENT, blank(FENCED, text))


def anchors(text: str) -> set[str]:
    """Returns the anchors that Git hosts and mdBook give to the headings of a page."""
    found: set[str] = set()
    for heading in HEADING.findall(without_blocks(text)):
        title = re.sub(r"\]\([^)]*\)", "", heading).lower()
        anchor = first = re.sub(r"[^\w -]", "", title).replace(" ", "-")
        repeats = 0
        while anchor in found:
            repeats += 1
            anchor = f"{first}-{repeats}"
        found.add(anchor)
    return found


def links(name: str, text: str) -> Iterator[tuple[int, str]]:
    """Yields the line and the target of each relative link. A target starts at the top folder."""
    prose = blank(CODE_SPAN, without_blocks(text))
    for pattern in LINKS:
        for found in pattern.finditer(prose):
            if not ABSOLUTE.match(found[1]):
                path, mark, anchor = unquote(found[1]).partition("#")
                path = posixpath.join(posixpath.dirname(name), path) if path else name
                yield line_of(found), posixpath.normpath(path) + mark + anchor


def page_paths(text: str) -> Iterator[tuple[int, str]]:
    """Yields the line and the text of each path of a page that is no part of a URL."""
    for found in PAGE_PATH.finditer(blank(URL, text)):
        yield line_of(found), found[0]


class Repository:
    """The files that Git tracks."""

    def __init__(self) -> None:
        listed = subprocess.check_output(["git", "ls-files", "-z"], cwd=TOP, text=True)
        files = [name for name in listed.split("\0") if (TOP / name).is_file()]
        self.paths = {*files, *(str(folder) for name in files for folder in Path(name).parents)}
        self.texts = {
            name: (TOP / name).read_text(encoding="utf-8", errors="replace")
            for name in files
            if not name.startswith("tests/fixtures/")
        }
        pages = {name: text for name, text in self.texts.items() if name.endswith(".md")}
        self.anchors = {name: anchors(text) for name, text in pages.items()}
        self.forwarding = {name for name in pages if pages[name].startswith(FORWARDING_TITLE)}

    def fault_of(self, target: str) -> str | None:
        path, _, anchor = target.partition("#")
        if path not in self.paths:
            return f"{path} does not exist, or Git does not track it"
        if path in self.forwarding:
            return f"{path} only forwards to another page"
        if anchor and path in self.anchors and anchor not in self.anchors[path]:
            return f"{path} has no heading #{anchor}"
        return None

    def faults(self) -> Iterator[str]:
        for name, text in self.texts.items():
            targets = set(page_paths(text))
            if name in self.anchors:
                targets.update(links(name, text))
            for line, target in sorted(targets):
                if fault := self.fault_of(target):
                    yield f"{name}:{line}: {fault}"
        listed = {target for _, target in links(SUMMARY, self.texts.get(SUMMARY, ""))}
        for name in sorted(self.anchors.keys() - listed - self.forwarding - {SUMMARY}):
            if name.startswith("docs/"):
                yield f"{name}: {SUMMARY} does not list this page"


def main() -> int:
    faults = list(Repository().faults())
    for fault in faults:
        print(fault)
    return 1 if faults else 0


if __name__ == "__main__":
    sys.exit(main())
