"""Path patterns for `include` and `exclude` in `.stackd.yaml`, with the syntax of `.gitignore` but without negation."""

from __future__ import annotations

from fnmatch import fnmatchcase
from glob import escape


def matches(pattern: str, path: str) -> bool:
    """Return True if `pattern` matches `path` or one of its parent directories.

    `*` and `?` match within one name, and `**` matches any number of directories. A pattern with a slash at its start or in its
    middle starts at the root; any other one matches at any depth.
    """
    parts = pattern.removeprefix("./").strip("/").split("/")
    if "/" not in pattern.rstrip("/"):
        parts.insert(0, "**")
    names = path.split("/")
    matched = {0}  # how many names the parts so far can have consumed
    for part in parts:
        if part == "**":
            matched = set(range(min(matched), len(names) + 1))
        elif not (matched := {at + 1 for at in matched if at < len(names) and fnmatchcase(names[at], part)}):
            return False
    return True


def pattern_for(path: str) -> str:
    """Return the pattern that matches only `path`."""
    return escape(path) if "/" in path else f"/{escape(path)}"
