"""The syntax trees of stackd's modules. Parsing and walking them takes seconds, so the tests of this package share one pass."""

import ast
import functools
from collections import defaultdict
from pathlib import Path

PACKAGE = Path(__file__).parents[3] / "stackd"


class Module:
    """A parsed module, with its nodes indexed by class."""

    def __init__(self, text):
        self.tree = ast.parse(text)
        self._nodes = defaultdict(list)
        for node in ast.walk(self.tree):
            self._nodes[type(node)].append(node)

    def find(self, *classes):
        """Return the nodes of these classes, at any depth."""
        return [node for kind in classes for node in self._nodes[kind]]


@functools.cache
def modules():
    """Return every module of stackd, by its path inside the package."""
    return {path.relative_to(PACKAGE): Module(path.read_text()) for path in sorted(PACKAGE.rglob("*.py"))}
