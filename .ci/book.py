"""A preprocessor for mdBook that replaces each link that leaves the book with the file's path.

Such links work on a Git host. The book has no copy of those files, and no address to link to.
"""

import json
import posixpath
import re
import sys
from typing import Any

LINK = re.compile(r"\[([^\[\]]+)\]\((\.\./[^)#\s]+)[^)\s]*\)")


def with_paths(page: str, text: str) -> str:
    """Returns the text of a page without the links that leave the book."""

    def replace(link: re.Match[str]) -> str:
        path = posixpath.normpath(posixpath.join("docs", posixpath.dirname(page), link[2]))
        if path.startswith("docs/"):
            return link[0]
        if link[1].strip("`") == path:
            return f"`{path}` in the repository"
        return f"{link[1]} (`{path}` in the repository)"

    return LINK.sub(replace, text)


def rewrite(item: dict[str, Any]) -> dict[str, Any]:
    """Rewrites a JSON object if it is a chapter."""
    if item.get("source_path") and "content" in item:
        item["content"] = with_paths(item["source_path"], item["content"])
    return item


if __name__ == "__main__" and sys.argv[1:2] != ["supports"]:
    _context, book = json.load(sys.stdin, object_hook=rewrite)
    json.dump(book, sys.stdout)
