"""Finds the broken links in a tree of Markdown pages."""

import pathlib
import re

CODE = re.compile(r"(?s)```.*?```|`[^`\n]*`")
# The file of a link or an image, without its anchor. An address with a scheme leads outside.
LINK = re.compile(r"\]\((?![a-z]+:)([^)#\s]+)[^)]*\)")


def broken(root: pathlib.Path) -> list[str]:
    """The links of the pages below `root` whose files are not below `root`."""
    found = []
    for page in sorted(root.rglob("*.md")):
        for link in LINK.findall(CODE.sub("", page.read_text())):
            target = (page.parent / link).resolve()
            if not (target.exists() and target.is_relative_to(root.resolve())):
                found.append(f"{page.relative_to(root)}: {link}")
    return found
