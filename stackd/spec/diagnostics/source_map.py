"""Maps a key path such as `services.web.deploy.replicas` to its position in the stack files.

The map walks the files' YAML trees instead of copying them. It therefore finds where a value was really written, even after
merges and through aliases.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

import msgspec

from stackd.base.errors import Position
from stackd.spec.nodes import Mapping, Node, Scalar, Sequence, SourceText

_INDEX_DIGITS = 7

_VARIABLE = re.compile(r"\$\$|(?:\$\{?|^(?=\w+$))(\w+)")
"""Finds the names of variables in a value. A name alone passes its variable on, as in `environment: [TZ]`."""


class _Match(msgspec.Struct, frozen=True):
    """The result of looking up a key path such as `services.web.image` in a stack file: the deepest YAML node found, its key
    (None at the root and in lists), and the number of characters of the path left unmatched (`unused`).
    """

    node: Node
    key: Scalar | None
    unused: int

    def position(self) -> Position:
        """Return the file position to underline for the YAML node that was found: the value itself if it is a non-empty scalar,
        otherwise its key.
        """
        if self.key is None or (isinstance(self.node, Scalar) and self.node.written):
            return self.node.position()
        return self.key.position()


class SourceMap:
    """Finds the file, line and column of a key path such as `services.web.image` in the files that make up one stack.

    With several files, the one that matches most of the path is used. On a tie the last one is used, because its value
    overrides the others.
    """

    def __init__(self, *roots: Node) -> None:
        self._layers = [("", root) for root in roots]
        self.shared_variables: dict[str, str] = {}
        """The file of each variable that the stack takes from its source's `variables`."""

    def add_root(self, root: Node) -> None:
        """Add a stack file's YAML tree to those searched for the position of a key. It takes precedence over the files added
        before.
        """
        self._layers.append(("", root))

    def add_base(self, path: str, node: Node) -> None:
        """Add the YAML node of a service that the service at key path `path` inherits from with `extends`, so that errors in
        inherited keys point to where they were written. It has the lowest precedence.
        """
        self._layers.insert(0, (path, node))

    def position(self, path: str) -> Position | None:
        """Return the file position of the value at a key path such as `services.web.image`. If it is absent, use its nearest
        ancestor, or return None if not even the first key exists.
        """
        found = self._lookup(path)
        return None if found is None or found.node in self.roots() else found.position()

    def shared_files(self, path: str) -> tuple[str, ...]:
        """Return the shared env files from which the value at a key path takes a variable."""
        found = self._lookup(path) if self.shared_variables else None
        if found is None or (found.unused and isinstance(found.node, Mapping)):  # only other keys are written there
            return ()
        names = (name for text in _texts(found.node, found.key) for name in _VARIABLE.findall(text))
        return tuple(dict.fromkeys(filter(None, map(self.shared_variables.get, names))))

    def scalar(self, path: str) -> Scalar | None:
        """Return the scalar that is written at exactly this key path, if there is one."""
        found = self._lookup(path)
        return found.node if found and not found.unused and isinstance(found.node, Scalar) else None

    def key(self, path: str) -> Position | None:
        """Return the position of the last key in `path`. A list item has no key, so its own position is returned."""
        found = self._lookup(path)
        return found.key.position() if found and found.key and not found.unused else self.position(path)

    def overriding_file(self, path: str) -> str:
        """Return the first of the later files that has a key which the first file lacks, or else ""."""
        roots = self.roots()
        owner = next((root for root in roots if not _walk(_Match(root, None, len(path)), path).unused), None)
        if owner is None or owner is roots[0]:
            return ""
        return owner.source.file

    def start(self) -> Position | None:
        """Return the position of the start of the first stack file, for errors about a key that is missing from all files."""
        roots = self.roots()
        return roots[0].position() if roots else None

    def texts(self) -> list[SourceText]:
        """Return the text of each file that the stack was made from, including those that it includes or extends."""
        return list(dict.fromkeys(node.source for _, node in self._layers))

    def layers(self) -> list[tuple[str, Node]]:
        """Return each YAML tree after the key path at which it applies. A later one overrides an earlier one."""
        return list(self._layers)

    def roots(self) -> list[Node]:
        return [node for prefix, node in self._layers if not prefix]

    def _lookup(self, path: str) -> _Match | None:
        """Look up a key path in each of the merged stack files and return the longest match."""
        best: _Match | None = None
        for prefix, node in self._layers:
            if path == prefix or path.startswith(f"{prefix}." if prefix else ""):
                rest = path[len(prefix) :].removeprefix(".") if prefix else path
                found = _walk(_Match(node, None, len(rest)), rest)
                if best is None or found.unused <= best.unused:
                    best = found
        return best


def _texts(node: Node, key: Scalar | None) -> Iterator[str]:
    """Yield the values below a node as they are written, and the key of an empty one."""
    match node:
        case Scalar():
            yield key.written if key is not None and node.value is None else node.written
        case Mapping():
            for entry in node.entries.values():
                yield from _texts(entry.value, entry.key)
        case Sequence():
            for item in node.items:
                yield from _texts(item, None)


def _walk(start: _Match, path: str) -> _Match:
    """Follow the dotted key `path` down from the YAML node `start`, and return the deepest node reached.

    Keys may contain dots (`com.example.tier`), so every prefix that is a key is tried, and the longest match wins.
    """
    steps = [
        _walk(_Match(node, key, len(rest)), rest) for name, rest in _splits(path) for node, key in _children(start.node, name)
    ]
    return min((start, *steps), key=lambda found: found.unused)


def _splits(path: str) -> list[tuple[str, str]]:
    ends = [index for index, character in enumerate(path) if character == "."]
    return [(path[:end], path[end + 1 :]) for end in ends] + ([(path, "")] if path else [])


def _children(node: Node, name: str) -> list[tuple[Node, Scalar | None]]:
    match node:
        case Mapping() if name in node.entries:
            entry = node.entries[name]
            return [(entry.value, entry.key)]
        case Sequence() if name.isdecimal() and len(name) <= _INDEX_DIGITS and int(name) < len(node.items):
            return [(node.items[int(name)], None)]
        case Sequence():
            return [(item, None) for item in node.items if name in _names(item)]
        case _:
            return []


def _names(item: Node) -> tuple[str, ...]:
    """Return the names that may stand for a YAML list item in a key path, as FOO does for `FOO=1` in `environment.FOO`.

    A list of NAME or NAME=VALUE is the short syntax for a mapping. Mounts and devices (`SOURCE:TARGET:ro`) are selected by
    target.
    """
    match item:
        case Scalar(value=str() as text):
            source, _, rest = text.partition(":")
            target = rest.partition(":")[0] if rest.startswith("/") else source
            return text, text.partition("=")[0], target.rstrip("/")
        case Mapping() if (entry := item.entries.get("target")) and isinstance(entry.value, Scalar):
            return (str(entry.value.value).rstrip("/"),)
        case _:
            return ()
