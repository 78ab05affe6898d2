"""Finds the broken links in a tree of Markdown pages."""

import pathlib
import re

FENCED = re.compile(r"(?s)```.*?```")
CODE = re.compile(r"(?s)```.*?```|`[^`\n]*`")
# The target of a link or an image. An address with a scheme leads outside.
LINK = re.compile(r"\]\((?![a-z]+:)([^)\s]+)[^)]*\)")


def headings(page: pathlib.Path) -> set[str]:
    """The anchors of a page's headings."""
    titles = re.findall(r"(?m)^#+ (.*)", FENCED.sub("", page.read_text()))
    return {re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-") for title in titles}


def leads_somewhere(root: pathlib.Path, page: pathlib.Path, link: str) -> bool:
    """Whether a link of `page` names a file below `root` and, if it has an anchor, a heading of that file."""
    file, _, anchor = link.partition("#")
    target = (page.parent / file if file else page).resolve()
    return target.exists() and target.is_relative_to(root.resolve()) and (not anchor or anchor in headings(target))


def broken(root: pathlib.Path) -> list[str]:
    """The links of the pages below `root` that lead nowhere."""
    found = []
    for page in sorted(root.rglob("*.md")):
        all_links = LINK.findall(CODE.sub("", page.read_text()))
        found += [f"{page.relative_to(root)}: {link}" for link in all_links if not leads_somewhere(root, page, link)]
    return found
