"""Applies a build context's `.dockerignore`. In doubt a file counts as used, so that no change of code goes unbuilt."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Sequence
from contextlib import suppress
from functools import lru_cache

from stackd.base.errors import StackdError
from stackd.gitops.trees.git_tree import GitTree

IGNORE_FILE = ".dockerignore"

_TOKEN = re.compile(r"\*|\?|\[[a-zA-Z0-9]+\]|[^*?\[\]\\^]")
"""Matches the parts of a name whose meaning is certain."""

_WILDCARDS = {"*": "[^/]*", "?": "[^/]"}


def ignore_patterns(tree: GitTree, candidates: Sequence[str]) -> tuple[str, ...]:
    """Return the patterns in the first of the `candidates` that the commit has."""
    for path in candidates:
        with suppress(StackdError):
            lines = tree.files("").text(path).decode("utf-8-sig", errors="replace").split("\n")
            return tuple(line.strip() for line in lines if line.strip() and not line.startswith("#"))
    return ()


def is_ignored(path: str, patterns: Sequence[str]) -> bool:
    """Apply the patterns of a `.dockerignore`. Each starts at the context's root, and the last one that matches decides."""
    for pattern in reversed(patterns):
        is_exception = pattern.startswith("!")
        expression = _compile(pattern.removeprefix("!").strip())
        if expression is None:
            if is_exception:
                return False
        elif expression.match(f"{path}/"):
            return not is_exception
    return False


@lru_cache(1024)
def _compile(pattern: str) -> re.Pattern[str] | None:
    """Return an expression for the paths at or below a pattern, which end with a slash. Return None if it is too unusual."""
    names = posixpath.normpath(pattern).lstrip("/").split("/")
    if names[-1] == "**":
        names[-1] = "*"
    if names.count("**") > 2:  # each multiplies the time that a match takes
        return None
    expression = ""
    for name in names:
        tokens = _TOKEN.findall(name)
        if name == "**":
            expression += "(?:[^/]*/)*"
        elif "**" in name or name.count("*") > 3 or "".join(tokens) != name:
            return None
        else:
            expression += "".join(map(_translate, tokens)) + "/"
    return re.compile(expression)


def _translate(token: str) -> str:
    if token.startswith("["):
        return token
    return _WILDCARDS.get(token) or re.escape(token)
